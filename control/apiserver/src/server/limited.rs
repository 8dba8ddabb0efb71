//! The store for clients that bypass the registry, as those of the etcd API do: their keys count for the quota too.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use sampan_store::{
    KeyValue, Op, RangeRequest, RangeResponse, Revision, Storage, StorageError, Txn, TxnResponse, WatchEvent,
    WatchRequest, WatchStream, prefix_end,
};
use sampan_util::bounded::ByteSize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use crate::cacher::Caches;
use crate::quota::{Class, Priority, key_charge};

/// The cluster's own keys. Of these, clients write only leases.
const OWN_KEYS: &[u8] = b"/sampan/";
/// The pause before the keys are counted anew after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// See the module's description.
pub(super) struct LimitedStorage {
    inner: Arc<dyn Storage>,
    caches: Arc<Caches>,
}

impl LimitedStorage {
    /// Counts the keys of `inner` that no cache has, until `shutdown`.
    pub(super) fn start(
        inner: Arc<dyn Storage>,
        caches: Arc<Caches>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let storage = Arc::new(Self { inner, caches });
        let counter = Arc::clone(&storage);
        sampan_util::spawn(shutdown.run_until_cancelled_owned(async move {
            let mut counted = 0;
            loop {
                if let Err(error) = counter.count(&mut counted).await {
                    tracing::debug!(%error, "failed to count the keys of the etcd API; retrying");
                }
                tokio::time::sleep(RETRY).await;
            }
        }));
        storage
    }

    /// Counts all keys, then their changes until the watch ends.
    async fn count(&self, counted: &mut u64) -> Result<(), StorageError> {
        let mut record = |change: &dyn Fn(u64) -> u64| {
            let before = std::mem::replace(counted, change(*counted));
            self.caches.quota.record(Class::Data, before, *counted);
            self.caches.log_quota();
        };
        let revision = self.inner.revision();
        let (mut next, mut total) = (Some(RangeRequest::prefix("").at(revision)), 0);
        while let Some(request) = next {
            let page = self.inner.range_within(request.clone(), self.caches.limits.page).await?;
            total += page.kvs.iter().map(|kv| self.charge(kv)).sum::<u64>();
            next = request.after(&page).map(|rest| match self.caches.prefix_of(&rest.start) {
                Some(cached) => RangeRequest { start: prefix_end(cached.as_bytes()), ..rest },
                None => rest,
            });
        }
        record(&|_| total);
        let all =
            WatchRequest { start: Bytes::new(), end: Some(Bytes::new()), from: Revision(revision.0 + 1) };
        let mut batches = self.inner.watch(all).await?;
        while let Some(batch) = batches.next().await {
            let (mut added, mut removed) = (0, 0);
            for event in &batch?.events {
                if let WatchEvent::Put { kv, .. } = event {
                    added += self.charge(kv);
                }
                let (WatchEvent::Put { previous, .. } | WatchEvent::Delete { previous, .. }) = event;
                removed += previous.as_ref().map_or(0, |kv| self.charge(kv));
            }
            record(&|before| (before + added).saturating_sub(removed));
        }
        Ok(())
    }

    fn charge(&self, kv: &KeyValue) -> u64 {
        if self.caches.prefix_of(&kv.key).is_some() { 0 } else { key_charge(&kv.key, &kv.value) }
    }

    /// The most that these puts add. The present values are read only where that may decide.
    async fn growth(&self, puts: &[(&Bytes, &Bytes)]) -> Result<u64, StorageError> {
        let most = puts.iter().map(|(key, value)| key_charge(key, value)).sum();
        if self.caches.quota.has_room(most) {
            return Ok(most);
        }
        let mut growth = 0;
        for (key, value) in puts {
            let present = self.inner.range(RangeRequest::key(Bytes::clone(key))).await?.kvs;
            let before = present.first().map_or(0, |kv| key_charge(key, &kv.value));
            growth += key_charge(key, value).saturating_sub(before);
        }
        Ok(growth)
    }
}

/// Appends the keys and values that either branch of a transaction writes.
fn collect_puts<'a>(txn: &'a Txn, puts: &mut Vec<(&'a Bytes, &'a Bytes)>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put { key, value } | Op::Write { key, value: Some(value), .. } => puts.push((key, value)),
            Op::Txn(inner) => collect_puts(inner, puts),
            _ => {}
        }
    }
}

#[async_trait]
impl Storage for LimitedStorage {
    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    async fn current_revision(&self) -> Result<Revision, StorageError> {
        self.inner.current_revision().await
    }

    /// Refuses a range with more bytes than the quota allows such keys: it is in memory as a whole.
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, StorageError> {
        let (limit, bytes) = (request.limit, self.caches.quota.limit() / crate::quota::MEMORY_WEIGHT);
        let found = self.inner.range_within(request, usize::try_from(bytes).unwrap_or(usize::MAX)).await?;
        if found.more && found.kvs.len() != limit {
            let why = format!("the range is larger than the limit of {}; read it in pages", ByteSize(bytes));
            return Err(StorageError::Invalid { why });
        }
        Ok(found)
    }

    async fn range_within(&self, request: RangeRequest, bytes: usize) -> Result<RangeResponse, StorageError> {
        self.inner.range_within(request, bytes).await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnResponse, StorageError> {
        let mut puts = Vec::new();
        collect_puts(&txn, &mut puts);
        let is_upkeep = puts.iter().all(|(key, _)| key.starts_with(OWN_KEYS));
        let priority = if is_upkeep { Priority::Upkeep } else { Priority::Ordinary };
        let growth = self.growth(&puts).await?;
        let reservation = self.caches.reserve(growth, priority).map_err(|_| StorageError::NoSpace)?;
        let done = self.inner.txn(txn).await?;
        reservation.succeeded();
        Ok(done)
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StorageError> {
        self.inner.watch(request).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), StorageError> {
        self.inner.compact(revision).await
    }

    async fn snapshot(&self, to: &mut (dyn AsyncWrite + Send + Unpin)) -> Result<Revision, StorageError> {
        self.inner.snapshot(to).await
    }

    async fn restore(&self, from: &mut (dyn AsyncRead + Send + Unpin)) -> Result<Revision, StorageError> {
        self.inner.restore(from).await
    }
}
