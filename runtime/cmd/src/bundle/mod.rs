//! Bundles: one signed file with images and manifests, for machines without a network.
//!
//! A bundle is a tar archive. Its first entry lists all other entries with their sizes and hashes, its second one is
//! the signature of the first. No other entry is used before both are verified.
//!
//! ```text
//! bundle.json       version, name, images, files signature         Ed25519 over bundle.json manifests.json    the
//! objects, as one list images/…          an image library
//! ```

mod keys;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tar::{Archive, Builder, Header};

pub(crate) use keys::{PrivateKey, PublicKey, generate};

/// The version of the format.
const VERSION: u32 = 1;
const LIST: &str = "bundle.json";
const SIGNATURE: &str = "signature";
/// The objects of a bundle.
pub(crate) const MANIFESTS: &str = "manifests.json";
/// The folder with its image library.
pub(crate) const IMAGES: &str = "images";
/// The largest size, in bytes, of `bundle.json`, which is read before its signature is verified.
const LONGEST_LIST: u64 = 16 << 20;

/// The contents of `bundle.json`.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct Contents {
    version: u32,
    /// A bundle replaces an earlier one with the same name.
    pub(crate) name: String,
    /// Names of the images.
    pub(crate) images: Vec<String>,
    files: BTreeMap<String, Entry>,
}

#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
struct Entry {
    size: u64,
    sha256: String,
}

/// Why a bundle is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BundleError {
    #[error("I/O error")]
    Io(#[from] io::Error),
    #[error("invalid bundle: {0}")]
    Format(String),
    #[error("invalid signature: the bundle was signed with another key, or changed since")]
    Signature,
    #[error("{0} does not match the bundle's signature")]
    Changed(String),
    #[error("invalid key: {0}")]
    Key(String),
}

impl Contents {
    /// The total size of its files, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.files.values().map(|entry| entry.size).sum()
    }
}

/// Writes all files of a folder as a bundle.
pub(crate) fn write(
    folder: &Path,
    name: &str,
    images: Vec<String>,
    key: &PrivateKey,
    to: impl Write,
) -> Result<Contents, BundleError> {
    let mut files = BTreeMap::new();
    for path in files_of(folder, folder)? {
        let mut hash = Sha256::new();
        let size = io::copy(&mut File::open(folder.join(&path))?, &mut hash)?;
        files.insert(path, Entry { size, sha256: sampan_util::hex::encode(&hash.finalize()) });
    }
    let contents = Contents { version: VERSION, name: name.to_owned(), images, files };
    let list = serde_json::to_vec(&contents).map_err(io::Error::from)?;
    let mut archive = Builder::new(to);
    append(&mut archive, LIST, list.len() as u64, list.as_slice())?;
    let signature = key.sign(&list)?;
    append(&mut archive, SIGNATURE, signature.len() as u64, signature.as_slice())?;
    for (path, entry) in &contents.files {
        append(&mut archive, path, entry.size, File::open(folder.join(path))?)?;
    }
    archive.into_inner()?.flush()?;
    Ok(contents)
}

fn append(archive: &mut Builder<impl Write>, path: &str, size: u64, from: impl Read) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    archive.append_data(&mut header, path, from.take(size))
}

/// The files below a folder, sorted, with their paths relative to `root`.
fn files_of(folder: &Path, root: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_of(&path, root)?);
        } else if let Some(name) = path.strip_prefix(root).ok().and_then(Path::to_str) {
            found.push(name.to_owned());
        }
    }
    found.sort();
    Ok(found)
}

/// Verifies a bundle and, if a folder is given, unpacks it there. Callers must not use the files before this returns
/// without an error: each file is verified only when it is read, and a later one may have been changed.
pub(crate) fn read(from: impl Read, key: &PublicKey, folder: Option<&Path>) -> Result<Contents, BundleError> {
    let mut archive = Archive::new(from);
    let mut entries = archive.entries()?;
    let mut document = |name: &str| -> Result<Vec<u8>, BundleError> {
        let missing = || BundleError::Format(format!("{name} is missing"));
        let entry = entries.next().ok_or_else(missing)?.map_err(|_| missing())?;
        if entry.path_bytes().as_ref() != name.as_bytes() || entry.size() > LONGEST_LIST {
            return Err(missing());
        }
        let mut bytes = Vec::new();
        entry.take(LONGEST_LIST).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let (list, signature) = (document(LIST)?, document(SIGNATURE)?);
    key.verify(&list, &signature)?;
    let contents: Contents =
        serde_json::from_slice(&list).map_err(|error| BundleError::Format(error.to_string()))?;
    if contents.version != VERSION {
        return Err(BundleError::Format(format!("unsupported version {}", contents.version)));
    }
    let mut open = contents.files.clone();
    for entry in entries {
        let mut entry = entry?;
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        // Each listed file must occur once, and no other file.
        let wanted = open.remove(&path).filter(|_| is_plain(&path));
        let wanted = wanted.ok_or_else(|| BundleError::Changed(path.clone()))?;
        let mut hash = Sha256::new();
        let mut limited = (&mut entry).take(wanted.size + 1);
        let size = match folder.map(|folder| folder.join(&path)) {
            None => io::copy(&mut limited, &mut hash)?,
            Some(to) => {
                to.parent().map_or(Ok(()), std::fs::create_dir_all)?;
                let mut file = File::create(to)?;
                io::copy(&mut limited, &mut Both(&mut hash, &mut file))?
            }
        };
        if size != wanted.size || sampan_util::hex::encode(&hash.finalize()) != wanted.sha256 {
            return Err(BundleError::Changed(path));
        }
    }
    match open.into_keys().next() {
        None => Ok(contents),
        Some(missing) => Err(BundleError::Changed(missing)),
    }
}

/// Whether a relative path stays below the folder.
fn is_plain(path: &str) -> bool {
    !path.is_empty() && PathBuf::from(path).components().all(|part| matches!(part, Component::Normal(_)))
}

/// A writer that also updates the hash with all bytes written to the file.
struct Both<'a>(&'a mut Sha256, &'a mut File);

impl Write for Both<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.1.write(bytes)?;
        self.0.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> (PrivateKey, PublicKey) {
        let (private, public) = generate().unwrap();
        (PrivateKey::parse(&private).unwrap(), PublicKey::parse(&public).unwrap())
    }

    fn bundle(key: &PrivateKey) -> Vec<u8> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("images/blobs")).unwrap();
        std::fs::write(folder.path().join(MANIFESTS), "{}").unwrap();
        std::fs::write(folder.path().join("images/blobs/a"), "module".repeat(500)).unwrap();
        let mut bytes = Vec::new();
        write(folder.path(), "shop", vec!["a:1".into()], key, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn what_was_packed_comes_out_and_is_the_same_each_time() {
        let (private, public) = keys();
        let bytes = bundle(&private);
        assert_eq!(bytes, bundle(&private));
        let to = tempfile::tempdir().unwrap();
        let contents = read(bytes.as_slice(), &public, Some(to.path())).unwrap();
        assert_eq!((contents.name.as_str(), contents.size()), ("shop", 3002));
        assert_eq!(std::fs::read_to_string(to.path().join("images/blobs/a")).unwrap(), "module".repeat(500));
    }

    #[test]
    fn whatever_is_changed_is_seen() {
        let (private, public) = keys();
        let bytes = bundle(&private);
        let refused = |bytes: &[u8], key: &PublicKey| read(bytes, key, None).unwrap_err().to_string();
        assert!(refused(&bytes, &keys().1).contains("another key"));
        assert!(
            refused(b"no bundle", &public).contains("invalid bundle")
                || refused(b"no bundle", &public).contains("I/O error")
        );
        // Changes one byte in each block of the contents.
        for at in (0..bytes.len()).step_by(512).flat_map(|block| [block, block + 40]) {
            let mut changed = bytes.clone();
            if changed[at] != 0 {
                changed[at] ^= 1;
                assert!(read(changed.as_slice(), &public, None).is_err(), "byte {at}");
            }
        }
        // The last file is truncated.
        assert!(read(&bytes[..bytes.len() - 4096], &public, None).is_err());
    }

    #[test]
    fn paths_lead_nowhere_else() {
        for (path, plain) in
            [("a/b", true), ("../a", false), ("/a", false), ("a/../../b", false), ("", false)]
        {
            assert_eq!(is_plain(path), plain, "{path}");
        }
    }
}
