//! The keys that sign and verify bundles: Ed25519, in PEM files that OpenSSL can read and write.

use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{SubjectPublicKeyInfoDer, alg_id};

use crate::{BundleError, KeyError};

/// The DER encoding before the 32 bytes of such a key.
const PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The private key, which signs bundles.
pub struct PrivateKey(KeyPair);

/// The public key, which verifies the signatures of bundles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey(Vec<u8>);

/// A new pair, as two PEM files: the private key, and the public one.
pub fn generate() -> Result<(String, String), BundleError> {
    let pair = KeyPair::generate_for(&PKCS_ED25519).map_err(private_key_error)?;
    Ok((pair.serialize_pem(), pair.public_key_pem()))
}

fn private_key_error(error: rcgen::Error) -> BundleError {
    BundleError::Key(KeyError::Private(error))
}

impl PrivateKey {
    /// Parses a PEM file.
    pub fn parse(pem: &str) -> Result<Self, BundleError> {
        let pair = KeyPair::from_pem(pem).map_err(private_key_error)?;
        if pair.is_compatible(&PKCS_ED25519) {
            Ok(Self(pair))
        } else {
            Err(BundleError::Key(KeyError::NotEd25519))
        }
    }

    /// The signature of a message.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, BundleError> {
        self.0.sign(message).map_err(private_key_error)
    }
}

impl PublicKey {
    /// Parses the first key of a PEM file.
    pub fn parse(pem: &str) -> Result<Self, BundleError> {
        let info = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| BundleError::Key(KeyError::NoPublicKey))?;
        Self::from_der(&info)
    }

    /// Parses all keys of a PEM file, which must have at least one. A file has two while a key is being replaced.
    pub fn parse_all(pem: &str) -> Result<Vec<Self>, BundleError> {
        Self::parse(pem)?;
        let blocks = SubjectPublicKeyInfoDer::pem_slice_iter(pem.as_bytes());
        blocks
            .map(|info| Self::from_der(&info.map_err(|_| BundleError::Key(KeyError::MalformedPem))?))
            .collect()
    }

    fn from_der(info: &[u8]) -> Result<Self, BundleError> {
        match info.strip_prefix(&PREFIX) {
            Some(key) if key.len() == 32 => Ok(Self(key.to_vec())),
            _ => Err(BundleError::Key(KeyError::NotEd25519)),
        }
    }

    /// Checks the signature of a message; fails with [`BundleError::Signature`].
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), BundleError> {
        let provider = sampan_http::tls::provider();
        let mut algorithms = provider.signature_verification_algorithms.all.iter();
        let algorithm = algorithms.find(|algorithm| algorithm.public_key_alg_id() == alg_id::ED25519);
        let algorithm = algorithm.ok_or(BundleError::Key(KeyError::NoAlgorithm))?;
        algorithm.verify_signature(&self.0, message, signature).map_err(|_| BundleError::Signature)
    }
}
