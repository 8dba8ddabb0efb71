//! Gives a node the site in its certificate, if the database is older than that certificate.
//!
//! This runs before a node's connection or request is served. So after a restore, a site's machine is at no moment a
//! central node. A certificate that the database knows changes nothing: from then on the Node's label counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{Method, Request};
use jiff::Timestamp;
use sampan_api::sites;
use sampan_api::status::Status;
use sampan_pki::CertifiedSite;
use sampan_store::{Compare, KeyValue, Op, RangeRequest, Revision, Storage, Txn};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::auth::UserInfo;
use crate::body::Body;
use crate::cacher::sites::{NODES, site_of};
use crate::enrolled::{self, ASSIGNED_LABELS, LABELS_APPLIED, OWNERS, Record};
use crate::errors::storage_status;
use crate::server::LocalService;
use crate::state::ServerState;

/// The prefix in the store below which enrolment keeps a [`SiteRecord`] for a node's name.
pub const CERTIFIED_SITES: &str = "/sampan/node-sites/";

/// The newest certificate with a site that a machine has got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    /// The machine's key, in hexadecimal digits.
    pub key: String,
    /// See [`CertifiedSite::name`].
    pub site: String,
    /// See [`CertifiedSite::serial`].
    pub serial: u64,
}

impl SiteRecord {
    /// The record of a certificate over this key.
    pub fn new(key: &str, certified: &CertifiedSite) -> Self {
        Self { key: key.to_owned(), site: certified.name.clone(), serial: certified.serial }
    }

    /// Whether it is of this certificate, or of a later one of the same machine.
    pub fn covers(&self, key: &str, certified: &CertifiedSite) -> bool {
        self.key == key && self.serial >= certified.serial
    }
}

/// The site of a node whose certificate the database does not know. `labelled` is that of its Node, and `recorded` that
/// of the last certificate that is known.
fn choose_site<'a>(certified: &'a str, labelled: Option<&'a str>, recorded: Option<&str>) -> &'a str {
    match labelled {
        // An administrator has chosen it after that certificate, perhaps after the restore.
        Some(labelled) if Some(labelled) != recorded => labelled,
        _ => certified,
    }
}

async fn read(storage: &dyn Storage, key: String) -> Result<Option<KeyValue>, Status> {
    let found = storage.range(RangeRequest::key(key)).await.map_err(|error| storage_status(&error))?;
    Ok(found.kvs.into_iter().next())
}

fn put(key: String, value: &Value) -> Op {
    Op::Put { key: key.into(), value: value.to_string().into() }
}

/// Recovers the site of the node with this key, if its certificate has one in its organizational `unit`.
pub(crate) async fn recover(
    state: &Arc<ServerState>,
    node: &str,
    key: &str,
    unit: &str,
) -> Result<(), Status> {
    let Some(certified) = CertifiedSite::from_unit(unit) else { return Ok(()) };
    let stored = read(&*state.storage, format!("{CERTIFIED_SITES}{node}")).await?;
    let record = stored.and_then(|stored| serde_json::from_slice::<SiteRecord>(&stored.value).ok());
    let record = record.filter(|record| record.key == key);
    if record.as_ref().is_some_and(|record| record.covers(key, &certified)) {
        return Ok(());
    }
    // The list of refused keys may lag behind, and the Node must not get the site of the name's former machine.
    if enrolled::owner(&*state.storage, node).await?.is_some_and(|owner| owner.key != key) {
        return Err(Status::failure(
            401,
            "Unauthorized",
            format!("the node {node:?} has another key by now"),
        ));
    }
    let recorded = record.as_ref().map(|record| record.site.as_str());
    let site = Box::pin(label_node(state, node, key, &certified, recorded)).await?;
    // Requests are authorized by the cache, and the records end this check for all of them.
    state.caches.wait_current().await?;
    Box::pin(write_records(&*state.storage, node, &site, &SiteRecord::new(key, &certified))).await?;
    tracing::info!(node, site, "a node's certificate is newer than the database; its site is recovered");
    Ok(())
}

/// Creates or labels the Node; returns its site.
async fn label_node(
    state: &Arc<ServerState>,
    node: &str,
    key: &str,
    certified: &CertifiedSite,
    recorded: Option<&str>,
) -> Result<String, Status> {
    state.caches.wait_current().await?;
    let registered = state.caches.cacher(NODES).and_then(|nodes| nodes.get(node));
    let labelled = registered.as_ref().and_then(|registered| site_of(registered));
    let site = choose_site(&certified.name, labelled, recorded).to_owned();
    let metadata =
        json!({"name": node, "labels": {sites::LABEL: site}, "annotations": {LABELS_APPLIED: key}});
    let (method, path, content_type) = match registered {
        Some(_) => (Method::PATCH, format!("/api/v1/nodes/{node}"), "application/merge-patch+json"),
        None => (Method::POST, "/api/v1/nodes".to_owned(), "application/json"),
    };
    let body = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata});
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, content_type);
    let request = request.body(Body::from(body.to_string()));
    let request = request.map_err(|error| Status::internal(error.to_string()))?;
    let api = LocalService::new(Arc::clone(state), UserInfo::admin("sampan:sites"));
    let Ok(response) = api.oneshot(request).await;
    let status = response.status();
    if !status.is_success() {
        return Err(Status::unavailable(format!("failed to give the Node {node:?} its site: {status}")));
    }
    Ok(site)
}

/// Writes what enrolment would have recorded, so that the machine keeps its site if its Node is deleted.
async fn write_records(
    storage: &dyn Storage,
    node: &str,
    site: &str,
    record: &SiteRecord,
) -> Result<(), Status> {
    let owner_key = format!("{OWNERS}{node}");
    let owner = read(storage, owner_key.clone()).await?;
    let assigned = enrolled::assigned(storage, node).await?.filter(|assigned| assigned.key == record.key);
    let mut labels = assigned.map_or_else(BTreeMap::new, |assigned| assigned.labels);
    labels.insert(sites::LABEL.to_owned(), site.to_owned());
    let mut success = vec![
        put(format!("{CERTIFIED_SITES}{node}"), &json!(record)),
        put(format!("{ASSIGNED_LABELS}{node}"), &json!(Record { key: record.key.clone(), labels })),
    ];
    if owner.is_none() {
        let since = Timestamp::now().as_second();
        let identity = json!({"key": record.key, "addresses": [], "since": since, "generation": 0});
        success.push(put(owner_key.clone(), &identity));
    }
    let revision = owner.map_or(Revision(0), |owner| owner.mod_revision);
    let compares = vec![Compare::ModRevision { key: owner_key.into(), revision }];
    let written = storage.txn(Txn { compares, success, ..Txn::default() }).await;
    if !written.map_err(|error| storage_status(&error))?.succeeded {
        return Err(Status::unavailable(format!(
            "failed to record the site of the node {node:?}; try again"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_certificate_decides_unless_an_administrator_has_chosen_another_site() {
        for (labelled, recorded, expected) in [
            (None, None, "new"),
            (None, Some("old"), "new"),
            (Some("old"), Some("old"), "new"),
            (Some("chosen"), Some("old"), "chosen"),
            (Some("chosen"), None, "chosen"),
        ] {
            assert_eq!(choose_site("new", labelled, recorded), expected, "{labelled:?} {recorded:?}");
        }
    }

    #[test]
    fn a_record_covers_the_earlier_certificates_of_its_own_machine() {
        let certified = |serial| CertifiedSite { name: "a".to_owned(), serial };
        let record = SiteRecord::new("key", &certified(2));
        assert_eq!([1, 2, 3].map(|serial| record.covers("key", &certified(serial))), [true, true, false]);
        assert!(!record.covers("other", &certified(1)));
    }
}
