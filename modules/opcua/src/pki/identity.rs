//! A certificate with its private key: read from files, or generated.

use std::error::Error;

use getrandom::SysRng;
use rsa::PrivateKey;
use rsa::pkcs1::{DecodeRsaPrivateKey as _, EncodeRsaPrivateKey as _, EncodeRsaPublicKey as _};
use rsa::pkcs8::DecodePrivateKey as _;
use sha1::{Digest as _, Sha1};
use sha2::Sha256;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc4519, rfc5280, rfc5912};

use super::Certificate;
use super::certificate::{SEQUENCE, pem, pem_blocks};

/// The size that every security policy takes.
const KEY_BITS: usize = 2048;

// The tags of DER, and the elements that never differ.
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const UTC_TIME: u8 = 0x17;
const SET: u8 = 0x31;
const KEY_IDENTIFIER: u8 = 0x80;
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const EXTENSIONS: u8 = 0xa3;
const NULL: &[u8] = &[0x05, 0];
const CRITICAL: &[u8] = &[0x01, 1, 0xff];
const VERSION_3: &[u8] = &[0xa0, 3, INTEGER, 1, 2];
/// Digital signature, non-repudiation, key and data encipherment, and the signing of certificates.
const KEY_USAGES: &[u8] = &[BIT_STRING, 2, 2, 0xf4];

#[derive(PartialEq)]
pub struct Identity {
    pub certificate: Certificate,
    pub key: PrivateKey,
}

impl Identity {
    /// `key_file` has an unencrypted key in PKCS #8 or PKCS #1, as PEM or DER.
    pub fn new(certificate: Certificate, key_file: &[u8]) -> Result<Self, String> {
        let block = pem_blocks(key_file).into_iter().find(|(label, _)| label.ends_with("PRIVATE KEY"));
        let der = block.as_ref().map_or(key_file, |(_, der)| der);
        let key = PrivateKey::from_pkcs8_der(der).ok().or_else(|| PrivateKey::from_pkcs1_der(der).ok());
        let key = key.ok_or("it has no RSA key without a passphrase, in PEM or DER")?;
        if key.to_public_key() != *certificate.key() {
            return Err("it is not the certificate's key".into());
        }
        Ok(Self { certificate, key })
    }

    /// Generates a key and a certificate, and returns both in PEM.
    pub(super) fn generate() -> Result<String, Box<dyn Error>> {
        self_signed(&PrivateKey::new(&mut SysRng, KEY_BITS)?)
    }
}

/// An application's certificate as part 6 of the standard describes it in section 6.2.2, followed by its key.
///
/// It is encoded here, because the builder of `x509-cert` would add a tenth to the module's size.
fn self_signed(key: &PrivateKey) -> Result<String, Box<dyn Error>> {
    let number = getrandom::u64()?;
    let name = sequence(&[
        &attribute(rfc4519::O, "sampan"),
        &attribute(rfc4519::CN, &format!("sampan-opcua-{:08x}", number as u32)),
    ]);
    let algorithm = sequence(&[&identifier(rfc5912::SHA_256_WITH_RSA_ENCRYPTION), NULL]);
    let public_key = key.to_public_key().to_pkcs1_der()?;
    let signed = sequence(&[
        VERSION_3,
        // The first byte keeps the serial number positive.
        &element(INTEGER, &[&[1], &number.to_be_bytes()]),
        &algorithm,
        &name,
        // The dates are fixed, because the clocks of gateways and controllers are often not set.
        &sequence(&[&element(UTC_TIME, &[b"000101000000Z"]), &element(UTC_TIME, &[b"491231000000Z"])]),
        &name,
        &sequence(&[&sequence(&[&identifier(rfc5912::RSA_ENCRYPTION), NULL]), &bits(public_key.as_bytes())]),
        &extensions(&format!("urn:sampan:opcua:{number:016x}"), &Sha1::digest(public_key.as_bytes())),
    ]);
    let certificate = sequence(&[&signed, &algorithm, &bits(&key.pkcs1v15_sign::<Sha256>(&signed)?)]);
    Ok(pem("CERTIFICATE", &certificate) + &pem("RSA PRIVATE KEY", key.to_pkcs1_der()?.as_bytes()))
}

fn extensions(uri: &str, key_hash: &[u8]) -> Vec<u8> {
    let extension =
        |id, flag: &[u8], value: &[u8]| sequence(&[&identifier(id), flag, &element(OCTET_STRING, &[value])]);
    let purposes =
        sequence(&[&identifier(rfc5280::ID_KP_CLIENT_AUTH), &identifier(rfc5280::ID_KP_SERVER_AUTH)]);
    let names = sequence(&[&element(URI, &[uri.as_bytes()]), &element(DNS_NAME, &[b"sampan"])]);
    let list = sequence(&[
        // Without content, it says that this is no CA.
        &extension(rfc5280::ID_CE_BASIC_CONSTRAINTS, CRITICAL, &sequence(&[])),
        &extension(rfc5280::ID_CE_KEY_USAGE, CRITICAL, KEY_USAGES),
        &extension(rfc5280::ID_CE_EXT_KEY_USAGE, &[], &purposes),
        &extension(rfc5280::ID_CE_SUBJECT_ALT_NAME, &[], &names),
        &extension(rfc5280::ID_CE_SUBJECT_KEY_IDENTIFIER, &[], &element(OCTET_STRING, &[key_hash])),
        &extension(
            rfc5280::ID_CE_AUTHORITY_KEY_IDENTIFIER,
            &[],
            &sequence(&[&element(KEY_IDENTIFIER, &[key_hash])]),
        ),
    ]);
    element(EXTENSIONS, &[&list])
}

/// An element of DER with less than 64 KiB of content.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut encoded = match (content.len() as u16).to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    encoded.extend(content);
    encoded
}

fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    element(SEQUENCE, parts)
}

fn identifier(id: ObjectIdentifier) -> Vec<u8> {
    element(OBJECT_IDENTIFIER, &[id.as_bytes()])
}

fn bits(bytes: &[u8]) -> Vec<u8> {
    element(BIT_STRING, &[&[0], bytes])
}

fn attribute(id: ObjectIdentifier, text: &str) -> Vec<u8> {
    element(SET, &[&sequence(&[&identifier(id), &element(UTF8_STRING, &[text.as_bytes()])])])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::pki::fixtures::{certificate, client, file};

    #[test]
    fn a_generated_certificate_has_its_key_a_uri_and_no_need_of_a_clock() {
        let text = self_signed(&client().key).unwrap();
        let generated = Certificate::parse_file(text.as_bytes()).unwrap().remove(0);
        assert!(generated.application_uri().unwrap().starts_with("urn:sampan:opcua:"));
        assert!(generated.is_valid_at(Duration::from_hours(24 * 366 * 30)));
        assert!(generated.is_signed_by(generated.key()));
        assert!(Identity::new(generated, text.as_bytes()).is_ok());
    }

    #[test]
    fn a_key_is_read_in_each_form_and_must_be_the_certificates() {
        for name in ["client", "server"] {
            let der = pem_blocks(&file(&format!("{name}.key"))).remove(0).1;
            assert!(Identity::new(certificate(&format!("{name}.pem")), &der).is_ok());
        }
        let error = Identity::new(certificate("client.pem"), &file("server.key")).err();
        assert_eq!(error.as_deref(), Some("it is not the certificate's key"));
    }
}
