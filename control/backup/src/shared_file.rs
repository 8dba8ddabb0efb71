//! The names of shared files. Such a file has a part that rarely changes, once for all scheduled backups at a destination.
//!
//! This crate does not read them. It deletes one when no backup's header names it any more.

const PREFIX: &str = "sampan-";
const SUFFIX: &str = ".shared";

/// The most shared files of one backup: their IDs must fit into the bytes that are read of its header.
pub const MAX_COUNT: usize = 64;

/// The name of the file with this ID.
#[must_use]
pub fn name(id: &str) -> String {
    format!("{PREFIX}{id}{SUFFIX}")
}

/// The ID of the file with this name, if it is a shared file.
#[must_use]
pub fn id(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)
}
