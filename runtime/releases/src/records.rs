//! What a status refers to and is too large for: manifests, variables and snapshots, compressed in Secrets.
//!
//! They are in the cluster's store so that every server can complete or roll back an update. A record is named by the
//! hash of its content and never changes. The Release owns the Secrets, so they go with it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use jiff::Timestamp;
use sampan_bundle::Variables;
use sampan_images::Digest;
use serde_json::{Value, json};

use crate::api::{Release, optional};
use crate::package::{Package, Rendering};
use crate::spec::NAMESPACE;
use crate::state::{Bundle, Report, Revision, Status, elapsed};
use crate::workloads::text;

/// The label with the UID of the Release.
const OWNER: &str = "sampan.dev/release-uid";
/// The label with the record's key.
const KEY: &str = "sampan.dev/record";
/// The size of the part of a record in one Secret, in bytes. A shorter part is the last.
const PART: usize = 512 << 10;
/// Maximum size of a record before compression, in bytes.
const MAX_SIZE: u64 = 16 << 20;
/// A record is written before the status that refers to it; so long it is kept without one.
const MIN_AGE: std::time::Duration = std::time::Duration::from_secs(600);

/// The key of the record with this content.
pub(crate) fn key(content: &Value) -> String {
    Digest::of(content.to_string().as_bytes()).hex().chars().take(24).collect()
}

/// Refuses content that is too large for a record.
pub(crate) fn check_size(size: u64) -> Result<(), String> {
    if size > MAX_SIZE {
        Err(format!("the manifests are larger than {} MiB", MAX_SIZE >> 20))
    } else {
        Ok(())
    }
}

fn collection() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/secrets")
}

fn unreadable(error: serde_json::Error) -> Report {
    Report::Failed(format!("a record cannot be read: {error}"))
}

impl Release {
    fn part_name(&self, key: &str, index: usize) -> String {
        let uid: String = self.uid.chars().take(8).collect();
        format!("release.{}.{uid}.{key}.{index}", self.name)
    }

    /// Writes a record unless it exists; returns its key.
    pub(crate) async fn put(&self, content: &Value) -> Result<String, String> {
        let key = key(content);
        let packed =
            zstd::encode_all(content.to_string().as_bytes(), 3).map_err(|error| error.to_string())?;
        let mut parts: Vec<&[u8]> = packed.chunks(PART).collect();
        if packed.len().is_multiple_of(PART) {
            parts.push(&[]);
        }
        for (index, part) in parts.into_iter().enumerate() {
            let secret = json!({
                "apiVersion": "v1",
                "kind": "Secret",
                "type": "sampan.dev/release-record",
                "immutable": true,
                "metadata": {
                    "name": self.part_name(&key, index),
                    "labels": {OWNER: self.uid, KEY: key},
                    "ownerReferences": [self.as_owner()],
                },
                "data": {"part": STANDARD.encode(part)},
            });
            match self.applier.request(Method::POST, &collection(), Some(&secret)).await {
                Err(error) if error.code() != 409 => {
                    return Err(format!("failed to store a record: {error}"));
                }
                _ => {}
            }
        }
        Ok(key)
    }

    /// Reads a record. A missing or damaged one is a failure.
    pub(crate) async fn load(&self, key: &str) -> Result<Value, Report> {
        let mut packed = Vec::new();
        for index in 0.. {
            let name = self.part_name(key, index);
            let secret = self.applier.request(Method::GET, &format!("{}/{name}", collection()), None).await;
            let missing = || Report::Failed(format!("the Secret {NAMESPACE}/{name} is missing"));
            let secret = optional(secret).map_err(Report::Pending)?.ok_or_else(missing)?;
            let part = STANDARD.decode(text(&secret, "/data/part")).unwrap_or_default();
            packed.extend_from_slice(&part);
            if part.len() < PART {
                break;
            }
        }
        let content =
            zstd::decode_all(packed.as_slice()).ok().and_then(|json| serde_json::from_slice(&json).ok());
        content.ok_or_else(|| Report::Failed(format!("the record {key} is damaged")))
    }

    pub(crate) async fn package(&self, bundle: &Bundle) -> Result<Package, Report> {
        serde_json::from_value(self.load(&bundle.record).await?).map_err(unreadable)
    }

    /// A recorded revision's objects as they are applied, and its images.
    pub(crate) async fn render(&self, revision: &Revision) -> Result<Rendering, Report> {
        match self.render_new(revision).await {
            // Version 0.4 has accepted it with empty variables, and it must not keep the next release away.
            Err(Report::Failed(why)) if revision.variables.is_empty() => {
                let blank =
                    self.package(&revision.bundle).await?.render(Some(&Variables::new()), &revision.pinned);
                blank.map_err(|_| Report::Failed(why))
            }
            rendered => rendered,
        }
    }

    /// The same for a revision that has not been accepted yet.
    pub(crate) async fn render_new(&self, revision: &Revision) -> Result<Rendering, Report> {
        let variables: Option<Variables> = match revision.variables.as_str() {
            "" => None,
            key => Some(serde_json::from_value(self.load(key).await?).map_err(unreadable)?),
        };
        self.package(&revision.bundle)
            .await?
            .render(variables.as_ref(), &revision.pinned)
            .map_err(Report::Failed)
    }

    /// Deletes the records that the status does not refer to.
    pub(crate) async fn collect_records(&self, status: &Status) -> Result<(), String> {
        let mut kept: Vec<&str> = status.revisions().map(|revision| revision.variables.as_str()).collect();
        kept.extend(status.bundles().chain(&status.previous).map(|bundle| bundle.record.as_str()));
        kept.extend(status.next.iter().map(|next| next.snapshot.as_str()));
        kept.extend(status.probations().map(|probation| probation.snapshot.as_str()));
        for secret in self.list(&format!("{}?labelSelector={OWNER}%3D{}", collection(), self.uid)).await? {
            let key = secret.pointer("/metadata/labels").and_then(|labels| labels.get(KEY)?.as_str());
            let created = sampan_api::time::parse(text(&secret, "/metadata/creationTimestamp"));
            let is_new = created.is_some_and(|created| elapsed(created, Timestamp::now()) < MIN_AGE);
            if !is_new && !kept.contains(&key.unwrap_or_default()) {
                let path = format!("{}/{}", collection(), text(&secret, "/metadata/name"));
                optional(self.applier.request(Method::DELETE, &path, None).await)?;
            }
        }
        Ok(())
    }
}
