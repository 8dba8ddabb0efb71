//! Which version's data the claims of each Release have, for backups.

use std::collections::BTreeMap;

use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, ListParams};

use super::release::{releases, site_releases, status_of};
use crate::model::state::Status;

/// How many objects are read at a time.
const PAGE: u32 = 50;

/// A Release, or with a namespace a SiteRelease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReleaseName {
    /// The site's namespace; empty for a Release of the whole cluster.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// The state of the data in a Release's claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataVersion {
    /// It is that of one version. The string is another one after each update and each rollback.
    Settled(String),
    /// An update or a rollback is changing it.
    Switching,
}

/// The Releases that have begun to run something.
pub type DataVersions = BTreeMap<ReleaseName, DataVersion>;

/// The versions of the Releases without a selector of sites.
///
/// # Errors
/// When they cannot be read.
pub async fn cluster_versions(client: &kube::Client) -> Result<DataVersions, kube::Error> {
    read(releases(client), ListParams::default()).await
}

/// The versions of the SiteReleases in a namespace, or in all.
///
/// # Errors
/// When they cannot be read.
pub async fn site_versions(
    client: &kube::Client,
    namespace: Option<&str>,
) -> Result<DataVersions, kube::Error> {
    let selection = match namespace {
        Some(namespace) => ListParams::default().fields(&format!("metadata.namespace={namespace}")),
        None => ListParams::default(),
    };
    read(site_releases(client), selection).await
}

async fn read(api: Api<DynamicObject>, selection: ListParams) -> Result<DataVersions, kube::Error> {
    let mut versions = DataVersions::new();
    let mut selection = selection.limit(PAGE);
    loop {
        let page = api.list(&selection).await?;
        for object in &page.items {
            let release =
                ReleaseName { namespace: object.namespace().unwrap_or_default(), name: object.name_any() };
            let version = data_version(&status_of(&object.data).unwrap_or_default());
            versions.extend(version.map(|version| (release, version)));
        }
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => selection = selection.continue_token(&token),
            _ => return Ok(versions),
        }
    }
}

fn data_version(status: &Status) -> Option<DataVersion> {
    if status.rollout.is_some() {
        // Its sites have statuses of their own.
        return None;
    }
    let running = match &status.next {
        // These two trials have no time limit, and the hooks before them have ended.
        Some(next) if next.is_late() || status.is_overdue() && next.hooks().is_none() => &next.revision,
        Some(_) if status.has_switched() => return Some(DataVersion::Switching),
        _ => status.current.as_ref()?,
    };
    // A rollback leads to the same revision, but may have put back older data. A rejection has touched nothing.
    let rollback = status.failed.first().map(|failure| failure.time);
    let settled = format!("{} {} {rollback:?}", running.bundle.digest, running.variables);
    // The rollback of an interrupted update records no failure.
    let interruptions = status.interruptions.as_ref().map(|known| format!(" {}", known.count));
    Some(DataVersion::Settled(settled + &interruptions.unwrap_or_default()))
}
