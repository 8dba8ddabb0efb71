//! What Releases and Plans know of sites: the labels and annotations of each site's own namespace, and its variables.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_api::sites::{self, HOLD, PIN_PREFIX};
use sampan_bundle::Variables;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::mirror::{Mirrored, mirror};
use crate::objects::{condition, resource, text};

pub use sampan_api::sites::AHEAD_PREFIX;

/// A site.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// The labels of its namespace.
    pub labels: BTreeMap<String, String>,
    /// Whether it begins no update.
    pub is_held: bool,
    /// The versions to which it is pinned, by the names of Releases.
    pub pins: BTreeMap<String, String>,
    /// The versions that its nodes have reported and a restored database did not know, by the names of Releases.
    pub ahead: BTreeMap<String, String>,
    /// The data of its ConfigMap.
    pub variables: Variables,
}

/// Sites by name.
pub type Sites = BTreeMap<String, Site>;

impl Site {
    /// The name of its time zone, if it has one.
    #[must_use]
    pub fn time_zone(&self) -> Option<&str> {
        self.variables.get("TZ").map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// The site whose own namespace this is, without its variables.
    fn of_namespace(namespace: &DynamicObject) -> Option<Self> {
        let name = sites::site_of(namespace.metadata.labels.as_ref())?;
        // Other namespaces may be bound to the site by the same label.
        let is_own = sites::namespace(name) == namespace.name_any();
        if !is_own || namespace.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let annotations = namespace.annotations();
        Some(Self {
            labels: namespace.labels().clone(),
            is_held: annotations.get(HOLD).is_some_and(|value| value != "false"),
            pins: versions_by_release(annotations, PIN_PREFIX),
            ahead: versions_by_release(annotations, AHEAD_PREFIX),
            variables: Variables::new(),
        })
    }
}

/// The annotations whose keys are this prefix and the name of a Release.
fn versions_by_release(annotations: &BTreeMap<String, String>, prefix: &str) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    for (key, version) in annotations {
        if let Some(release) = key.strip_prefix(prefix) {
            versions.insert(release.to_owned(), version.clone());
        }
    }
    versions
}

/// Whether a node reports that it has reached its data cap, so that its downloads wait.
#[must_use]
pub fn is_at_data_cap(node: &DynamicObject) -> bool {
    condition(&node.data, "DataCap").is_some_and(|condition| text(condition, "/reason") == "DataCapReached")
}

/// Removes the trailing newlines of values, which files have.
pub fn trim_values(variables: &mut Variables) {
    for value in variables.values_mut() {
        let length = value.trim_end_matches(['\r', '\n']).len();
        value.truncate(length);
    }
}

fn variables_of(map: &DynamicObject) -> Option<Variables> {
    if !map.namespace()?.starts_with(sites::NAMESPACE_PREFIX) {
        return None;
    }
    let mut variables = sampan_client::from_json(map.data.get("data")?).ok()?;
    trim_values(&mut variables);
    Some(variables)
}

/// Follows all sites with two watches, which its clones share.
#[derive(Clone)]
pub struct SiteWatch {
    namespaces: watch::Receiver<Mirrored<Site>>,
    variables: watch::Receiver<Mirrored<Variables>>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl SiteWatch {
    /// Starts the watches. They end with the last clone.
    #[must_use]
    pub fn start(client: &kube::Client) -> Self {
        let (to_namespaces, namespaces) = watch::channel(None);
        let (to_variables, variables) = watch::channel(None);
        let all = |kind, plural| resource(client, ("", kind, plural), None);
        let named = format!("metadata.name={}", sites::VARIABLES);
        let watches = futures::future::join(
            mirror(all("Namespace", "namespaces"), "", to_namespaces, Site::of_namespace),
            mirror(all("ConfigMap", "configmaps"), &named, to_variables, variables_of),
        );
        let task = AbortOnDropHandle::new(sampan_util::spawn(watches.map(drop).boxed()));
        Self { namespaces, variables, _task: Arc::new(task) }
    }

    /// The sites; `None` until they are listed.
    pub fn read(&mut self) -> Option<Sites> {
        // Both are marked as seen before either can end the call, or `changed` would return at once, again and again.
        let namespaces = self.namespaces.borrow_and_update();
        let variables = self.variables.borrow_and_update();
        let namespaces = namespaces.as_ref()?;
        let variables = variables.as_ref()?;
        let mut all = Sites::new();
        for (namespace, site) in namespaces {
            let Some(name) = namespace.strip_prefix(sites::NAMESPACE_PREFIX) else { continue };
            let variables = variables.get(namespace).cloned().unwrap_or_default();
            all.insert(name.to_owned(), Site { variables, ..site.clone() });
        }
        Some(all)
    }

    /// Waits for a change since the last [`Self::read`].
    pub async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.namespaces.changed() => {}
            Ok(()) = self.variables.changed() => {}
            else => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_near_its_data_cap_still_downloads() {
        for (reason, expected) in [("DataCapNear", false), ("DataCapReached", true)] {
            let conditions = json!([{"type": "DataCap", "status": "True", "reason": reason}]);
            let node = json!({"metadata": {"name": "n"}, "status": {"conditions": conditions}});
            assert_eq!(is_at_data_cap(&serde_json::from_value(node).unwrap()), expected);
        }
    }
}
