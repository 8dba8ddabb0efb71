//! Watches with inotify.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

pub(super) fn watch(directory: PathBuf, changed: Arc<Notify>) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        sampan_util::file::make_private_dir(&directory)?;
        let watcher = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
        let flags =
            inotify::WatchFlags::MOVED_TO | inotify::WatchFlags::DELETE_SELF | inotify::WatchFlags::MOVE_SELF;
        inotify::add_watch(&watcher, &directory, flags)?;
        #[expect(deprecated, reason = "its descriptor must stay the same one, and an `OwnedFd` does")]
        let watcher = AsyncFd::with_interest(watcher, tokio::io::Interest::READABLE)?;
        while directory.is_dir() {
            changed.notify_one();
            let read = |watcher: &rustix::fd::OwnedFd| Ok(rustix::io::read(watcher, &mut [0_u8; 1024])?);
            watcher.async_io(tokio::io::Interest::READABLE, read).await?;
        }
        Ok(())
    })
}
