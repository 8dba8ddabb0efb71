//! The detached signature of a binary: a text file with its size and SHA-256, signed with the key of bundles.
//!
//! The signed message begins with [`HEADER`]. That of a bundle is a JSON object, so neither signature passes for the other.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ring::digest::{Context, SHA256};
use sampan_bundle::{PrivateKey, PublicKey};
use sampan_util::hex;

use crate::error::{UpgradeError, failed_to};

const HEADER: &str = "sampan binary signature 1";

/// The size and digest of a binary, from a signature that was verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    pub(crate) size: u64,
    pub(crate) sha256: String,
}

impl Signed {
    /// The size limit of a signature file, in bytes.
    pub const MAX_FILE: u64 = 4096;

    /// Verifies the content of a signature file, which one of the keys must have signed.
    ///
    /// # Errors
    /// [`UpgradeError::Signature`].
    pub fn verify(text: &str, keys: &[PublicKey]) -> Result<Self, UpgradeError> {
        let invalid = |why: &str| UpgradeError::Signature(why.to_owned());
        let (signed, signature) =
            parse(text).ok_or_else(|| invalid("the file was not written by 'sampan upgrade sign'"))?;
        if !keys.iter().any(|key| key.verify(signed.message().as_bytes(), &signature).is_ok()) {
            return Err(invalid("it was made with another key, or was changed"));
        }
        Ok(signed)
    }

    /// The binary's size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The binary's SHA-256 in hexadecimal digits.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    fn message(&self) -> String {
        format!("{HEADER}\nsize {}\nsha256 {}\n", self.size, self.sha256)
    }
}

/// The text of a signature file, which an editor or a shell may have saved in another encoding.
#[must_use]
pub fn signature_text(bytes: &[u8]) -> String {
    sampan_util::text::decode(bytes).unwrap_or_default()
}

fn parse(text: &str) -> Option<(Signed, Vec<u8>)> {
    let mut lines = text.lines();
    lines.next().filter(|line| *line == HEADER)?;
    let size = lines.next()?.strip_prefix("size ")?.parse().ok()?;
    let digest = hex::decode(lines.next()?.strip_prefix("sha256 ")?).filter(|digest| digest.len() == 32)?;
    let signature = hex::decode(lines.next()?.strip_prefix("ed25519 ")?)?;
    Some((Signed { size, sha256: hex::encode(&digest) }, signature))
}

/// Signs a binary; returns the content of its signature file. Blocks.
///
/// # Errors
/// When the binary cannot be read.
pub fn sign(binary: &Path, key: &PrivateKey) -> Result<String, UpgradeError> {
    let size = std::fs::metadata(binary).map_err(failed_to("read", binary))?.len();
    let message = Signed { size, sha256: sha256(binary).map_err(failed_to("read", binary))? }.message();
    let signature =
        key.sign(message.as_bytes()).map_err(|error| UpgradeError::Signature(error.to_string()))?;
    Ok(format!("{message}ed25519 {}\n", hex::encode(&signature)))
}

/// The SHA-256 of a file in hexadecimal digits. Blocks.
pub(crate) fn sha256(path: &Path) -> io::Result<String> {
    let (mut file, mut context, mut buffer) = (File::open(path)?, Context::new(&SHA256), vec![0; 128 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex::encode(context.finish().as_ref())),
            read => context.update(buffer.get(..read).unwrap_or_default()),
        }
    }
}

/// A text that changes whenever the file is replaced or written to.
pub(crate) fn stamp(path: &Path) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    Some(format!("{} {} {} {}.{}", file.dev(), file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

/// The SHA-256 of a file; it is read only if its [`stamp`] is not known. Blocks.
pub(crate) fn digest_of(path: &Path, known: &BTreeMap<String, String>) -> Option<String> {
    known.get(&stamp(path)?).cloned().or_else(|| sha256(path).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> (PrivateKey, Vec<PublicKey>) {
        let (private, public) = sampan_bundle::generate().unwrap();
        (PrivateKey::parse(&private).unwrap(), PublicKey::parse_all(&public).unwrap())
    }

    #[test]
    fn a_known_digest_holds_until_the_file_changes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let known = BTreeMap::from([(stamp(file.path()).unwrap(), "known".to_owned())]);
        assert_eq!(digest_of(file.path(), &known).unwrap(), "known");
        std::fs::write(&file, "abc").unwrap();
        assert!(digest_of(file.path(), &known).unwrap().starts_with("ba7816"));
    }

    #[test]
    fn a_signature_holds_for_its_key_size_and_digest_only() {
        let (file, (private, public)) = (tempfile::NamedTempFile::new().unwrap(), keys());
        std::fs::write(&file, "abc").unwrap();
        let text = sign(file.path(), &private).unwrap();
        let signed = Signed::verify(&text, &public).unwrap();
        assert_eq!(signed.sha256(), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(Signed::verify(&text.replace('\n', "\r\n"), &public).unwrap().size(), 3);
        let marked = format!("\u{feff}{text}");
        for bytes in [marked.as_bytes().to_vec(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()]
        {
            assert_eq!(Signed::verify(&signature_text(&bytes), &public).unwrap(), signed);
        }
        assert!(Signed::verify(&text, &keys().1).is_err());
        for changed in [text.replace("size 3", "size 4"), text.replace("ba7816", "ba7817"), String::new()] {
            assert!(
                matches!(Signed::verify(&changed, &public), Err(UpgradeError::Signature(_))),
                "{changed}"
            );
        }
    }
}
