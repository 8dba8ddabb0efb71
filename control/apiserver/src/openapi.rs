//! The OpenAPI documents of what is served, made when first asked for. A document is compressed in blocks while it is
//! written, and unpacked a block at a time while it is sent, so its text is never in memory as a whole.

use std::collections::HashMap;
use std::hash::{Hash as _, Hasher as _};
use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_api::openapi::{self, Features, Form, Group};
use sampan_api::scheme::{GroupVersion, Scheme};
use sampan_api::status::Status;
use sampan_api::version::GIT_VERSION;

use crate::body::Body;
use crate::memory::{Account, Urgency};

const FEATURES: Features = Features { server_side_apply: true };
/// Of Zstandard.
const LEVEL: i32 = 1;
const BLOCK: usize = 64 << 10;
/// The memory for sending a document: two blocks, and the decompressor.
const SENDING: u64 = 3 * BLOCK as u64;

/// Names a document: its form, and for v3 its group and version.
pub(crate) type Key = (Form, Option<GroupVersion>);

/// The documents made so far.
pub(crate) struct Documents {
    /// Each with the hash of what it was made from.
    kept: Mutex<HashMap<Key, (String, Arc<Document>)>>,
    /// The most bytes that are kept.
    capacity: u64,
    /// One document is made at a time, so that clients that want the same one share it.
    making: tokio::sync::Mutex<()>,
}

/// A compressed document.
#[derive(Default)]
struct Document {
    blocks: Vec<Box<[u8]>>,
    /// The text that is not yet in a block.
    unpacked: Vec<u8>,
}

impl Documents {
    pub(crate) fn new(capacity: u64) -> Self {
        Self { kept: Mutex::default(), capacity, making: tokio::sync::Mutex::default() }
    }

    /// The text of a document; `hash` is that of [`v3_hash`] or [`v2_hash`].
    pub(crate) async fn body(
        &self,
        account: &Account,
        scheme: &Scheme,
        key: Key,
        hash: &str,
    ) -> Result<Body, Status> {
        let document = match self.find(&key, hash) {
            Some(document) => document,
            None => self.make(account, scheme, key, hash).await?,
        };
        account.work(SENDING, Urgency::Ordinary).await?;
        account.retain(SENDING);
        let mut blocks = 0..;
        let unpack = move || Some(zstd::bulk::decompress(document.blocks.get(blocks.next()?)?, BLOCK));
        Ok(Body::from_stream(futures::stream::iter(std::iter::from_fn(unpack))))
    }

    /// Drops the documents that no longer describe what is served.
    pub(crate) fn retain(&self, scheme: &Scheme) {
        self.kept.lock().retain(|(_, gv), (hash, _)| match gv {
            Some(gv) => scheme.group_versions().contains(gv),
            None => *hash == v2_hash(scheme),
        });
    }

    fn find(&self, key: &Key, hash: &str) -> Option<Arc<Document>> {
        self.kept.lock().get(key).filter(|(of, _)| of == hash).map(|(_, document)| Arc::clone(document))
    }

    async fn make(
        &self,
        account: &Account,
        scheme: &Scheme,
        key: Key,
        hash: &str,
    ) -> Result<Arc<Document>, Status> {
        let _turn = self.making.lock().await;
        if let Some(document) = self.find(&key, hash) {
            return Ok(document);
        }
        let groups = groups(scheme, key.1.as_ref());
        let customs = groups.iter().flat_map(|group| &group.resources).filter_map(|row| row.custom.as_ref());
        let packed = customs.map(|custom| custom.footprint.text / 2).sum::<u64>() + (512 << 10);
        // Helm and kubectl do nothing without the document, and it takes less than the definitions took when they came.
        account.work(openapi::working_memory(&groups) + packed, Urgency::Essential).await?;
        let mut document = Document::default();
        openapi::write(&mut document, key.0, &groups, GIT_VERSION, FEATURES)
            .and_then(|()| document.flush())
            .map_err(|error| Status::internal(format!("failed to write the OpenAPI document: {error}")))?;
        let document = Arc::new(document);
        if document.size() > self.capacity {
            account.retain(document.size());
        } else {
            self.keep(key, hash, Arc::clone(&document));
        }
        Ok(document)
    }

    fn keep(&self, key: Key, hash: &str, document: Arc<Document>) {
        let mut kept = self.kept.lock();
        kept.remove(&key);
        if kept.values().map(|(_, other)| other.size()).sum::<u64>() + document.size() > self.capacity {
            kept.clear();
        }
        kept.insert(key, (hash.to_owned(), document));
    }
}

impl Document {
    fn size(&self) -> u64 {
        self.blocks.iter().map(|block| block.len() as u64).sum()
    }
}

impl Write for Document {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unpacked.len() == BLOCK {
            self.flush()?;
        }
        self.unpacked.write(bytes.get(..BLOCK - self.unpacked.len()).unwrap_or(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        let block = zstd::bulk::compress(&std::mem::take(&mut self.unpacked), LEVEL)?;
        self.blocks.push(block.as_slice().into());
        Ok(())
    }
}

/// One group and version, or all.
fn groups<'a>(scheme: &'a Scheme, only: Option<&GroupVersion>) -> Vec<Group<'a>> {
    let wanted = scheme.group_versions().iter().filter(|gv| only.is_none_or(|only| only == *gv));
    wanted
        .map(|gv| Group { group: &gv.group, version: &gv.version, resources: scheme.resources_of(gv) })
        .collect()
}

/// A text that changes when the v3 document of a group and version would.
pub(crate) fn v3_hash(scheme: &Scheme, gv: &GroupVersion) -> String {
    openapi::v3_hash(&gv.group, &gv.version, &scheme.resources_of(gv), GIT_VERSION, FEATURES)
}

/// A text that changes when the v2 document would.
pub(crate) fn v2_hash(scheme: &Scheme) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    scheme.group_versions().iter().for_each(|gv| v3_hash(scheme, gv).hash(&mut hasher));
    format!("{:016X}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_go_with_their_groups_and_stay_within_their_capacity() {
        let (documents, scheme) = (Documents::new(25), Scheme::built_in());
        let keep = |group: &str| {
            let document = Document { blocks: vec![[0; 10].into()], unpacked: Vec::new() };
            documents.keep((Form::V3, scheme.group_version(group, "v1").cloned()), "", Arc::new(document));
        };
        let kept =
            || documents.kept.lock().keys().map(|(_, gv)| gv.clone().unwrap().group).collect::<Vec<_>>();
        ["batch", "policy"].into_iter().for_each(keep);
        documents.retain(&scheme.replaced(|resource| resource.group == "batch", &[]));
        assert_eq!(kept(), ["policy"]);
        ["apps", "batch"].into_iter().for_each(keep);
        assert_eq!(kept(), ["batch"]);
    }
}
