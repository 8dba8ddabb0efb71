//! The machines of a cluster: its servers, with or without a node, and the other nodes.

use std::collections::BTreeMap;

use async_trait::async_trait;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_rollout::node_call::{BoxError, CallError};
use sampan_rollout::sites::{Site, Sites};
use sampan_util::release::Release;
use serde_json::Value;

/// A server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its ID in the group.
    pub id: u64,
    /// Its name, which its node has too.
    pub name: String,
    /// Whether it has a vote.
    pub is_voter: bool,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Whether it responds to the leader.
    pub is_reachable: bool,
}

/// The leader's access to the servers.
#[async_trait]
pub trait Servers: Send + Sync + 'static {
    /// All servers, this one included.
    ///
    /// # Errors
    /// The store's, if there is no leader.
    async fn members(&self) -> Result<Vec<Member>, BoxError>;

    /// Passes a request to [`crate::Executor::call`] on a server.
    ///
    /// # Errors
    /// See [`CallError`].
    async fn call(&self, server: &str, request: &Value) -> Result<Value, CallError>;
}

/// A server or an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    pub(crate) labels: BTreeMap<String, String>,
    /// A hash that changes if the machine joins again, or its node reports another version.
    pub(crate) identity: u32,
    /// The release that its node has reported last.
    pub(crate) release: Option<Release>,
    pub(crate) is_online: bool,
    /// Whether it has a node that is ready, on which pods may hold its restart.
    pub(crate) has_pods: bool,
    pub(crate) is_at_data_cap: bool,
    pub(crate) member: Option<Member>,
    pub(crate) site: Option<Site>,
}

/// Machines by name.
pub(crate) type Machines = BTreeMap<String, Machine>;

impl Machine {
    pub(crate) fn of_node(node: &DynamicObject) -> Self {
        let version = node.data.pointer("/status/nodeInfo/kubeletVersion").and_then(Value::as_str);
        let identity = format!("{} {}", node.uid().unwrap_or_default(), version.unwrap_or_default());
        let is_ready = sampan_readiness::node_readiness(&node.data).is_ready();
        Self {
            labels: node.labels().clone(),
            identity: crc32fast::hash(identity.as_bytes()),
            release: version.and_then(Release::of_kubelet),
            is_online: is_ready,
            has_pods: is_ready,
            is_at_data_cap: sampan_rollout::sites::is_at_data_cap(node),
            member: None,
            site: None,
        }
    }
}

/// Gives the nodes their sites.
pub(crate) fn with_sites(mut machines: Machines, sites: &Sites) -> Machines {
    for machine in machines.values_mut() {
        machine.site =
            sampan_api::sites::site_of(Some(&machine.labels)).and_then(|name| sites.get(name)).cloned();
    }
    machines
}

/// Adds the servers to the nodes.
pub(crate) fn with_servers(mut machines: Machines, members: Vec<Member>) -> Machines {
    for member in members {
        let machine = machines.entry(member.name.clone()).or_default();
        machine.labels.entry("kubernetes.io/hostname".to_owned()).or_insert_with(|| member.name.clone());
        machine.labels.entry("kubernetes.io/os".to_owned()).or_insert_with(|| "linux".to_owned());
        machine
            .labels
            .entry("node-role.kubernetes.io/control-plane".to_owned())
            .or_insert_with(|| "true".to_owned());
        machine.identity ^= crc32fast::hash(&member.id.to_le_bytes());
        machine.is_online = member.is_reachable;
        machine.member = Some(member);
    }
    machines
}
