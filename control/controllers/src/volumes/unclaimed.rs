//! Directories of nodes that no volume names, as after a restore of the database. They are reported and never removed, and a
//! new claim gets the one that was created for a claim of its name.
//!
//! Each node is asked once while this server leads, and again when one of its directories may have lost its volume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, ListParams};
use parking_lot::Mutex;
use sampan_api::sites;
use sampan_client::workqueue::Next;
use sampan_client::{Change, EventType, ObjectKey, SharedInformers, WorkQueue};
use sampan_volumes::directory::{self, Directory};
use sampan_volumes::{names, volume};
use tokio::time::Instant;

use super::act::Actor;
use super::{Readers, provision};
use crate::api_message;

/// How long new claims wait for a node that has not listed its directories. After a restore, nodes need a moment to connect.
const LISTING_TIMEOUT: Duration = Duration::from_secs(45);
/// The same for a node that is not ready, which may be gone for good.
const OFFLINE_PATIENCE: Duration = Duration::from_secs(10);
/// The same for a node that was refused after a restore. On a metered link it tries again only every 15 minutes.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The time limit for a node's response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a node that claims wait for is asked again, and before such a claim is looked at again.
pub(super) const SHORT_RETRY: Duration = Duration::from_millis(500);
/// The pause before any other node is asked again.
const LONG_RETRY: Duration = Duration::from_secs(300);

/// What is known about a node's unclaimed directories.
#[derive(Clone, Debug)]
enum Listing {
    /// Nothing, since this time.
    Awaited(Instant),
    Known(Vec<Directory>),
}

/// Where a new claim's volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// A node has a directory for it.
    Found {
        node: String,
        path: String,
    },
    /// This node may have one.
    Waiting(String),
    Nothing,
}

/// See the module. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Unclaimed {
    listings: Arc<Mutex<BTreeMap<String, Listing>>>,
    /// The nodes to ask.
    pub(super) queue: WorkQueue<String>,
}

/// What identifies the directories of a node that runs sampan, and its ability to list them.
fn identity(node: &Node) -> Option<(&str, &str, &str)> {
    let version = &node.status.as_ref()?.node_info.as_ref()?.kubelet_version;
    let version = Some(version.as_str()).filter(|version| version.contains("+sampan"))?;
    Some((node.metadata.uid.as_deref()?, version, provision::base_directory(node)?))
}

fn is_ready(readers: &Readers, node: &str) -> bool {
    readers.nodes.get(&ObjectKey::new("", node)).is_some_and(|node| provision::is_ready(&node))
}

impl Unclaimed {
    /// Adds the handlers that notice when a node must be asked.
    pub(super) fn listen(&self, informers: &mut SharedInformers) {
        let this = self.clone();
        informers.on_change(move |change: &Change<Node>| match change {
            Change::Deleted(_) => drop(this.listings.lock().remove(&change.key().name)),
            _ if identity(change.object()).is_none() => {}
            Change::Updated { old, new } if identity(old) == identity(new) => {
                if !provision::is_ready(old) && provision::is_ready(new) {
                    this.queue.add(change.key().name);
                }
            }
            _ => {
                this.listings.lock().insert(change.key().name, Listing::Awaited(Instant::now()));
                this.queue.add(change.key().name);
            }
        });
        let this = self.clone();
        informers.on_change(move |change: &Change<PersistentVolume>| {
            let (held, mut listings) = (change.object(), this.listings.lock());
            let Some(node) = volume::annotation(held, names::VOLUME_NODE) else { return };
            match (listings.get_mut(node), change) {
                (Some(listing), Change::Deleted(_)) if !super::volume::is_to_be_deleted(held) => {
                    *listing = Listing::Awaited(Instant::now());
                    this.queue.add(node.to_owned());
                }
                (Some(Listing::Known(known)), _) => known.retain(|it| !it.is_named_by(node, held)),
                _ => {}
            }
        });
    }

    /// Asks a node of the queue, unless its directories are known.
    pub(super) async fn list_node(&self, actor: &Actor, readers: &Readers, node: &str) -> Next {
        let listing = self.listings.lock().get(node).cloned();
        let Some(Listing::Awaited(since)) = listing.filter(|_| is_ready(readers, node)) else {
            return Next::Wait;
        };
        if self.refresh(actor, readers, node).await {
            return Next::Wait;
        }
        Next::After(if since.elapsed() < LISTING_TIMEOUT { SHORT_RETRY } else { LONG_RETRY })
    }

    /// Looks for the directory of a new claim. The node that was `chosen` for it, and those that had such a directory, are
    /// asked anew.
    pub(super) async fn search(
        &self,
        actor: &Actor,
        readers: &Readers,
        claim: &PersistentVolumeClaim,
        chosen: &str,
        is_allowed: &(dyn Fn(&str) -> bool + Sync),
    ) -> SearchResult {
        let key = ObjectKey::of(claim);
        if let Some(node) = self.returning_node(readers, &key) {
            return SearchResult::Waiting(node);
        }
        let mut asked: Vec<String> = matches(&self.listings.lock(), &key).map(|it| it.0.to_owned()).collect();
        asked.extend(self.listings.lock().contains_key(chosen).then(|| chosen.to_owned()));
        asked.dedup();
        for node in asked {
            // A node that does not respond keeps its last list.
            self.refresh(actor, readers, &node).await;
        }
        let listings = self.listings.lock();
        choose(&listings, &key, is_allowed, &|node| is_ready(readers, node), Instant::now())
    }

    /// A node that may have a claim's directory, and may not have noticed yet that its site has caught up after a restore.
    fn returning_node(&self, readers: &Readers, claim: &ObjectKey) -> Option<String> {
        let namespace = readers.namespaces.get(&ObjectKey::new("", claim.namespace.as_str()))?;
        let site = sites::site_of(namespace.metadata.labels.as_ref())?;
        let since = namespace.metadata.annotations.as_ref()?.get(sites::CAUGHT_UP)?.parse().ok()?;
        if sampan_clock::elapsed(since, jiff::Timestamp::now()) >= RETURN_TIMEOUT
            || self.node_of(claim).is_some()
        {
            return None;
        }
        let mut nodes = readers.nodes.list();
        nodes.retain(|node| sites::site_of(node.metadata.labels.as_ref()) == Some(site));
        let listings = self.listings.lock();
        let mut names = nodes.iter().map(|node| ObjectKey::of(node.as_ref()).name);
        names.find(|name| !matches!(listings.get(name), Some(Listing::Known(_))))
    }

    /// The node that has an unclaimed directory for a claim, as far as that is known.
    pub(super) fn node_of(&self, claim: &ObjectKey) -> Option<String> {
        match choose(&self.listings.lock(), claim, &|_| true, &|_| true, Instant::now()) {
            SearchResult::Found { node, .. } => Some(node),
            SearchResult::Waiting(_) | SearchResult::Nothing => None,
        }
    }

    /// Asks a node, and reports the unclaimed directories that are new. Returns whether it has responded.
    async fn refresh(&self, actor: &Actor, readers: &Readers, node: &str) -> bool {
        let begun = Instant::now();
        let found = match tokio::time::timeout(TIMEOUT, Box::pin(list(actor, readers, node))).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                tracing::debug!(node, error = %api_message(&error), "failed to list the directories of a node's volumes");
                return false;
            }
            Err(_) => return false,
        };
        let mut listings = self.listings.lock();
        let Some(listing) = listings.get_mut(node) else { return true };
        let before = match &*listing {
            // It is asked again.
            Listing::Awaited(since) if *since > begun => return true,
            Listing::Awaited(_) => &[][..],
            Listing::Known(before) => before.as_slice(),
        };
        let volumes = readers.volumes.list();
        for new in found.iter().filter(|new| !before.iter().any(|known| known.path == new.path)) {
            // After a restore under another name, its volume names the former node for a moment.
            let is_moving = volumes.iter().any(|held| {
                sampan_volumes::volume::provisioned_on(held)
                    .is_some_and(|former| new.is_named_by(former, held))
            });
            if !is_moving {
                report(actor, node, new);
            }
        }
        *listing = Listing::Known(found);
        true
    }
}

/// The directories of a node that no volume names.
async fn list(actor: &Actor, readers: &Readers, node: &str) -> Result<Vec<Directory>, kube::Error> {
    // A volume that is deleted while the node responds takes its directory with it.
    let before = readers.volumes.list();
    let request =
        Request::get(directory::list_path(node)).body(Vec::new()).map_err(kube::Error::HttpError)?;
    let mut found: Vec<Directory> = match actor.client.request_text(request).await {
        // Earlier versions do not list their directories.
        Err(kube::Error::Api(status)) if [404, 405].contains(&status.code) => Vec::new(),
        response => serde_json::from_str(&response?).map_err(kube::Error::SerdeError)?,
    };
    found.retain(|directory| !before.iter().any(|held| directory.is_named_by(node, held)));
    if !found.is_empty() {
        // The informer may be behind.
        let after = Api::<PersistentVolume>::all(actor.client.clone()).list(&ListParams::default()).await?;
        found.retain(|directory| !after.iter().any(|held| directory.is_named_by(node, held)));
    }
    Ok(found)
}

fn report(actor: &Actor, node: &str, directory: &Directory) {
    tracing::warn!(node, path = directory.path, "no volume names this directory; it is kept");
    let reference = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Node".to_owned()),
        name: Some(node.to_owned()),
        // Clients find a node's events by its name in this field.
        uid: Some(node.to_owned()),
        ..ObjectReference::default()
    };
    let outlook =
        directory.claim().map(|(namespace, name)| format!(", and a new claim {namespace}/{name} gets it"));
    let message = format!("No volume names {}. It is kept{}", directory.path, outlook.unwrap_or_default());
    actor.recorder.event(&reference, EventType::Warning, "UnclaimedVolume", message);
}

/// The directories that were created for a claim of this name, with their nodes.
fn matches<'a>(
    listings: &'a BTreeMap<String, Listing>,
    claim: &'a ObjectKey,
) -> impl Iterator<Item = (&'a str, &'a Directory)> {
    let all = listings.iter().flat_map(|(node, listing)| {
        let known = if let Listing::Known(known) = listing { known.as_slice() } else { &[] };
        known.iter().map(move |directory| (node.as_str(), directory))
    });
    all.filter(|(_, directory)| directory.claim() == Some((claim.namespace.as_str(), claim.name.as_str())))
}

/// Of several directories, a claim gets the one with data that has changed last.
fn choose(
    listings: &BTreeMap<String, Listing>,
    claim: &ObjectKey,
    is_allowed: &dyn Fn(&str) -> bool,
    is_ready: &dyn Fn(&str) -> bool,
    now: Instant,
) -> SearchResult {
    let allowed = matches(listings, claim).filter(|(node, _)| is_allowed(node));
    if let Some((node, directory)) = allowed.max_by_key(|(_, it)| (!it.is_empty, it.modified)) {
        return SearchResult::Found { node: node.to_owned(), path: directory.path.clone() };
    }
    let awaited = listings.iter().find(|(node, listing)| {
        let Listing::Awaited(since) = listing else { return false };
        is_allowed(node) && now < *since + if is_ready(node) { LISTING_TIMEOUT } else { OFFLINE_PATIENCE }
    });
    awaited.map_or(SearchResult::Nothing, |(node, _)| SearchResult::Waiting(node.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_gets_the_newest_data_of_its_name_and_waits_a_while_for_silent_nodes() {
        let begun = Instant::now();
        let has = |path: &str, modified, is_empty| {
            Listing::Known(vec![Directory {
                path: path.to_owned(),
                modified,
                is_empty,
                bytes: None,
                role: sampan_volumes::directory::Role::Volume,
            }])
        };
        let found =
            |node: &str, path: &str| SearchResult::Found { node: node.to_owned(), path: path.to_owned() };
        let (one, two, silent) = ("/s/pvc-1_ns_c", "/s/pvc-2_ns_c", Listing::Awaited(begun));
        for (listings, seconds, expected) in [
            (vec![("n1", has(one, 1, false)), ("n2", has(two, 2, false))], 0, found("n2", two)),
            (vec![("n1", has(one, 1, false)), ("n2", has(two, 2, true))], 0, found("n1", one)),
            (vec![("n1", has(one, 1, false)), ("n2", silent.clone())], 0, found("n1", one)),
            (vec![("n1", has("/s/pvc-1_other_c", 1, false))], 0, SearchResult::Nothing),
            (vec![("n1", has("/s/pvc-1_ns_c2", 1, false))], 0, SearchResult::Nothing),
            (vec![("excluded", has(one, 1, false))], 0, SearchResult::Nothing),
            (vec![("n2", silent.clone())], 44, SearchResult::Waiting("n2".to_owned())),
            (vec![("offline", silent.clone())], 10, SearchResult::Nothing),
            (vec![("n2", silent)], 45, SearchResult::Nothing),
        ] {
            let listings = listings.into_iter().map(|(node, listing)| (node.to_owned(), listing)).collect();
            let (claim, now) = (ObjectKey::new("ns", "c"), begun + Duration::from_secs(seconds));
            assert_eq!(
                choose(&listings, &claim, &|node| node != "excluded", &|node| node != "offline", now),
                expected,
                "{listings:?}"
            );
        }
    }
}
