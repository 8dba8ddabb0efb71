//! The files of a joined machine: private, and replaced whole.

use std::path::Path;

use sampan_util::file;
use sampan_util::kept;

use crate::JoinError;

/// A file's text, if it is there and the medium returns it.
pub(crate) fn read(path: &Path) -> Result<Option<String>, JoinError> {
    kept::read(path).map(text).map_err(|source| error(path, source))
}

/// The text of a file that has a second copy; see [`kept::read_with_copy`].
pub(crate) fn read_with_copy(path: &Path, is_intact: fn(&str) -> bool) -> Result<Option<String>, JoinError> {
    let check = |bytes: &[u8]| std::str::from_utf8(bytes).is_ok_and(is_intact);
    kept::read_with_copy(path, &check).map(text).map_err(|source| error(path, source))
}

fn text(bytes: Option<Vec<u8>>) -> Option<String> {
    bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Like [`write`], with a second copy.
pub(crate) fn write_with_copy(path: &Path, text: &str) -> Result<(), JoinError> {
    write(path, text)?;
    kept::keep_with_copy(path, text.as_bytes());
    Ok(())
}

/// Writes a file that only its owner may read: the old text or the new one is there at any time.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), JoinError> {
    file::replace_private(path, text.as_bytes()).map_err(|source| error(path, source))
}

/// Makes a directory that only its owner may enter, and those above it.
pub(crate) fn make_dir(path: &Path) -> Result<(), JoinError> {
    file::make_private_dir(path).map_err(|source| error(path, source))
}

/// Renames a file or directory durably.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), JoinError> {
    file::commit(from, to, file::Durability::Full).map_err(|source| error(to, source))
}

fn error(path: &Path, source: std::io::Error) -> JoinError {
    JoinError::File { path: path.to_owned(), source }
}
