//! [`Nodes`]: the range of pod addresses that each node has, and how to connect to the node. Pure.
//!
//! A node's ranges are in its Node object. If two nodes claim the same range, it belongs to the older node.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kube::core::{ClusterResourceScope, ObjectMeta};
use sampan_api::sites;
use serde::{Deserialize, Serialize};

use super::routed::ROUTED;
use crate::Cidrs;

/// The annotation in which a node publishes how other machines connect to it: a [`Machine`].
pub const MACHINE: &str = "sampan.dev/machine";

/// How other machines connect to a node's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Whether it is a server.
    pub server: bool,
    /// Its port (UDP).
    pub port: u16,
    /// The ID of its key.
    pub key: String,
    /// Whether it exchanges notes with the other nodes of its site. Servers do not.
    #[serde(default)]
    pub notes: bool,
}

/// The fields of a node object that the overlay network needs. The API's view `overlay` has no others.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct NodeObject {
    /// The node's name, site and annotations.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// The range of its pods' addresses.
    #[serde(default)]
    pub spec: Spec,
    /// The addresses of its machine.
    #[serde(default)]
    pub status: Status,
}

/// See [`NodeObject`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// The range of its pods' addresses.
    #[serde(default, rename = "podCIDRs")]
    pub pod_cidrs: Vec<String>,
}

/// See [`NodeObject`].
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Status {
    /// The addresses of its machine.
    #[serde(default)]
    pub addresses: Vec<Address>,
}

/// An address of a node.
#[derive(Clone, Debug, Deserialize)]
pub struct Address {
    /// The type of the address: `InternalIP` and others.
    #[serde(rename = "type")]
    pub kind: String,
    /// The address.
    pub address: String,
}

impl kube::Resource for NodeObject {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "Node".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "nodes".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// A node that has a range of pod addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// The range of its pods' addresses.
    pub range: Cidrs,
    /// The addresses of its machine, as the node reports them.
    pub addresses: Vec<IpAddr>,
    /// How other machines connect to it; `None` if it accepts no connections.
    pub machine: Option<Machine>,
    /// Whether it says that its pods get the packets of other nodes' pods.
    pub is_routed: bool,
}

/// See the module's description.
#[derive(Debug, Default)]
pub struct Nodes {
    /// The nodes, by the first address of each of their ranges.
    by_range: BTreeMap<IpAddr, Arc<Node>>,
    by_name: HashMap<String, Arc<Node>>,
    /// The sites of the nodes that have one, also of those without a range.
    sites: HashMap<String, String>,
}

impl Nodes {
    /// The nodes of a cluster. Each node writes its range itself. If two nodes claim the same addresses, the older
    /// node has them, so that no node can take over another one's addresses.
    pub fn new(objects: &[Arc<NodeObject>]) -> Self {
        let mut objects: Vec<&NodeObject> = objects.iter().map(AsRef::as_ref).collect();
        objects.sort_by_key(|node| {
            let meta = &node.metadata;
            (meta.creation_timestamp.as_ref().map(|time| time.0), meta.name.clone())
        });
        let site = |node: &&NodeObject| {
            Some((node.metadata.name.clone()?, sites::site_of(node.metadata.labels.as_ref())?.to_owned()))
        };
        let mut nodes = Self { sites: objects.iter().filter_map(site).collect(), ..Self::default() };
        for node in objects.into_iter().filter_map(read) {
            if node.range.iter().any(|range| nodes.overlaps(range)) {
                tracing::warn!(node = node.name, range = %node.range, "another node already has this pod CIDR");
                continue;
            }
            let node = Arc::new(node);
            nodes.by_range.extend(node.range.iter().map(|range| (range.network(), Arc::clone(&node))));
            nodes.by_name.insert(node.name.clone(), node);
        }
        nodes
    }

    fn overlaps(&self, range: IpNet) -> bool {
        let before = self.by_range.range(..=range.broadcast()).next_back();
        before.is_some_and(|(first, node)| range.contains(first) || node.range.contains(range.network()))
    }

    /// The node whose pods' range contains an address.
    pub fn of(&self, address: IpAddr) -> Option<&Arc<Node>> {
        let (_, node) = self.by_range.range(..=address).next_back()?;
        Some(node).filter(|node| node.range.contains(address))
    }

    /// A node by its name.
    pub fn get(&self, name: &str) -> Option<&Arc<Node>> {
        self.by_name.get(name)
    }

    /// A node's site; `None` if it is central, or not known.
    pub fn site(&self, name: &str) -> Option<&str> {
        self.sites.get(name).map(String::as_str)
    }

    /// Whether traffic from one node to another leaves the sender's site.
    pub fn leaves_site(&self, from: &str, to: &str) -> bool {
        self.site(from).is_some_and(|site| self.site(to) != Some(site))
    }

    /// The other nodes of a node's site; none for a central node.
    pub fn neighbours_of(&self, name: &str) -> impl Iterator<Item = &Arc<Node>> {
        let site = self.site(name);
        self.iter().filter(move |node| site.is_some() && self.site(&node.name) == site && node.name != name)
    }

    /// All nodes.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.by_name.values()
    }
}

fn read(object: &NodeObject) -> Option<Node> {
    let machine = object.metadata.annotations.as_ref().and_then(|all| all.get(MACHINE));
    let address =
        |address: &Address| (address.kind == "InternalIP").then(|| address.address.parse().ok()).flatten();
    Some(Node {
        name: object.metadata.name.clone()?,
        range: object.spec.pod_cidrs.join(",").parse().ok()?,
        addresses: object.status.addresses.iter().filter_map(address).collect(),
        is_routed: object.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ROUTED)),
        machine: machine.and_then(|text| serde_json::from_str(text).ok()),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    pub(crate) fn node(name: &str, range: &str, day: u8) -> Arc<NodeObject> {
        let object = json!({
            "metadata": {"name": name, "creationTimestamp": format!("2026-01-{day:02}T00:00:00Z"),
                "annotations": {MACHINE: r#"{"server":false,"port":7000,"key":"ab"}"#}},
            "spec": {"podCIDRs": range.split(',').collect::<Vec<_>>(), "taints": []},
            "status": {"addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": "192.0.2.7"}]},
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    pub(crate) fn at_site(site: &str, node: Arc<NodeObject>) -> Arc<NodeObject> {
        let mut node = Arc::unwrap_or_clone(node);
        node.metadata.labels = Some([(sites::LABEL.to_owned(), site.to_owned())].into());
        Arc::new(node)
    }

    #[test]
    fn an_address_leads_to_the_node_whose_range_has_it() {
        let nodes = Nodes::new(&[node("a", "10.42.0.0/24", 1), node("b", "10.42.2.0/23", 2)]);
        for (address, name) in [
            ("10.42.0.0", Some("a")),
            ("10.42.0.255", Some("a")),
            ("10.42.1.0", None),
            ("10.42.2.9", Some("b")),
            ("10.42.3.9", Some("b")),
            ("10.42.4.0", None),
            ("9.0.0.1", None),
        ] {
            let found = nodes.of(address.parse().unwrap()).map(|node| node.name.as_str());
            assert_eq!(found, name, "{address}");
        }
        let found = nodes.get("a").unwrap();
        assert_eq!(found.addresses, ["192.0.2.7".parse::<IpAddr>().unwrap()]);
        assert_eq!(found.machine.as_ref().map(|machine| machine.port), Some(7000));
    }

    #[test]
    fn no_node_takes_another_ones_addresses() {
        for range in ["10.42.0.0/24", "10.42.0.128/25", "10.42.0.0/16", "0.0.0.0/0"] {
            let nodes = Nodes::new(&[node("thief", range, 9), node("owner", "10.42.0.0/24", 1)]);
            assert_eq!(nodes.of("10.42.0.200".parse().unwrap()).unwrap().name, "owner", "{range}");
            assert!(nodes.get("thief").is_none());
        }
    }
}
