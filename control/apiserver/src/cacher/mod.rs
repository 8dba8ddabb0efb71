//! The watch cache: the current state of every stored resource, and its recent history.
//!
//! One store watch over the whole registry feeds one [`Cacher`] per resource (`feed`), so that one
//! revision says how far all of them are: a read that must be current waits until that revision
//! has reached the store's. Lists and watches are served from here; each object is kept once, as
//! the bytes that go to clients, with the few values that selectors ask for beside it.
//!
//! Where memory is short, ConfigMaps, Secrets and custom resources are kept as stubs: only those values, while the rest is
//! read from the store for each response (`limits`, `load`). The caches also count the objects for the quota.

mod feed;
mod limits;
mod load;
mod object;
mod packed;
mod pending;
pub(crate) mod queue;
mod replay;
mod selection;
pub(crate) mod sites;
mod state;
mod texts;
mod usage;
mod watcher;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use sampan_api::status::Status;
use sampan_store::{Storage, StorageError};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::errors::{storage_status, too_large_resource_version};
use crate::quota::{Class, Quota};
use sampan_kinds::strategy::Strategy;
use state::CacheContext;

pub(crate) use limits::Limits;
pub(crate) use object::{Object, TypeMeta};
pub(crate) use selection::Selection;
pub(crate) use state::{Cacher, Listing, Page};
pub(crate) use watcher::{Delivery, Start, Subscription};

/// How long a read waits for a revision before it fails.
const FRESHNESS_DEADLINE: Duration = Duration::from_secs(3);

/// The caches by their places in the store: `core/pods`.
type CachersByPrefix = HashMap<String, Arc<Cacher>>;

/// The caches of all resources, fed by one watch.
pub(crate) struct Caches {
    storage: Arc<dyn Storage>,
    cachers_by_prefix: RwLock<Arc<CachersByPrefix>>,
    /// New caches, to be filled up to the feed's revision.
    joining: mpsc::UnboundedSender<NewCacher>,
    /// All events up to this revision have been applied and handed out.
    progress: watch::Sender<u64>,
    /// The feed holds this lock while it applies a change that alters what a site sees.
    sites: RwLock<sites::Directory>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) quota: Arc<Quota>,
}

impl Caches {
    /// Loads the current state and follows it until `shutdown`.
    pub(crate) async fn start(
        storage: Arc<dyn Storage>,
        strategies: impl Iterator<Item = (String, Arc<dyn Strategy>)>,
        limits: Limits,
        quota: Quota,
        shutdown: CancellationToken,
    ) -> Result<Arc<Self>, StorageError> {
        let (progress, _) = watch::channel(0);
        let (joining, newcomers) = mpsc::unbounded_channel();
        let (limits, quota) = (Arc::new(limits), Arc::new(quota));
        let caches = Arc::new(Self {
            storage,
            cachers_by_prefix: RwLock::default(),
            joining,
            progress,
            sites: RwLock::default(),
            limits,
            quota,
        });
        let built_in = strategies.map(|(storage_prefix, strategy)| {
            let cacher = caches.new_cacher(&storage_prefix, Class::of_built_in(&storage_prefix), strategy);
            (storage_prefix, cacher)
        });
        *caches.cachers_by_prefix.write() = Arc::new(built_in.collect());
        let feed = feed::Feed::open(Arc::clone(&caches), newcomers).await?;
        sampan_util::spawn(feed.run(shutdown));
        Ok(caches)
    }

    fn new_cacher(&self, storage_prefix: &str, class: Class, strategy: Arc<dyn Strategy>) -> Arc<Cacher> {
        let (limits, quota) = (Arc::clone(&self.limits), Arc::clone(&self.quota));
        Arc::new(Cacher::new(
            storage_prefix,
            class,
            strategy,
            CacheContext { progress: self.progress.subscribe(), limits, quota },
        ))
    }

    /// What the keys begin with that are in the same cache as `key`, if a cache has it.
    pub(crate) fn prefix_of(&self, key: &[u8]) -> Option<String> {
        feed::locate(&self.cachers(), key)
            .map(|(storage_prefix, ..)| format!("{}{storage_prefix}/", crate::stored::ROOT))
    }

    /// The cache of a resource, by its storage prefix.
    pub(crate) fn cacher(&self, storage_prefix: &str) -> Option<Arc<Cacher>> {
        self.cachers_by_prefix.read().get(storage_prefix).cloned()
    }

    /// All caches as they are now.
    fn cachers(&self) -> Arc<CachersByPrefix> {
        Arc::clone(&self.cachers_by_prefix.read())
    }

    /// Adds the cache of a custom resource; it is filled when this returns.
    pub(crate) async fn add(
        &self,
        storage_prefix: &str,
        strategy: Arc<dyn Strategy>,
    ) -> Result<(), StorageError> {
        self.fill(storage_prefix, self.new_cacher(storage_prefix, Class::of_custom(storage_prefix), strategy))
            .await
    }

    /// Fills the cache of a storage prefix anew, because its strategy has changed; its watches end.
    pub(crate) async fn refill(&self, storage_prefix: &str) -> Result<(), StorageError> {
        match self.cacher(storage_prefix) {
            Some(cacher) => self.fill(storage_prefix, cacher).await,
            None => Ok(()),
        }
    }

    async fn fill(&self, storage_prefix: &str, cacher: Arc<Cacher>) -> Result<(), StorageError> {
        let (done, filled) = oneshot::channel();
        let gone = || StorageError::Unavailable { why: "the watch cache has stopped".into() };
        self.joining
            .send(NewCacher { storage_prefix: storage_prefix.to_owned(), cacher, done })
            .map_err(|_| gone())?;
        filled.await.map_err(|_| gone())?
    }

    /// Removes the cache of a storage prefix; its watches end.
    pub(crate) fn remove(&self, storage_prefix: &str) {
        let mut cachers_by_prefix = self.cachers_by_prefix.write();
        let mut rest = CachersByPrefix::clone(&cachers_by_prefix);
        if let Some(cacher) = rest.remove(storage_prefix) {
            *cachers_by_prefix = Arc::new(rest);
            cacher.reset(Vec::new(), self.progress());
        }
    }

    /// How far the caches are.
    pub(crate) fn progress(&self) -> u64 {
        *self.progress.borrow()
    }

    /// Waits until every write acknowledged before this call, by whichever server, is in the caches.
    pub(crate) async fn wait_current(&self) -> Result<(), Status> {
        let current = self.storage.current_revision().await.map_err(|error| storage_status(&error))?;
        self.wait_for(current.0).await
    }

    /// Waits until the caches have reached a revision; refuses one that does not come.
    pub(crate) async fn wait_for(&self, revision: u64) -> Result<(), Status> {
        if self.progress() >= revision {
            return Ok(());
        }
        let mut progress = self.progress.subscribe();
        let reached =
            tokio::time::timeout(FRESHNESS_DEADLINE, progress.wait_for(|now| *now >= revision)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(too_large_resource_version(revision, self.progress())),
        }
    }
}

/// A cache that is to be filled and fed.
struct NewCacher {
    storage_prefix: String,
    cacher: Arc<Cacher>,
    done: oneshot::Sender<Result<(), StorageError>>,
}
