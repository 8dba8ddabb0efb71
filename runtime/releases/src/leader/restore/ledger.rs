//! The stamps that a site has got, in a ConfigMap in `kube-system`.
//!
//! It outlives Releases, Nodes and the site's namespace: their deletion must not look like a restore.

use http::Method;
use jiff::Timestamp;
use sampan_manifests::Applier;
use serde_json::{Value, json};

use crate::api::error::ReleaseError;
use crate::api::optional;
use crate::model::calls::stamps::{Stage, Stamp};
use crate::model::hashes;
use crate::model::spec::NAMESPACE;

/// How many stamps are kept for each Release. A node that has missed as many changes has an old version anyway.
const MAX_STAMPS: usize = 16;

/// The ConfigMap, or null. It has a key for each Release, with its stamps as JSON; the last has the site's version.
#[derive(Default)]
pub(super) struct Ledger(pub(super) Value);

fn name(site: &str) -> String {
    format!("sampan-versions.{site}")
}

fn collection() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps")
}

impl Ledger {
    pub(super) async fn read(applier: &Applier, site: &str) -> Result<Self, ReleaseError> {
        let path = format!("{}/{}", collection(), name(site));
        Ok(Self(optional(applier.request(Method::GET, &path, None).await)?.unwrap_or_default()))
    }

    fn stamps(&self, release: &str) -> Vec<Stamp> {
        let stored = self.0.get("data").and_then(|data| data.get(release)?.as_str());
        stored.and_then(|stored| serde_json::from_str(stored).ok()).unwrap_or_default()
    }

    pub(super) fn knows(&self, release: &str) -> bool {
        !self.stamps(release).is_empty()
    }

    pub(super) fn is_behind(&self, release: &str, stamp: &Stamp) -> bool {
        stamp.is_ahead_of(&self.stamps(release))
    }

    /// Takes over a node's stamp, without changing the site's version.
    pub(super) async fn accept(
        &mut self,
        applier: &Applier,
        site: &str,
        release: &str,
        stamp: &Stamp,
    ) -> Result<(), ReleaseError> {
        let mut stamps = self.stamps(release);
        if stamps.len() >= MAX_STAMPS {
            stamps.remove(0);
        }
        stamps.insert(0, stamp.clone());
        self.write(applier, site, release, &stamps).await
    }

    /// Fails if the ConfigMap has changed since it was read.
    async fn write(
        &mut self,
        applier: &Applier,
        site: &str,
        release: &str,
        stamps: &[Stamp],
    ) -> Result<(), ReleaseError> {
        let version = self.0.pointer("/metadata/resourceVersion");
        let (method, path) = match version {
            Some(_) => (Method::PATCH, format!("{}/{}", collection(), name(site))),
            None => (Method::POST, collection()),
        };
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name(site), "resourceVersion": version},
            "data": {release: json!(stamps).to_string()},
        });
        self.0 = applier.request(method, &path, Some(&map)).await.map_err(ReleaseError::StoreRecord)?;
        Ok(())
    }
}

/// Records that a site has this version of a Release from now on, unless that is recorded; returns the stamp.
pub(crate) async fn stamp_version(
    applier: &Applier,
    site: &str,
    release: &str,
    version: &str,
    stage: Stage,
) -> Result<Stamp, ReleaseError> {
    let mut ledger = Ledger::read(applier, site).await?;
    let mut stamps = ledger.stamps(release);
    if let Some(last) = stamps.last().filter(|last| last.version == version && last.stage >= stage) {
        return Ok(last.clone());
    }
    // The time keeps a restored database from making a stamp again that it has forgotten.
    let id = hashes::key(&json!([stamps.last(), version, Timestamp::now()]));
    let stamp = Stamp { id, version: version.to_owned(), stage };
    if stamps.len() >= MAX_STAMPS {
        stamps.remove(0);
    }
    stamps.push(stamp.clone());
    ledger.write(applier, site, release, &stamps).await?;
    Ok(stamp)
}
