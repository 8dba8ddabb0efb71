//! Files that cannot be made again, and so have a second copy beside them.
//!
//! An intact file always wins over its copy, because a user or an earlier version may have replaced it on purpose.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{is_media_error, read, repaired};
use crate::{bounded, file};

/// The checksums of the contents that this process has checked and kept.
static KEPT: Mutex<BTreeMap<PathBuf, u32>> = Mutex::new(BTreeMap::new());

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

/// The content of a file for those who cannot check it; `None` if it is missing. If its copy differs, the one counts that
/// this process has kept. Writes nothing.
///
/// # Errors
/// Also if the two differ, and this process has kept neither.
pub fn read_as_kept(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let content = read(path)?;
    let Some(copy) = read(&copy_of(path))?.filter(|copy| Some(copy) != content.as_ref()) else {
        return Ok(content);
    };
    let kept = KEPT.lock().get(path).copied();
    if content.as_deref().is_some_and(|content| Some(crc32fast::hash(content)) == kept) {
        return Ok(content);
    }
    if content.is_none() || Some(crc32fast::hash(&copy)) == kept {
        repaired(path, "it is missing, or has changed since the start");
        return Ok(Some(copy));
    }
    let why = format!("{} differs from its second copy; a start of the server repairs it", path.display());
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Makes a private file and its copy hold this content; writes only those that differ. A failure is logged: the disk may
/// be full or read-only, and the next start tries again.
pub fn keep_with_copy(path: &Path, content: &[u8]) {
    let holds = |path: &Path| bounded::read_small(path).is_ok_and(|held| held == content);
    let copy = copy_of(path);
    KEPT.lock().insert(path.to_owned(), crc32fast::hash(content));
    if holds(&copy) && !holds(path) {
        // It may be another cluster's key that a user has put there, and the only one.
        drop(std::fs::rename(path, path.with_added_extension("damaged")));
    }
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
    fn a_running_process_knows_which_of_the_two_is_right_and_overwrites_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        for damaged in [copy_of(&path), path.clone()] {
            keep_with_copy(&path, b"key 1");
            std::fs::write(damaged, "key 3").unwrap();
            assert_eq!(read_as_kept(&path).unwrap().unwrap(), b"key 1");
        }
        keep_with_copy(&path, b"key 1");
        assert_eq!(std::fs::read(path.with_extension("damaged")).unwrap(), b"key 3");
        std::fs::write(&path, "key 2").unwrap();
        std::fs::write(copy_of(&path), "key 3").unwrap();
        assert!(read_as_kept(&path).is_err());
    }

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
