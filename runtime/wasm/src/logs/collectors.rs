//! Notices log collectors by their listings of the directory of all pods' logs. While there is one, no log is kept from
//! its file.
//!
//! Some collectors list the directory now and then, others only when inotify shows them a new entry. So a collector is gone
//! only when a new file has brought no listing for a while, and a node that knows of none still creates its first file.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_store::journal::{Change, Journal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::system;

/// How long after a new file a collector may take to list the directory. Most take a minute at most.
const LISTING_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The key that the journal has while there is a collector, so that a restart costs it no log.
const KEY: &str = "collector";

/// See the module's description.
pub(crate) struct Collectors {
    directory: PathBuf,
    journal: Arc<Journal>,
    threads: Handle,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The directory cannot be watched, so there may be one.
    Unwatched,
    /// None is known, and no file has been created that would show one.
    Untried,
    Absent,
    /// There is one. It has not listed the directory since a file was created at this time.
    Present {
        awaited_since: Option<Instant>,
    },
}

impl State {
    fn is_present(self) -> bool {
        matches!(self, Self::Present { .. })
    }

    /// The state after a new log, and whether that gets its file at once.
    fn after_new_log(self, now: Instant) -> (Self, bool) {
        match self {
            Self::Unwatched => (self, true),
            Self::Untried => (Self::Absent, true),
            Self::Absent => (self, false),
            Self::Present { awaited_since: Some(since) } if now.duration_since(since) >= LISTING_TIMEOUT => {
                (Self::Absent, false)
            }
            Self::Present { awaited_since } => {
                (Self::Present { awaited_since: awaited_since.or(Some(now)) }, true)
            }
        }
    }
}

impl Collectors {
    /// Begins to watch a directory, until `closed`: whoever deletes it after that lists it too. Calls `on_arrival` when a
    /// collector appears, or the watch fails.
    pub(crate) fn watch(
        directory: PathBuf,
        journal: Arc<Journal>,
        threads: Handle,
        closed: CancellationToken,
        on_arrival: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Self> {
        let watcher = system::watch_listings(&directory);
        let was_present = matches!(journal.get(KEY), Ok(Some(_)));
        let state = match (&watcher, was_present) {
            (Err(_), _) => State::Unwatched,
            (Ok(_), true) => State::Present { awaited_since: None },
            (Ok(_), false) => State::Untried,
        };
        let collectors = Arc::new(Self { directory, journal, threads, state: Mutex::new(state) });
        let shared = collectors.clone();
        let watch = async move {
            if was_present {
                // The last run may have ended just as the collector came.
                on_arrival();
            }
            let Err(error) = shared.follow(watcher, &on_arrival).await;
            tracing::debug!(%error, "log collectors cannot be noticed; each log gets its file at once");
            *shared.state.lock() = State::Unwatched;
            on_arrival();
        };
        collectors.threads.spawn(async move {
            tokio::select! {
                biased;
                () = closed.cancelled() => {}
                () = watch => {}
            }
        });
        collectors
    }

    /// Decides whether a new log gets its file at once.
    pub(crate) fn wants_file(self: &Arc<Self>, log: &Path) -> bool {
        if !log.starts_with(&self.directory) {
            return true;
        }
        let mut state = self.state.lock();
        let (next, wants_file) = state.after_new_log(Instant::now());
        if std::mem::replace(&mut *state, next).is_present() != next.is_present() {
            self.record();
        }
        wants_file
    }

    /// Whether a collector has come since [`Self::wants_file`] has said no.
    pub(crate) fn has_arrived(&self) -> bool {
        *self.state.lock() != State::Absent
    }

    /// Writes to the journal whether there is a collector. After a failure, its next listing has to show it.
    fn record(self: &Arc<Self>) {
        let collectors = self.clone();
        self.threads.spawn_blocking(move || {
            let value = collectors.state.lock().is_present().then(bytes::Bytes::new);
            drop(collectors.journal.write(vec![Change { key: KEY.to_owned(), value }]));
        });
    }

    async fn follow(
        self: &Arc<Self>,
        watcher: io::Result<File>,
        on_arrival: impl Fn(),
    ) -> io::Result<Infallible> {
        #[expect(deprecated, reason = "its descriptor must stay the same one, and that of a `File` does")]
        let watcher = AsyncFd::with_interest(watcher?, Interest::READABLE)?;
        let mut events = vec![0; 4096];
        loop {
            let count = watcher.async_io(Interest::READABLE, |mut file| file.read(&mut events)).await?;
            if !has_listing(events.get(..count).unwrap_or_default()) {
                continue;
            }
            let before = std::mem::replace(&mut *self.state.lock(), State::Present { awaited_since: None });
            if !before.is_present() {
                self.record();
                on_arrival();
            }
        }
    }
}

/// Whether one of inotify's events is about the watched directory itself. Those about its entries have a name, and are
/// also caused by the node, which measures and removes pods' directories.
fn has_listing(mut events: &[u8]) -> bool {
    // An event has four 32-bit fields, of which the last is the length of the name that follows.
    while let Some(([.., a, b, c, d], rest)) = events.split_first_chunk::<16>() {
        let length = u32::from_ne_bytes([*a, *b, *c, *d]) as usize;
        if length == 0 {
            return true;
        }
        events = rest.get(length..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_gone_only_when_a_new_file_has_brought_no_listing() {
        let start = Instant::now();
        // The minutes of new logs without any listing, and which of them get their files.
        for (mut state, minutes, expected) in [
            (State::Untried, [0, 0, 60], [true, false, false]),
            (State::Present { awaited_since: None }, [600, 614, 615], [true, true, false]),
            (State::Unwatched, [0, 60, 600], [true, true, true]),
        ] {
            let files = minutes.map(|minutes| {
                let (next, wants_file) = state.after_new_log(start + Duration::from_secs(minutes * 60));
                state = next;
                wants_file
            });
            assert_eq!(files, expected);
        }
    }
}
