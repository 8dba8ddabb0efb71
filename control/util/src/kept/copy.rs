//! Files that cannot be made again, and so have a second copy beside them.
//!
//! An intact file always wins over its copy, because a user or an earlier version may have replaced it on purpose.

use std::io;
use std::path::{Path, PathBuf};

use super::{is_media_error, repaired};
use crate::{bounded, file};

/// The path of a file's second copy.
#[must_use]
pub fn copy_of(path: &Path) -> PathBuf {
    path.with_added_extension("copy")
}

/// The content of a file, or that of its copy if only the copy passes the check. Writes nothing.
///
/// If neither passes, the result is the file as it is, so that the caller can say what is wrong with it: `None` if it is
/// missing, and empty if the medium cannot return it.
pub fn read_with_copy(path: &Path, is_intact: &dyn Fn(&[u8]) -> bool) -> io::Result<Option<Vec<u8>>> {
    let (content, why) = match bounded::read_small(path) {
        Ok(content) if is_intact(&content) => return Ok(Some(content)),
        Ok(content) => (Some(content), "it does not pass its check".to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (None, "it is missing".to_owned()),
        Err(error) if is_media_error(&error) => (Some(Vec::new()), error.to_string()),
        Err(error) => return Err(error),
    };
    match bounded::read_small(copy_of(path)) {
        Ok(copy) if is_intact(&copy) => {
            repaired(path, why);
            Ok(Some(copy))
        }
        _ => Ok(content),
    }
}

/// Makes a private file and its copy hold this content; writes only those that differ. A failure is logged: the disk may
/// be full or read-only, and the next start tries again.
pub fn keep_with_copy(path: &Path, content: &[u8]) {
    let holds = |path: &Path| bounded::read_small(path).is_ok_and(|held| held == content);
    let copy = copy_of(path);
    if !holds(path)
        && let Err(error) = file::replace_private(path, content)
    {
        tracing::warn!(path = %path.display(), %error, "failed to restore a file from its copy");
        return;
    }
    if holds(&copy) {
        return;
    }
    if let Err(error) = file::replace_private(&copy, content) {
        tracing::warn!(path = %copy.display(), %error, "failed to write the second copy of a file");
        // An outdated copy must never take the file's place.
        drop(std::fs::remove_file(copy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_counts_only_if_the_file_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let read = || read_with_copy(&path, &|content| content.starts_with(b"key")).unwrap();
        assert_eq!(read(), None);
        keep_with_copy(&path, b"key 1");
        std::fs::write(&path, "key 2").unwrap();
        assert_eq!(read().unwrap(), b"key 2");
        std::fs::write(&path, "kex 1").unwrap();
        assert_eq!(read().unwrap(), b"key 1");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(read().unwrap(), b"key 1");
        std::fs::write(&path, "kex 1").unwrap();
        std::fs::write(copy_of(&path), "").unwrap();
        assert_eq!(read().unwrap(), b"kex 1");
    }
}
