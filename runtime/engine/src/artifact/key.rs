//! The node's key, which authenticates compiled code in the cache. It leaves the node only
//! in an encrypted snapshot; if it is lost, modules are only compiled again.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sampan_util::kept;
use sha2::Sha256;

use super::durable;

const KEY_BYTES: usize = 32;

/// The key.
pub(super) struct NodeKey([u8; KEY_BYTES]);

/// A message authentication code.
pub(super) type MacTag = [u8; 32];

/// Why the key on disk cannot be used.
#[derive(Debug, thiserror::Error)]
enum KeyError {
    #[error("there is no key")]
    Missing,
    #[error("the key is not a regular file")]
    NotAFile,
    #[error("other users can read or write the key")]
    Exposed,
    #[error("the key has the wrong length")]
    WrongLength,
}

impl NodeKey {
    /// Reads the key; creates a new one if it is missing or cannot be trusted.
    ///
    /// # Errors
    /// Those of the file system and of the source of randomness.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        match Self::read(path)? {
            Ok(key) => return Ok(key),
            Err(KeyError::Missing) => {}
            Err(error) => {
                let why = error.to_string();
                tracing::warn!(path = %path.display(), why, "replacing the key of the compiled code cache; images are compiled again");
                durable::remove(path)?;
            }
        }
        let mut key = [0; KEY_BYTES];
        getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
        sampan_util::file::replace_concurrently(path, &key)?;
        Ok(Self(key))
    }

    /// The key, or why it cannot be used.
    fn read(path: &Path) -> io::Result<Result<Self, KeyError>> {
        let found = match fs::symlink_metadata(path) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Err(KeyError::Missing)),
            Err(error) => return Err(error),
        };
        if !found.is_file() {
            return Ok(Err(KeyError::NotAFile));
        }
        if found.mode() & 0o077 != 0 || found.uid() != rustix::process::geteuid().as_raw() {
            return Ok(Err(KeyError::Exposed));
        }
        let bytes = kept::read(path)?.unwrap_or_default();
        Ok(bytes.try_into().map(Self).map_err(|_| KeyError::WrongLength))
    }

    /// The authentication code of `content` under a name.
    ///
    /// # Errors
    /// Those of the reader.
    pub(super) fn authenticate(&self, name: &str, content: &mut impl Read) -> io::Result<MacTag> {
        Ok(self.compute_mac(name, content)?.finalize().into_bytes().into())
    }

    /// Whether the code is that of `content` under a name.
    ///
    /// # Errors
    /// Those of the reader.
    pub(super) fn verifies(&self, name: &str, content: &mut impl Read, code: &[u8]) -> io::Result<bool> {
        Ok(self.compute_mac(name, content)?.verify_slice(code).is_ok())
    }

    fn compute_mac(&self, name: &str, content: &mut impl Read) -> io::Result<Hmac<Sha256>> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).map_err(io::Error::other)?;
        // The length makes the code different for every other split into name and content.
        mac.update(&(name.len() as u64).to_le_bytes());
        mac.update(name.as_bytes());
        let mut buffer = vec![0; 128 << 10];
        loop {
            let read = content.read(&mut buffer)?;
            if read == 0 {
                return Ok(mac);
            }
            mac.update(buffer.get(..read).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_stays_until_it_cannot_be_trusted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let code = |key: &NodeKey| key.authenticate("a", &mut &b"b"[..]).unwrap();
        let first = code(&NodeKey::open(&path).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(code(&NodeKey::open(&path).unwrap()), first);

        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let second = code(&NodeKey::open(&path).unwrap());
        assert_ne!(second, first);
        fs::write(&path, b"short").unwrap();
        assert_ne!(code(&NodeKey::open(&path).unwrap()), second);
    }

    #[test]
    fn a_code_is_valid_only_for_its_name_and_content() {
        let directory = tempfile::tempdir().unwrap();
        let key = NodeKey::open(&directory.path().join("key")).unwrap();
        let code = key.authenticate("ab", &mut &b"cd"[..]).unwrap();
        for (name, content, expected) in
            [("ab", "cd", true), ("ab", "ce", false), ("a", "bcd", false), ("abc", "d", false)]
        {
            assert_eq!(
                key.verifies(name, &mut content.as_bytes(), &code).unwrap(),
                expected,
                "{name} {content}"
            );
        }
        assert!(!key.verifies("ab", &mut &b"cd"[..], b"").unwrap());
    }
}
