//! X.509 certificates with RSA keys, from files and from servers. Pure.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use opcua_types::ByteString;
use rsa::PublicKey;
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::traits::PublicKeyParts as _;
use sha1::Sha1;
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::db::rfc5912;
use x509_cert::der::{AnyRef, Decode as _, Reader as _, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};

/// The largest key that a security policy allows.
const MAX_KEY_BITS: usize = 4096;
/// The tag of a sequence, with which each DER file begins.
pub(super) const SEQUENCE: u8 = 0x30;

#[derive(Clone, Debug, PartialEq)]
pub struct Certificate(Rc<Parts>);

#[derive(Debug, PartialEq)]
struct Parts {
    der: Vec<u8>,
    /// The profile `Raw` takes what controllers issue, such as long serial numbers.
    parsed: CertificateInner<Raw>,
    key: PublicKey,
}

/// The labels and contents of the blocks of a PEM file. Text around them and the kind of line ends do not matter.
pub(super) fn pem_blocks(file: &[u8]) -> Vec<(String, Vec<u8>)> {
    let (text, _) = sampan_files::decode(file);
    let block = |rest: &str| {
        let (label, rest) = rest.split_once("-----")?;
        let (content, _) = rest.split_once("-----END ")?;
        let bytes = ByteString::from_base64_ignore_whitespace(content.into());
        Some((label.to_owned(), bytes.and_then(|bytes| bytes.value).unwrap_or_default()))
    };
    text.split("-----BEGIN ").skip(1).filter_map(block).collect()
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let encoded = ByteString::from(der).as_base64();
    let lines: Vec<_> = encoded.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

impl Certificate {
    /// The certificates of a file in PEM or DER; at least one.
    pub fn parse_file(file: &[u8]) -> Result<Vec<Self>, String> {
        let mut blocks = pem_blocks(file);
        blocks.retain(|(label, _)| label == "CERTIFICATE");
        if !blocks.is_empty() {
            return blocks.iter().map(|(_, der)| Self::parse(der)).collect();
        }
        if file.first() != Some(&SEQUENCE) {
            return Err("it has no certificate in PEM or DER".into());
        }
        Self::split_chain(file).map(Self::parse).collect()
    }

    /// The encoded certificates that follow each other in these bytes. What is none comes last, in one piece.
    pub(super) fn split_chain(mut chain: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let length = first_element(chain).map_or(chain.len(), <[u8]>::len);
            chain.split_off(..length).filter(|der| !der.is_empty())
        })
    }

    pub(super) fn parse(der: &[u8]) -> Result<Self, String> {
        let parsed = CertificateInner::<Raw>::from_der(der)
            .map_err(|error| format!("it is no certificate: {error}"))?;
        let key = parsed.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes();
        let key = PublicKey::from_pkcs1_der(key).ok().filter(|key| key.size() * 8 <= MAX_KEY_BITS);
        let key = key.ok_or("its key is not one of RSA with 1,024 to 4,096 bits")?;
        Ok(Self(Rc::new(Parts { der: der.to_vec(), parsed, key })))
    }

    pub fn der(&self) -> &[u8] {
        &self.0.der
    }

    pub fn to_pem(&self) -> String {
        pem("CERTIFICATE", self.der())
    }

    pub fn key(&self) -> &PublicKey {
        &self.0.key
    }

    pub fn key_bits(&self) -> usize {
        self.key().size() * 8
    }

    /// The SHA-1 hash, by which the protocol names a certificate.
    pub fn thumbprint(&self) -> Vec<u8> {
        Sha1::digest(self.der()).to_vec()
    }

    /// The SHA-256 hash in hexadecimal digits.
    pub fn fingerprint(&self) -> String {
        Sha256::digest(self.der()).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn alternative_names(&self) -> Vec<GeneralName> {
        let extension = self.0.parsed.tbs_certificate().get_extension::<SubjectAltName>();
        extension.ok().flatten().map(|(_, names)| names.0).unwrap_or_default()
    }

    pub fn application_uri(&self) -> Option<String> {
        self.alternative_names().into_iter().find_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        })
    }

    /// Its host names, addresses and URIs.
    pub(super) fn names(&self) -> Vec<String> {
        let text = |name| match name {
            GeneralName::DnsName(name) | GeneralName::UniformResourceIdentifier(name) => {
                Some(name.to_string())
            }
            GeneralName::IpAddress(address) => {
                let bytes = address.as_bytes();
                let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                Some(short.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
            }
            _ => None,
        };
        self.alternative_names().into_iter().filter_map(text).collect()
    }

    pub(super) fn is_valid_at(&self, unix: Duration) -> bool {
        let validity = self.0.parsed.tbs_certificate().validity();
        (validity.not_before.to_unix_duration()..=validity.not_after.to_unix_duration()).contains(&unix)
    }

    /// Whether this is a CA that has signed `subject`, and allows so many further CAs below itself.
    pub(super) fn has_issued(&self, subject: &Self, intermediates: usize) -> bool {
        let own = self.0.parsed.tbs_certificate();
        let Ok(Some((_, constraints))) = own.get_extension::<BasicConstraints>() else { return false };
        let may_sign = own
            .get_extension::<KeyUsage>()
            .is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign()));
        constraints.ca
            && may_sign
            && constraints.path_len_constraint.is_none_or(|limit| intermediates <= limit.into())
            && own.subject() == subject.0.parsed.tbs_certificate().issuer()
            && subject.is_signed_by(self.key())
    }

    pub(super) fn is_signed_by(&self, key: &PublicKey) -> bool {
        let Some(signed) = AnyRef::from_der(self.der()).ok().and_then(|whole| first_element(whole.value()))
        else {
            return false;
        };
        let signature = self.0.parsed.signature().raw_bytes();
        match self.0.parsed.signature_algorithm().oid {
            rfc5912::SHA_256_WITH_RSA_ENCRYPTION => key.pkcs1v15_verify::<Sha256>(signed, signature).is_ok(),
            rfc5912::SHA_384_WITH_RSA_ENCRYPTION => key.pkcs1v15_verify::<Sha384>(signed, signature).is_ok(),
            rfc5912::SHA_512_WITH_RSA_ENCRYPTION => key.pkcs1v15_verify::<Sha512>(signed, signature).is_ok(),
            rfc5912::ID_RSASSA_PSS => key.pss_verify::<Sha256>(signed, signature).is_ok(),
            _ => false,
        }
    }
}

fn first_element(der: &[u8]) -> Option<&[u8]> {
    SliceReader::new(der).ok()?.tlv_bytes().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::fixtures::{certificate, file};

    #[test]
    fn files_as_people_save_them_give_the_same_certificate() {
        let expected = certificate("server.pem");
        let text = String::from_utf8(file("server.pem")).unwrap();
        let windows = format!("\u{feff}Bag Attributes\n{text}\n").replace('\n', "\r\n");
        let wide = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [windows.into_bytes(), wide, expected.der().to_vec()] {
            assert_eq!(Certificate::parse_file(&file).unwrap(), std::slice::from_ref(&expected));
        }
        assert_eq!(expected.to_pem(), text);
        assert_eq!(expected.names(), ["urn:test:server", "plc", "10.0.0.5"]);
        for broken in [&b""[..], b"text", &expected.der()[..100], &file("server.key")] {
            assert!(Certificate::parse_file(broken).is_err());
        }
    }
}
