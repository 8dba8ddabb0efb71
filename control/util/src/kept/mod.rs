//! The files that a server or an agent keeps, on a card that may fail.
//!
//! Each file has a check, and one of two answers to damage: it is made again, or its loss is named with the cure.
//! [`table`] lists them all. The owner of a file runs the check, and reports with [`repaired`] or [`lost`]; the log,
//! `sampan health` and the node's condition show these [`findings`].

mod checksum;
mod copy;
mod report;
pub mod table;

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use checksum::{from_json, has_checksum, to_json, verified, with_checksum};
pub use copy::{copy_of, keep_with_copy, read_as_kept, read_with_copy};
pub use report::{Finding, Outcome, cured, describe_loss, findings, lost, lost_as, repaired, repaired_by};

use crate::{bounded, file};

/// Whether an error comes from the medium or from a damaged file system. Missing permissions, descriptors or space say
/// nothing about a file's content, and must never make its owner replace it.
#[must_use]
pub fn is_media_error(error: &io::Error) -> bool {
    /// Linux's file systems report damaged metadata as `EUCLEAN`, which other systems lack.
    const EUCLEAN: i32 = 117;
    let codes = [libc::EIO, libc::EBADMSG, libc::EILSEQ, libc::ENODATA, EUCLEAN];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// The content of a small file that can be made again; `None` if it is missing, or if the medium cannot return it.
pub fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match bounded::read_small(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if is_media_error(&error) => {
            repaired(path, error);
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The value in a file that [`write_json`] has written, and that can be made again; `None` if it is missing or unusable.
#[must_use]
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let content = match read(path) {
        Ok(content) => content?,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read a file; it is ignored");
            return None;
        }
    };
    from_json(&content).inspect_err(|error| repaired(path, error)).ok()
}

/// The same for a file that is written without a sync. A power cut may leave it empty, short or zeroed, which is no sign
/// of a failing card.
///
/// # Errors
/// Those that say nothing about the file's content.
pub fn read_unsynced_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let Some(content) = read(path)? else { return Ok(None) };
    let error = match from_json(&content) {
        Ok(value) => return Ok(Some(value)),
        Err(error) => error,
    };
    if has_checksum(&content) && !content.contains(&0) {
        repaired(path, error);
    } else {
        tracing::warn!(path = %path.display(), %error, "a file is incomplete, as after a power cut, and is ignored");
    }
    Ok(None)
}

/// Replaces a private file durably by a value and its checksum.
pub fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    file::replace_private(path, &to_json(value)?)
}
