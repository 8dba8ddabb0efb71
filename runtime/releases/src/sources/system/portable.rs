//! Watches by listing the directory, which is nearly always empty.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirEntryExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Notify;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn watch(directory: PathBuf, changed: Arc<Notify>) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        sampan_util::file::make_private_dir(&directory)?;
        let mut known = None;
        while directory.is_dir() {
            // A file that replaces another has a new inode.
            let files: BTreeSet<_> = std::fs::read_dir(&directory)?
                .flatten()
                .map(|entry| (entry.file_name(), entry.ino()))
                .collect();
            if known.as_ref() != Some(&files) {
                known = Some(files);
                changed.notify_one();
            }
            tokio::time::sleep(INTERVAL).await;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_changes_are_signalled() {
        let root = tempfile::tempdir().unwrap();
        let (inbox, changed) = (root.path().join("inbox"), Arc::new(Notify::new()));
        let watcher = tokio::spawn(watch(inbox.clone(), Arc::clone(&changed)));
        let is_signalled = async || {
            tokio::time::sleep(INTERVAL * 3).await;
            changed.notified().now_or_never().is_some()
        };
        assert!(is_signalled().await);
        for _ in 0..2 {
            assert!(!is_signalled().await);
            std::fs::write(root.path().join("new"), "").unwrap();
            std::fs::rename(root.path().join("new"), inbox.join("offer")).unwrap();
            assert!(is_signalled().await);
        }
        std::fs::remove_dir_all(&inbox).unwrap();
        watcher.await.unwrap().unwrap();
    }
}
