//! The store as the API server sees it: values are encrypted on their way in and decrypted on their way out.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::RwLock;
use sampan_store::{
    KeyValue, Op, OpResult, RangeRequest, RangeResponse, Revision, Storage, StorageError, Txn, TxnResponse,
    WatchBatch, WatchEvent, WatchRequest, WatchStream,
};
use tokio::io::{AsyncRead, AsyncWrite};

use super::rules::{Key, Rules};
use crate::stored::ROOT;

/// How many bytes of objects are read at a time to check new rules.
const PAGE_BYTES: usize = 1 << 20;

/// A store with encryption. Transactions cannot compare encrypted values; snapshots keep them encrypted.
pub(crate) struct EncryptedStorage {
    inner: Arc<dyn Storage>,
    rules: Arc<RwLock<Arc<Rules>>>,
}

impl EncryptedStorage {
    pub(super) fn new(inner: Arc<dyn Storage>, rules: Rules) -> Self {
        Self { inner, rules: Arc::new(RwLock::new(Arc::new(rules))) }
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        Arc::clone(&self.rules.read())
    }

    /// Whether all KMS plugins are healthy; `None` if there are none.
    pub(crate) fn kms_health(&self) -> Option<bool> {
        self.rules().plugins().map(|kms| kms.is_healthy()).reduce(|all, one| all && one)
    }

    /// Uses other rules from now on, unless they cannot decrypt some stored object.
    pub(super) async fn replace(&self, rules: Rules) -> Result<(), StorageError> {
        let mut request = RangeRequest::prefix(ROOT);
        loop {
            let mut page = self.inner.range_within(request.clone(), PAGE_BYTES).await?;
            decrypt(&rules, &mut page.kvs).await?;
            let Some(rest) = request.after(&page) else { break };
            request = rest;
        }
        *self.rules.write() = Arc::new(rules);
        Ok(())
    }

    /// Whether an object is stored with another key than the one that writes now.
    pub(crate) async fn is_stale(&self, key: Bytes) -> Result<bool, StorageError> {
        if matches!(self.rules.read().keys(&key), [Key::Identity | Key::Secret { .. }]) {
            return Ok(false);
        }
        let found = self.inner.range(RangeRequest::key(key)).await?;
        Ok(found.kvs.iter().any(|kv| !self.rules.read().is_current(&kv.key, &kv.value)))
    }
}

#[async_trait]
impl Storage for EncryptedStorage {
    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    async fn current_revision(&self) -> Result<Revision, StorageError> {
        self.inner.current_revision().await
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, StorageError> {
        self.range_within(request, usize::MAX).await
    }

    async fn range_within(&self, request: RangeRequest, bytes: usize) -> Result<RangeResponse, StorageError> {
        let mut found = self.inner.range_within(request, bytes).await?;
        decrypt(&self.rules(), &mut found.kvs).await?;
        Ok(found)
    }

    async fn txn(&self, mut txn: Txn) -> Result<TxnResponse, StorageError> {
        encrypt(&self.rules.read(), &mut txn)?;
        let mut done = self.inner.txn(txn).await?;
        decrypt_results(&self.rules(), &mut done.results).await?;
        Ok(done)
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StorageError> {
        let rules = Arc::clone(&self.rules);
        Ok(Box::pin(
            self.inner
                .watch(request)
                .await?
                .and_then(move |batch| decrypt_events(Arc::clone(&rules.read()), batch)),
        ))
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

fn encrypt(rules: &Rules, txn: &mut Txn) -> Result<(), StorageError> {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Put { key, value } | Op::Write { key, value: Some(value), .. } => {
                *value = rules.encrypt(key, value)?
            }
            Op::Txn(inner) => encrypt(rules, inner)?,
            _ => {}
        }
    }
    Ok(())
}

async fn decrypt(rules: &Rules, found: &mut [KeyValue]) -> Result<(), StorageError> {
    // Values are empty where only keys were asked for.
    for kv in found.iter_mut().filter(|kv| !kv.value.is_empty()) {
        kv.value = rules.decrypt(&kv.key, &kv.value).await?;
    }
    Ok(())
}

async fn decrypt_results(rules: &Rules, results: &mut [OpResult]) -> Result<(), StorageError> {
    for result in results {
        match result {
            OpResult::Put { previous: kv } | OpResult::Got { kv } => {
                decrypt(rules, kv.as_mut_slice()).await?
            }
            OpResult::Deleted { previous: kvs } | OpResult::Range(RangeResponse { kvs, .. }) => {
                decrypt(rules, kvs).await?;
            }
            OpResult::Txn { results, .. } => Box::pin(decrypt_results(rules, results)).await?,
            OpResult::Attached { .. } | OpResult::Refused(_) => {}
        }
    }
    Ok(())
}

async fn decrypt_events(rules: Arc<Rules>, mut batch: WatchBatch) -> Result<WatchBatch, StorageError> {
    for event in &mut batch.events {
        if let WatchEvent::Put { kv, .. } = event {
            decrypt(&rules, std::slice::from_mut(kv)).await?;
        }
        let (WatchEvent::Put { previous, .. } | WatchEvent::Delete { previous, .. }) = event;
        // Its key may have been retired since: then the earlier state is no longer known.
        if decrypt(&rules, previous.as_mut_slice()).await.is_err() {
            *previous = None;
        }
    }
    Ok(batch)
}
