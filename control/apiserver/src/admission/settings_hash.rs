//! Puts the hashes of the ConfigMaps and Secrets that pods read into their template; see [`sampan_kinds::pod_settings`].
//!
//! It is the last step that changes an object, so it sees the mounts that webhooks add. No field manager owns the hashes,
//! and no client can remove them, so `kubectl replace`, server-side apply and Helm neither conflict nor start a rollout.

use std::collections::{BTreeMap, BTreeSet};

use ring::{digest, hmac};
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::selector::labels::LabelSelector;
use sampan_api::status::Status;
use sampan_kinds::pod_settings::{
    self, Group, HASH, Hashes, REFRESH, Read, Source, SourceKind, UnknownGroup,
};
use sampan_kinds::validation::view::text;
use serde_json::Value;

use super::Review;
use crate::objects::ObjectReader;

/// The number of hexadecimal digits of a hash.
const DIGITS: usize = 16;
const NOTHING_UNDONE: &str = "the pods stay as they are: that revision differs only by an edit of a ConfigMap or Secret; \
                              undo the edit, or choose an earlier revision with --to-revision";

pub(super) struct SettingsHash {
    objects: ObjectReader,
    /// Keeps those who may read a workload from testing guesses of its Secrets against a hash.
    key: hmac::Key,
}

impl SettingsHash {
    /// `seed` is a secret that all servers share.
    pub(super) fn new(objects: ObjectReader, seed: &[u8]) -> Self {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), HASH.as_bytes());
        Self { objects, key: hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()) }
    }

    pub(super) async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        if !review.subresource.is_empty() || pod_settings::template(object).is_none() {
            return Ok(());
        }
        let groups = pod_settings::take_request(object)
            .map_err(|UnknownGroup(name)| invalid(review, &name, "expected sub-paths, start or volumes"))?;
        if groups.is_empty() {
            return Ok(());
        }
        let reads = pod_settings::template(object).map(pod_settings::reads).unwrap_or_default();
        let hashes = Box::pin(self.hashes(review, &groups, &reads)).await?;
        let old_template = review.old.and_then(pod_settings::template);
        let is_patch = text(review.options, "kind") == "PatchOptions";
        let patches_template = is_patch && pod_settings::template(object) != old_template;
        pod_settings::record(object, review.old, hashes);
        if let Some(old) = review.old
            && pod_settings::has_update_strategy(object)
            && pod_settings::changes_hashes(object, old)
        {
            let pods = Box::pin(self.pods(review.namespace, old)).await;
            pod_settings::record_change(object, old, &pods, jiff::Timestamp::now());
        }
        // `kubectl rollout undo` prints "rolled back" in any case.
        if patches_template && pod_settings::template(object) == old_template {
            review.warnings.add(NOTHING_UNDONE);
        }

        // A Pod's annotation would change without a restart. A client replaces a Pod that cannot be changed.
        let hash = ObjectMeta::of(object).annotation(HASH);
        if review.is_core("pods")
            && review.old.is_some_and(|old| ObjectMeta::of(old).annotation(HASH) != hash)
        {
            let why = "the pod's settings have changed, so it must be deleted and created again";
            return Err(invalid(review, hash.unwrap_or_default(), why));
        }
        Ok(())
    }

    /// The pods of a workload; none if they are too many to list, which must not refuse its write.
    async fn pods(&self, namespace: &str, workload: &Value) -> Vec<Value> {
        let Ok(selector) = LabelSelector::from_json(workload.pointer("/spec/selector")) else {
            return Vec::new();
        };
        self.objects.labelled("core/pods", namespace, selector).await.unwrap_or_default()
    }

    /// The hashes of these groups. A group that lacks something is left out: new pods would not work.
    ///
    /// Stored templates have these hashes, so the computation must stay the same.
    async fn hashes(
        &self,
        review: &Review<'_>,
        groups: &BTreeSet<Group>,
        reads: &BTreeSet<Read>,
    ) -> Result<Hashes, Status> {
        let namespace = review.namespace;
        let mut by_source: BTreeMap<&Source, Vec<&Read>> = BTreeMap::new();
        for read in reads.iter().filter(|read| groups.contains(&read.group)) {
            by_source.entry(&read.source).or_default().push(read);
        }
        let mut sums: BTreeMap<Group, Option<digest::Context>> =
            groups.iter().map(|group| (*group, None)).collect();
        for (source, reads) in by_source {
            let plural = match source.kind {
                SourceKind::ConfigMap => "core/configmaps",
                SourceKind::Secret => "core/secrets",
            };
            // The cache may lack an edit that the same client has made just before.
            let found = self.objects.stored(plural, namespace, &source.name).await?;
            for read in reads {
                let Some(values) = read.values(found.as_ref()) else {
                    // A missing object is usual, because manifests are applied in any order.
                    if let Some(key) = read.key()
                        && found.is_some()
                    {
                        let Source { kind, name } = source;
                        review.warnings.add(format!(
                            "{} {name:?} has no key {key:?}: edits of these pods' settings are not rolled out without it",
                            kind.name()
                        ));
                    }
                    sums.remove(&read.group);
                    continue;
                };
                let Some(sum) = sums.get_mut(&read.group) else { continue };
                let sum = sum.get_or_insert_with(|| digest::Context::new(&digest::SHA256));
                for (key, value) in values {
                    // With the path, the same value in a Secret of one's own has another hash.
                    let path = format!("{plural}/{namespace}/{}/{key}={}:", source.name, value.len());
                    self.add(sum, source.kind, [&path, value]);
                }
            }
        }
        Ok(sums.into_iter().map(|(group, sum)| (group, sum.map(finish))).collect())
    }

    /// Only Secrets use the key, so that other workloads stay as they are if the cluster gets new keys.
    fn add(&self, sum: &mut digest::Context, kind: SourceKind, parts: [&str; 2]) {
        match kind {
            SourceKind::ConfigMap => parts.iter().for_each(|part| sum.update(part.as_bytes())),
            SourceKind::Secret => {
                let mut keyed = hmac::Context::with_key(&self.key);
                parts.iter().for_each(|part| keyed.update(part.as_bytes()));
                sum.update(keyed.sign().as_ref());
            }
        }
    }
}

fn finish(sum: digest::Context) -> String {
    let mut hash = sampan_util::hex::encode(sum.finish().as_ref());
    hash.truncate(DIGITS);
    hash
}

fn invalid(review: &Review<'_>, value: &str, why: &str) -> Status {
    let path = FieldPath::new("metadata").child("annotations").key(REFRESH);
    Status::invalid(review.resource, review.name, &[FieldError::invalid(&path, value, why)])
}
