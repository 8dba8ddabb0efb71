//! What one repository holds, and which of that is garbage. No I/O; times are seconds since 1970.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use sampan_images::Digest;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::request::Selector;

/// The tags, manifests and blobs of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repository {
    pub(crate) name: String,
    pub(crate) tags: BTreeMap<String, Digest>,
    pub(crate) manifests: BTreeMap<Digest, StoredManifest>,
    /// Each with the time of its last push.
    pub(crate) blobs: BTreeMap<Digest, u64>,
}

/// A manifest or an index of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredManifest {
    pub(crate) media_type: String,
    pub(crate) subject: Option<Digest>,
    /// When it was last pushed, or lost a tag.
    pub(crate) changed: u64,
}

impl Repository {
    /// The number of tags, manifests and blobs.
    pub(crate) fn entries(&self) -> usize {
        self.tags.len() + self.manifests.len() + self.blobs.len()
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.blobs.contains_key(digest) || self.manifests.contains_key(digest)
    }

    pub(crate) fn resolve(&self, selector: &Selector) -> Result<(Digest, &StoredManifest), Error> {
        let digest = match selector {
            Selector::Tag(tag) => self.tags.get(tag),
            Selector::Digest(digest) => Some(digest),
        };
        let found = digest.and_then(|digest| Some((*digest, self.manifests.get(digest)?)));
        found.ok_or_else(|| Error::ManifestUnknown(selector.to_string()))
    }

    /// Removes a tag. Its manifest stays, because pods may name it by digest.
    pub(crate) fn untag(&mut self, tag: &str, now: u64) {
        if let Some(manifest) = self.tags.remove(tag).and_then(|digest| self.manifests.get_mut(&digest)) {
            manifest.changed = now;
        }
    }

    /// Removes a manifest with all its tags.
    pub(crate) fn remove_manifest(&mut self, digest: &Digest) {
        self.manifests.remove(digest);
        self.tags.retain(|_, tagged| *tagged != *digest);
    }

    /// The manifests whose subject this is.
    pub(crate) fn referrers(&self, subject: Digest) -> impl Iterator<Item = (&Digest, &StoredManifest)> {
        self.manifests.iter().filter(move |(_, manifest)| manifest.subject == Some(subject))
    }

    /// Keeps only what is tagged or `is_recent`, with all that it refers to and all its referrers.
    pub(crate) fn remove_garbage(
        &mut self,
        is_recent: &dyn Fn(Digest, u64) -> bool,
        references: &dyn Fn(&Digest) -> io::Result<Vec<Digest>>,
    ) -> io::Result<()> {
        let manifests = self.manifests.iter().map(|(digest, manifest)| (*digest, manifest.changed));
        let all = manifests.chain(self.blobs.iter().map(|(digest, pushed)| (*digest, *pushed)));
        let recent = all.filter(|(digest, time)| is_recent(*digest, *time)).map(|(digest, _)| digest);
        let mut pending: Vec<Digest> = recent.chain(self.tags.values().copied()).collect();
        let mut live = BTreeSet::new();
        while let Some(digest) = pending.pop() {
            if live.insert(digest) && self.manifests.contains_key(&digest) {
                pending.extend(references(&digest)?);
                pending.extend(self.referrers(digest).map(|(referrer, _)| *referrer));
            }
        }
        self.manifests.retain(|digest, _| live.contains(digest));
        self.blobs.retain(|digest, _| live.contains(digest));
        Ok(())
    }
}
