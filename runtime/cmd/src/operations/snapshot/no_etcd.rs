//! What stands for etcd's snapshots in a build without the Cargo feature `etcd`. It takes no file for one.
#![allow(clippy::unused_async, reason = "the signatures are those of the real module")]

use std::fs::File;

use sampan_base::error::CommandError;
use sampan_base::features::ETCD;

pub(super) async fn find(_: File) -> Option<File> {
    None
}

pub(super) async fn describe(_: File, name: &str) -> Result<String, CommandError> {
    Err(ETCD.refusal(name))
}

pub(super) async fn contents(_: File, name: &str) -> Result<tokio::io::Empty, CommandError> {
    Err(ETCD.refusal(name))
}
