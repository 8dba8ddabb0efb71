//! The public keys of cosign: ECDSA, RSA and Ed25519, in PEM. Pure.

use ed25519_dalek::{Signature, VerifyingKey};
use sha2::{Digest as _, Sha512};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id};

use crate::Digest;

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// A public key.
pub(in crate::registry) struct Key {
    /// The digest of its DER encoding.
    pub(super) fingerprint: Digest,
    /// The ways to sign with a key of its type.
    algorithms: Vec<&'static dyn SignatureVerificationAlgorithm>,
    bits: Vec<u8>,
}

/// Why a file yields no public keys.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("no PEM block PUBLIC KEY found")]
    NoKey,
    #[error("expected an ECDSA (P-256, P-384), RSA or Ed25519 key")]
    UnsupportedType,
}

impl Key {
    /// Parses all keys of a PEM file, which must have at least one.
    pub(super) fn parse_all(pem: &[u8]) -> Result<Vec<Self>, KeyError> {
        let keys = SubjectPublicKeyInfoDer::pem_slice_iter(pem).map(|info| Self::from_der(&info.ok()?));
        match keys.collect::<Option<Vec<_>>>() {
            Some(keys) if keys.is_empty() => Err(KeyError::NoKey),
            Some(keys) => Ok(keys),
            None => Err(KeyError::UnsupportedType),
        }
    }

    fn from_der(der: &[u8]) -> Option<Self> {
        let (info, _) = element(der, SEQUENCE)?;
        let (algorithm, rest) = element(info, SEQUENCE)?;
        let bits = element(rest, BIT_STRING)?.0.strip_prefix(&[0])?.to_vec();
        let mut algorithms = sampan_http::tls::provider().signature_verification_algorithms.all.to_vec();
        algorithms.retain(|known| *known.public_key_alg_id() == *algorithm);
        (!algorithms.is_empty()).then(|| Self { fingerprint: Digest::of(der), algorithms, bits })
    }

    /// Whether this key has signed a message.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        self.algorithms.iter().any(|algorithm| {
            algorithm.verify_signature(&self.bits, message, signature).is_ok()
                || (algorithm.public_key_alg_id() == alg_id::ED25519
                    && self.prehashed(message, signature).is_some())
        })
    }

    /// Checks an Ed25519ph signature, which cosign 3 makes and ring does not know.
    fn prehashed(&self, message: &[u8], signature: &[u8]) -> Option<()> {
        let key = VerifyingKey::try_from(self.bits.as_slice()).ok()?;
        let signature = Signature::from_slice(signature).ok()?;
        key.verify_prehashed(Sha512::new_with_prefix(message), None, &signature).ok()
    }
}

/// The content of a DER element with this tag, and the bytes after it.
fn element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    match der.strip_prefix(&[tag])? {
        [length @ 0..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => {
            rest.split_at_checked(usize::from(*length))
        }
        [0x82, high, low, rest @ ..] => rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low]))),
        _ => None,
    }
}
