//! What differs by system: how a directory is watched.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::Notify;

sampan_util::by_system! {
    /// Creates a directory if it is missing, and signals at first and whenever a file is moved into it. Ends when the
    /// directory is gone.
    pub(crate) fn watch(directory: PathBuf, changed: Arc<Notify>) -> BoxFuture<'static, io::Result<()>>;
}
