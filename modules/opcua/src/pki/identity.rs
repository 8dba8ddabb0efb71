//! A certificate with its private key: read from files, or generated.

use std::error::Error;
use std::str::FromStr as _;

use getrandom::SysRng;
use rsa::PrivateKey;
use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::pkcs1v15::{Signature, SigningKey};
use rsa::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _};
use sha2::Sha256;
use x509_cert::TbsCertificate;
use x509_cert::builder::profile::BuilderProfile;
use x509_cert::builder::{Builder as _, CertificateBuilder};
use x509_cert::der::asn1::Ia5String;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::{DateTime, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages, SubjectAltName,
    SubjectKeyIdentifier,
};
use x509_cert::ext::{Extension, ToExtension as _};
use x509_cert::name::Name;
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::{SubjectPublicKeyInfoOwned, SubjectPublicKeyInfoRef};
use x509_cert::time::Validity;

use super::Certificate;
use super::certificate::{pem, pem_blocks};

/// The size that every security policy takes.
const KEY_BITS: usize = 2048;

#[derive(PartialEq)]
pub struct Identity {
    pub certificate: Certificate,
    pub key: PrivateKey,
}

/// A self-signed certificate of an application, as part 6 of the standard describes it in section 6.2.2.
struct Application {
    name: Name,
    uri: Ia5String,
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

fn self_signed(key: &PrivateKey) -> Result<String, Box<dyn Error>> {
    let number = getrandom::u64()?;
    let application = Application {
        name: Name::from_str(&format!("CN=sampan-opcua-{:08x},O=sampan", number as u32))?,
        uri: Ia5String::new(&format!("urn:sampan:opcua:{number:016x}"))?,
    };
    // The dates are fixed, because the clocks of gateways and controllers are often not set.
    let validity = Validity::new(
        DateTime::new(2000, 1, 1, 0, 0, 0)?.into(),
        DateTime::new(2049, 12, 31, 0, 0, 0)?.into(),
    );
    let public = SubjectPublicKeyInfoOwned::from_key(&key.to_public_key())?;
    let builder = CertificateBuilder::new(application, SerialNumber::from(number), validity, public)?;
    let certificate = builder.build::<_, Signature>(&SigningKey::<Sha256>::new(key.clone()))?;
    Ok(pem("CERTIFICATE", &certificate.to_der()?) + &pem("PRIVATE KEY", key.to_pkcs8_der()?.as_bytes()))
}

impl BuilderProfile for Application {
    fn get_issuer(&self, subject: &Name) -> Name {
        subject.clone()
    }

    fn get_subject(&self) -> Name {
        self.name.clone()
    }

    fn build_extensions(
        &self,
        key: SubjectPublicKeyInfoRef<'_>,
        issuer_key: SubjectPublicKeyInfoRef<'_>,
        _certificate: &TbsCertificate,
    ) -> x509_cert::builder::Result<Vec<Extension>> {
        let usages = KeyUsages::DigitalSignature
            | KeyUsages::NonRepudiation
            | KeyUsages::KeyEncipherment
            | KeyUsages::DataEncipherment
            | KeyUsages::KeyCertSign;
        let names = vec![
            GeneralName::UniformResourceIdentifier(self.uri.clone()),
            GeneralName::DnsName(Ia5String::new("sampan")?),
        ];
        Ok(vec![
            BasicConstraints { ca: false, path_len_constraint: None }.to_extension(&self.name, &[])?,
            KeyUsage(usages).to_extension(&self.name, &[])?,
            ExtendedKeyUsage(vec![ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH]).to_extension(&self.name, &[])?,
            SubjectAltName(names).to_extension(&self.name, &[])?,
            SubjectKeyIdentifier::try_from(key)?.to_extension(&self.name, &[])?,
            AuthorityKeyIdentifier::try_from(issuer_key)?.to_extension(&self.name, &[])?,
        ])
    }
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
