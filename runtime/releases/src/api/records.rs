//! What a status refers to and is too large for: manifests, variables and snapshots, compressed in Secrets.
//!
//! They are in the cluster's store so that every server can complete or roll back an update. A record is named by the
//! hash of its content and never changes. The Release owns the Secrets, so they go with it. A SiteRelease has
//! only its snapshots and its site's variables; it reads the manifests from its Release's records.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use jiff::Timestamp;
use sampan_bundle::Variables;
use sampan_manifests::ManifestFootprint;
use sampan_resources::{Budget, Lease};
use sampan_util::error::chain;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::error::ReleaseError;
use crate::api::memory;
use crate::api::{Release, optional};
use crate::machine::{Machine, blocking};
use crate::model::hashes::key_of_text;
use crate::model::package::{self, Package, PackageError, Rendering};
use crate::model::spec::NAMESPACE;
use crate::model::state::{Bundle, Revision, Status, elapsed, split_variables};
use crate::model::workloads::text;

/// The label with the UID of the Release or the SiteRelease.
const OWNER: &str = "sampan.dev/release-uid";
/// The label with the UID of the Release in both cases. Version 0.4 has not set it.
const ROOT: &str = "sampan.dev/root-release-uid";
/// The label with the record's key.
const KEY: &str = "sampan.dev/record";
/// The size of the part of a record in one Secret, in bytes. A shorter part is the last.
const PART: usize = 512 << 10;
/// A record is written before the status that refers to it; so long it is kept without one.
const MIN_AGE: std::time::Duration = std::time::Duration::from_secs(600);

/// Why a bundle is not offered to its Release.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    /// It cannot be used.
    #[error(transparent)]
    Invalid(#[from] PackageError),
    /// A later attempt may succeed.
    #[error(transparent)]
    Transient(ReleaseError),
}

fn damaged(key: &str) -> ReleaseError {
    ReleaseError::DamagedRecord { key: key.to_owned() }
}

/// The JSON of a record, as a stream.
fn unpack<'a>(key: &str, packed: &'a [u8]) -> Result<impl Read + use<'a>, ReleaseError> {
    zstd::Decoder::with_buffer(packed).map_err(|_| damaged(key))
}

fn measure(key: &str, packed: &[u8]) -> Result<ManifestFootprint, ReleaseError> {
    ManifestFootprint::of_json(unpack(key, packed)?).map_err(|_| damaged(key))
}

fn collection() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/secrets")
}

impl Release {
    fn part_name(&self, key: &str, index: usize) -> String {
        // All sites have the same name here, so their UIDs must not collide.
        let uid: String = self.uid.chars().take(if self.site.is_some() { usize::MAX } else { 8 }).collect();
        format!("release.{}.{uid}.{key}.{index}", self.name)
    }

    /// Writes the record of a stored bundle, and returns `offered` with its key, or else with the reason why it does not
    /// fit. The state machine then rejects it like any other update.
    pub(crate) async fn record_bundle(
        &self,
        machine: &Arc<Machine>,
        stored: sampan_bundle::Bundle,
        offered: Bundle,
    ) -> Result<Bundle, RecordError> {
        let (machine, measured) = (Arc::clone(machine), stored.clone());
        let footprint = blocking(move || package::measure(measured.open_manifests()))
            .await
            .map_err(PackageError::from)??;
        let needed = memory::for_update(&footprint, &ManifestFootprint::default());
        let record = match memory::lease(&Budget::default(), needed).await {
            Ok(_lease) => {
                let package =
                    blocking(move || machine.package(&stored)).await.map_err(PackageError::from)??;
                self.put(&package.into_record()).await
            }
            Err(error) => Err(error.into()),
        };
        match record {
            Ok(record) => Ok(Bundle { record, ..offered }),
            Err(error) if error.is_permanent() => Ok(Bundle { refusal: Some(chain(&error)), ..offered }),
            Err(error) => Err(RecordError::Transient(error)),
        }
    }

    /// Writes a record unless it exists; returns its key. It is a failure if the store has no room for it.
    pub(crate) async fn put(&self, content: &Value) -> Result<String, ReleaseError> {
        let json = content.to_string();
        let key = key_of_text(&json);
        let packed = zstd::bulk::compress(json.as_bytes(), 3).map_err(ReleaseError::CompressRecord)?;
        drop(json);
        let mut created = Vec::new();
        let mut parts: Vec<&[u8]> = packed.chunks(PART).collect();
        // A reader stops at the first part that is not full.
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
                    "labels": {OWNER: self.uid, ROOT: self.root().uid, KEY: key},
                    "ownerReferences": [self.as_owner()],
                },
                "data": {"part": STANDARD.encode(part)},
            });
            match self.applier.request(Method::POST, &collection(), Some(&secret)).await {
                Ok(_) => created.push(format!("{}/{}", collection(), self.part_name(&key, index))),
                Err(error) if error.code() == 409 => {}
                // A full store refuses a creation before it looks whether the name is taken.
                Err(error) if error.is_full() && self.part(&key, index).await?.is_some() => {}
                Err(error) if error.is_over_limit() => {
                    // The first parts would keep the store full.
                    for path in created {
                        optional(self.applier.request(Method::DELETE, &path, None).await)?;
                    }
                    return Err(ReleaseError::StoreRecord(error));
                }
                Err(error) => return Err(ReleaseError::StoreRecord(error)),
            }
        }
        Ok(key)
    }

    async fn part(&self, key: &str, index: usize) -> Result<Option<Vec<u8>>, ReleaseError> {
        let path = format!("{}/{}", collection(), self.part_name(key, index));
        let secret = optional(self.applier.request(Method::GET, &path, None).await)?;
        Ok(secret.map(|secret| STANDARD.decode(text(&secret, "/data/part")).unwrap_or_default()))
    }

    /// A record, compressed. A missing one is a failure.
    async fn packed(&self, key: &str) -> Result<Vec<u8>, ReleaseError> {
        let mut packed = Vec::new();
        for index in 0.. {
            let missing = || ReleaseError::MissingRecord { secret: self.part_name(key, index) };
            let part = self.part(key, index).await?.ok_or_else(missing)?;
            packed.extend_from_slice(&part);
            if part.len() < PART {
                break;
            }
        }
        Ok(packed)
    }

    /// Reads a record, with the lease for its content. A missing, damaged or too large one is a failure.
    pub(crate) async fn load<T: DeserializeOwned>(&self, key: &str) -> Result<(T, Lease), ReleaseError> {
        self.load_from(self, key).await
    }

    async fn load_from<T: DeserializeOwned>(
        &self,
        owner: &Self,
        key: &str,
    ) -> Result<(T, Lease), ReleaseError> {
        let packed = owner.packed(key).await?;
        let footprint = measure(key, &packed)?;
        let budget = Budget::default();
        let lease = if self.is_committed.load(Ordering::Relaxed) {
            memory::lease_committed(&budget, footprint.peak()).await?
        } else {
            memory::lease(&budget, footprint.peak()).await?
        };
        let json =
            usize::try_from(footprint.text).ok().and_then(|size| zstd::bulk::decompress(&packed, size).ok());
        let content = serde_json::from_slice(&json.ok_or_else(|| damaged(key))?);
        Ok((content.map_err(ReleaseError::InvalidRecord)?, lease))
    }

    /// Fails if the server has no room for an update from `running` to `new`.
    pub(crate) async fn check_memory(
        &self,
        new: &Bundle,
        running: Option<&Bundle>,
    ) -> Result<(), ReleaseError> {
        if let Some(refusal) = &new.refusal {
            return Err(ReleaseError::Unrecorded { refusal: refusal.clone() });
        }
        let (new, mut before) =
            (measure(&new.record, &self.root().packed(&new.record).await?)?, ManifestFootprint::default());
        if let Some(Bundle { record, .. }) = running {
            before = measure(record, &self.root().packed(record).await?)?;
        }
        memory::lease(&Budget::default(), memory::for_update(&new, &before)).await?;
        Ok(())
    }

    /// A bundle's package without its objects.
    pub(crate) async fn images(&self, bundle: &Bundle) -> Result<Package, ReleaseError> {
        if bundle.refusal.is_some() {
            return Ok(Package::default());
        }
        let packed = self.root().packed(&bundle.record).await?;
        Package::without_objects(unpack(&bundle.record, &packed)?).map_err(ReleaseError::InvalidRecord)
    }

    async fn package(&self, bundle: &Bundle) -> Result<Package, ReleaseError> {
        if let Some(refusal) = &bundle.refusal {
            return Err(ReleaseError::Unrecorded { refusal: refusal.clone() });
        }
        let (mut package, lease) = self.load_from::<Package>(self.root(), &bundle.record).await?;
        package.lease = Some(Arc::new(lease));
        Ok(package)
    }

    /// A recorded revision's objects as they are applied, and its images.
    pub(crate) async fn render(&self, revision: &Revision) -> Result<Rendering, ReleaseError> {
        let variables = self.recorded_variables(revision).await?;
        match self.package(&revision.bundle).await?.render(variables.as_ref(), &revision.pinned) {
            // Version 0.4 has accepted it with empty variables, and it must not keep the next release away.
            Err(error) if variables.is_none() => {
                let blank =
                    self.package(&revision.bundle).await?.render(Some(&Variables::new()), &revision.pinned);
                Box::pin(self.place(blank.map_err(|_| ReleaseError::Render(error))?)).await
            }
            rendered => Box::pin(self.place(rendered.map_err(ReleaseError::Render)?)).await,
        }
    }

    async fn recorded_variables(&self, revision: &Revision) -> Result<Option<Variables>, ReleaseError> {
        let (common, own) = split_variables(&revision.variables);
        let mut variables = None::<Variables>;
        for (owner, key) in [(self.root(), common), (self, own)] {
            if !key.is_empty() {
                variables.get_or_insert_default().extend(self.load_from::<Variables>(owner, key).await?.0);
            }
        }
        Ok(variables)
    }

    /// The same for a revision that has not been accepted yet.
    pub(crate) async fn render_new(&self, revision: &Revision) -> Result<Rendering, ReleaseError> {
        let variables = self.recorded_variables(revision).await?;
        let rendered = self.package(&revision.bundle).await?.render(variables.as_ref(), &revision.pinned);
        Box::pin(self.place(rendered.map_err(ReleaseError::Render)?)).await
    }

    /// Deletes the records that the status does not refer to.
    pub(crate) async fn collect_records(&self, status: &Status) -> Result<(), ReleaseError> {
        let variables = status.revisions().map(|revision| split_variables(&revision.variables));
        let mut kept: Vec<&str> = variables.flat_map(<[&str; 2]>::from).collect();
        kept.extend(status.rollout.iter().flat_map(|rollout| &rollout.variables).map(String::as_str));
        kept.extend(status.bundles().chain(&status.previous).map(|bundle| bundle.record.as_str()));
        kept.extend(status.next.iter().map(|next| next.snapshot.as_str()));
        kept.extend(status.probations().map(|probation| probation.snapshot.as_str()));
        self.delete_records(OWNER, KEY, &kept.into_iter().collect()).await
    }

    /// Deletes the records of this Release's SiteReleases, except of those with these UIDs.
    pub(crate) async fn collect_site_records(&self, uids: Vec<&str>) -> Result<(), ReleaseError> {
        self.delete_records(ROOT, OWNER, &uids.into_iter().chain([self.uid.as_str()]).collect()).await
    }

    /// Deletes the old records whose label `owner` has this UID, unless their `label` has one of the `kept` values.
    async fn delete_records(
        &self,
        owner: &str,
        label: &str,
        kept: &BTreeSet<&str>,
    ) -> Result<(), ReleaseError> {
        let own = format!("{}?labelSelector={owner}%3D{}", collection(), self.uid);
        for secret in self.applier.list_metadata(&own).await? {
            let value = secret.pointer("/metadata/labels").and_then(|labels| labels.get(label)?.as_str());
            let created = sampan_api::time::parse(text(&secret, "/metadata/creationTimestamp"));
            let is_new = created.is_some_and(|created| elapsed(created, Timestamp::now()) < MIN_AGE);
            if !is_new && !value.is_some_and(|value| kept.contains(value)) {
                let path = format!("{}/{}", collection(), text(&secret, "/metadata/name"));
                optional(self.applier.request(Method::DELETE, &path, None).await)?;
            }
        }
        Ok(())
    }
}
