//! The encryption of the mirror's file: XChaCha20-Poly1305 with a key of this machine.
//!
//! The file is `magic ∥ format ∥ nonce ∥ ciphertext`; the node's name and everything before the
//! nonce are authenticated, too. The key is in a file beside it (0600). This protects the content if only the mirror's
//! file gets into other hands (a backup, for example), and it detects every change.

use std::path::Path;

use chacha20poly1305::aead::{Aead, AeadInOut, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use sampan_util::kept;

use crate::error::AgentError;
use sampan_util::file;

const MAGIC: &[u8; 6] = b"sampan";
/// The version of the encrypted content.
const FORMAT: u16 = 1;
const HEADER: usize = MAGIC.len() + 2;
const NONCE: usize = 24;

/// Why a sealed file cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SealError {
    /// It has another format, or is incomplete.
    #[error("it is not an encrypted cache file, or is truncated")]
    Foreign,
    /// A newer version of this program wrote it.
    #[error("it has format {0}, this program reads {FORMAT}")]
    Newer(u16),
    /// It was changed, or belongs to another node or key.
    #[error("it is damaged, or was encrypted by another node or with another key")]
    Damaged,
    /// There are no random numbers, or the data is too large.
    #[error("failed to encrypt the node's cache")]
    Encryption,
}

/// Encrypts and decrypts. One per node.
pub(crate) struct Seal {
    cipher: XChaCha20Poly1305,
    node: String,
}

impl Seal {
    /// Loads the key in `path`, or creates one if it is missing or damaged. A file that the old key sealed is then lost.
    pub(crate) fn load_or_create(path: &Path, node: &str) -> Result<Self, AgentError> {
        let failed = |source| AgentError::File { path: path.to_owned(), source };
        let held = kept::read(path).map_err(failed)?.and_then(|key| {
            <[u8; 32]>::try_from(key).inspect_err(|_| kept::repaired(path, "it has the wrong length")).ok()
        });
        let mut key = held.unwrap_or_default();
        if held.is_none() {
            getrandom::fill(&mut key).map_err(AgentError::Random)?;
            file::replace_private(path, &key).map_err(failed)?;
        }
        Ok(Self { cipher: XChaCha20Poly1305::new(&key.into()), node: node.to_owned() })
    }

    /// Encrypts in place.
    pub(crate) fn seal(&self, mut data: Vec<u8>) -> Result<Vec<u8>, SealError> {
        let mut nonce = [0; NONCE];
        getrandom::fill(&mut nonce).map_err(|_| SealError::Encryption)?;
        let header = [&MAGIC[..], &FORMAT.to_be_bytes()].concat();
        let sealed =
            self.cipher.encrypt_in_place(&XNonce::from(nonce), &self.authenticated(&header), &mut data);
        sealed.map_err(|_| SealError::Encryption)?;
        data.splice(..0, header.into_iter().chain(nonce));
        Ok(data)
    }

    pub(crate) fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, SealError> {
        let (header, rest) = sealed.split_at_checked(HEADER).ok_or(SealError::Foreign)?;
        let format = header.strip_prefix(MAGIC).ok_or(SealError::Foreign)?;
        let format = format.iter().fold(0, |sum: u16, byte| (sum << 8) | u16::from(*byte));
        if format != FORMAT {
            return Err(SealError::Newer(format));
        }
        let (nonce, sealed) = rest.split_first_chunk::<NONCE>().ok_or(SealError::Foreign)?;
        let payload = Payload { msg: sealed, aad: &self.authenticated(header) };
        self.cipher.decrypt(&XNonce::from(*nonce), payload).map_err(|_| SealError::Damaged)
    }

    fn authenticated(&self, header: &[u8]) -> Vec<u8> {
        [header, self.node.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_the_same_node_with_the_same_key_can_open_a_sealed_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("key"), dir.path().join("other"));
        let seal = Seal::load_or_create(&path, "n1").unwrap();
        let sealed = seal.seal(b"very secret".into()).unwrap();
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        assert_eq!(Seal::load_or_create(&path, "n1").unwrap().open(&sealed).unwrap(), b"very secret");
        for stranger in [Seal::load_or_create(&path, "n2"), Seal::load_or_create(&other, "n1")] {
            assert_eq!(stranger.unwrap().open(&sealed), Err(SealError::Damaged));
        }
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn every_changed_byte_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let seal = Seal::load_or_create(&dir.path().join("key"), "n1").unwrap();
        let sealed = seal.seal(b"text".into()).unwrap();
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(seal.open(&changed).is_err(), "byte {at}");
            assert!(seal.open(&sealed[..at]).is_err(), "cut after {at}");
        }
        let mut newer = sealed;
        newer[HEADER - 1] = 2;
        assert_eq!(seal.open(&newer), Err(SealError::Newer(2)));
    }

    #[test]
    fn a_key_of_the_wrong_length_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "short").unwrap();
        let sealed = Seal::load_or_create(&path, "n1").unwrap().seal(b"text".into()).unwrap();
        assert_eq!(Seal::load_or_create(&path, "n1").unwrap().open(&sealed).unwrap(), b"text");
    }
}
