//! [`PodSummary`]: what a node states about one of its pods, to its own proxy and to the other nodes of its site.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodCondition, PodIP, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::{Deserialize, Serialize};

/// What endpoints and network policies need of a pod that has an address and has not ended. Nodes of different versions
/// exchange it as JSON, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodSummary {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// `spec.hostname`.
    pub hostname: Option<String>,
    /// `spec.subdomain`.
    pub subdomain: Option<String>,
    /// The ports that have names: those of its containers, then those of its sidecars.
    pub ports: Vec<NamedPort>,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether its condition `Ready` is true.
    pub is_ready: bool,
    /// Whether it is being deleted.
    pub is_terminating: bool,
}

/// A container's port that Services and policies can name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedPort {
    /// Its name.
    pub name: String,
    /// Its protocol; `None` means TCP.
    pub protocol: Option<String>,
    /// Its number.
    pub number: i32,
}

impl PodSummary {
    /// A pod on `node` with these facts and no others, for decisions that take the API's objects.
    pub fn to_pod(&self, node: &str) -> Pod {
        let port = |port: &NamedPort| ContainerPort {
            name: Some(port.name.clone()),
            protocol: port.protocol.clone(),
            container_port: port.number,
            ..ContainerPort::default()
        };
        let container =
            Container { ports: Some(self.ports.iter().map(port).collect()), ..Container::default() };
        let ready = PodCondition {
            type_: "Ready".to_owned(),
            status: if self.is_ready { "True" } else { "False" }.to_owned(),
            ..PodCondition::default()
        };
        Pod {
            metadata: ObjectMeta {
                namespace: Some(self.namespace.clone()),
                name: Some(self.name.clone()),
                uid: Some(self.uid.clone()),
                labels: Some(self.labels.clone()),
                // Only the presence of the timestamp matters.
                deletion_timestamp: self.is_terminating.then(|| Time(Default::default())),
                ..ObjectMeta::default()
            },
            spec: Some(PodSpec {
                node_name: Some(node.to_owned()),
                hostname: self.hostname.clone(),
                subdomain: self.subdomain.clone(),
                containers: vec![container],
                ..PodSpec::default()
            }),
            status: Some(PodStatus {
                conditions: Some(vec![ready]),
                pod_ips: Some(self.addresses.iter().map(|ip| PodIP { ip: ip.to_string() }).collect()),
                ..PodStatus::default()
            }),
        }
    }
}
