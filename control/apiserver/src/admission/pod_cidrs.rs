//! A site's node may put only the pod CIDRs into its Node that enrolment has allocated to it: other nodes send it the
//! packets for them. Likewise it may report only such addresses for its pods, because they become endpoints.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;
use sampan_api::meta::ObjectMeta;
use sampan_api::sites;
use sampan_api::status::Status;
use sampan_kinds::validation::view::{list, member, text, texts};
use sampan_store::{RangeRequest, Storage};
use serde_json::Value;

use super::{Plugin, Review};
use crate::cacher::sites::{NODES, site_of};
use crate::enrolled::{CLUSTER_FACTS, NODE_PARTS};
use crate::errors::storage_status;
use crate::objects::ObjectReader;

/// The prefix length of the ranges that stand in for the cluster's on a node with loopback addresses.
const LOOPBACK_PREFIX: u8 = 16;

pub(super) struct OwnPodCidrs {
    pub(super) objects: ObjectReader,
    pub(super) storage: Arc<dyn Storage>,
}

/// A node's part of the pod addresses.
struct Part {
    /// The range that it is a part of, in each family.
    ranges: Vec<IpNet>,
    /// The prefix length of IPv4 parts.
    prefix: u8,
    index: u32,
}

/// The pod addresses that a node may use.
enum Allowed {
    Own(Part),
    /// All but these subnets of other nodes. The store has no part for the node, as in a snapshot from before it joined.
    Except(Vec<IpNet>),
}

impl Part {
    fn is(&self, cidr: IpNet) -> bool {
        self.subnet_with(cidr.addr()) == Some(cidr)
    }

    /// The one of its subnets, or of their loopback stand-ins, that contains an address.
    fn subnet_with(&self, address: IpAddr) -> Option<IpNet> {
        let loopback = IpNet::new(address, LOOPBACK_PREFIX).ok().filter(|_| address.is_loopback());
        self.subnets()
            .chain(loopback.and_then(|whole| self.cut(whole)))
            .find(|subnet| subnet.contains(&address))
    }

    fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.ranges.iter().filter_map(|whole| self.cut(*whole))
    }

    /// Its subnet of a range. Nodes cut a range in the same way, in `sampan_network::plan`.
    fn cut(&self, whole: IpNet) -> Option<IpNet> {
        let prefix = match whole {
            IpNet::V4(_) => self.prefix,
            IpNet::V6(_) => (whole.prefix_len() + 8).max(64).min(self.prefix.saturating_add(96)),
        };
        let offset =
            u128::from(self.index).checked_shl(whole.max_prefix_len().checked_sub(prefix)?.into())?;
        let first = match whole.network() {
            IpAddr::V4(base) => {
                IpAddr::V4(Ipv4Addr::from_bits(base.to_bits().checked_add(offset.try_into().ok()?)?))
            }
            IpAddr::V6(base) => IpAddr::V6(Ipv6Addr::from_bits(base.to_bits().checked_add(offset)?)),
        };
        IpNet::new(first, prefix).ok().filter(|subnet| whole.contains(subnet))
    }
}

impl Allowed {
    fn has_cidr(&self, cidr: IpNet) -> bool {
        match self {
            Self::Own(part) => part.is(cidr),
            Self::Except(taken) => !taken.iter().any(|other| other.contains(&cidr) || cidr.contains(other)),
        }
    }

    fn has_address(&self, address: IpAddr) -> bool {
        match self {
            Self::Own(part) => part.subnet_with(address).is_some(),
            Self::Except(_) => self.has_cidr(address.into()),
        }
    }
}

impl OwnPodCidrs {
    /// The records of a range of keys, each with its key.
    async fn read(&self, request: RangeRequest) -> Result<Vec<(String, Value)>, Status> {
        let found = self.storage.range(request).await.map_err(|error| storage_status(&error))?;
        let mut records = Vec::new();
        for kv in &found.kvs {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            let record: Value = serde_json::from_slice(&kv.value)
                .map_err(|error| Status::internal(format!("failed to read the record {key}: {error}")))?;
            records.push((key, record));
        }
        Ok(records)
    }

    async fn allowed(&self, node: &str) -> Result<Allowed, Status> {
        // The node may have joined through another server a moment ago.
        self.objects.wait_current().await?;
        let holders = self.read(RangeRequest::prefix(NODE_PARTS)).await?;
        let (_, facts) = self.read(RangeRequest::key(CLUSTER_FACTS)).await?.pop().unwrap_or_default();
        let own = holders.iter().find(|(_, holder)| text(holder, "name") == node);
        if let Some(part) = own.and_then(|(key, _)| parse_part(key, &facts)) {
            return Ok(Allowed::Own(part));
        }
        let parts: Vec<Part> = holders.iter().filter_map(|(key, _)| parse_part(key, &facts)).collect();
        let nodes = self.objects.in_namespace(NODES, "");
        let registered =
            nodes.iter().filter(|other| ObjectMeta::of(other).name() != node).flat_map(pod_cidrs);
        Ok(Allowed::Except(parts.iter().flat_map(Part::subnets).chain(registered).collect()))
    }

    async fn check_node(&self, review: &Review<'_>, node: &str, object: &Value) -> Result<(), Status> {
        let spec = member(object, "spec");
        let claimed: Vec<&str> =
            texts(spec, "podCIDRs").chain([text(spec, "podCIDR")]).filter(|cidr| !cidr.is_empty()).collect();
        // Validation refuses a change of those that are set.
        let were_set = review.old.is_some_and(|old| !list(member(old, "spec"), "podCIDRs").is_empty());
        if claimed.is_empty() || were_set || ObjectMeta::of(object).label(sites::LABEL).is_none() {
            return Ok(());
        }
        let allowed = self.allowed(node).await?;
        match claimed.into_iter().find(|cidr| !cidr.parse().is_ok_and(|cidr| allowed.has_cidr(cidr))) {
            Some(cidr) => {
                Err(review.forbid(&format!("the pod CIDR {cidr} was not allocated to the node {node:?}")))
            }
            None => Ok(()),
        }
    }

    /// Checks the new addresses in a pod's status. With `hostNetwork` they are the machine's, which no server can verify.
    async fn check_pod(&self, review: &Review<'_>, node: &str, pod: &Value) -> Result<(), Status> {
        let Some(old) =
            review.old.filter(|old| member(member(old, "spec"), "hostNetwork").as_bool() != Some(true))
        else {
            return Ok(());
        };
        let mut added: Vec<&str> =
            pod_ips(pod).filter(|ip| !pod_ips(old).any(|known| known == *ip)).collect();
        if added.is_empty() {
            return Ok(());
        }
        let registered = match self.objects.cacher(NODES).and_then(|nodes| nodes.get(node)) {
            Some(own) if site_of(&own).is_some() => pod_cidrs(&own.to_value(None, 0)),
            None if self.objects.access(node).await?.scope.is_some() => Vec::new(),
            _ => return Ok(()),
        };
        added.retain(|ip| {
            !ip.parse::<IpAddr>().is_ok_and(|ip| registered.iter().any(|cidr| cidr.contains(&ip)))
        });
        if added.is_empty() {
            return Ok(());
        }
        // A Node keeps its pod CIDRs when its machine changes to loopback addresses, or from them.
        let allowed = self.allowed(node).await?;
        match added.into_iter().find(|ip| !ip.parse().is_ok_and(|ip| allowed.has_address(ip))) {
            Some(ip) => {
                Err(review.forbid(&format!("the pod IP {ip} is not in a pod CIDR of the node {node:?}")))
            }
            None => Ok(()),
        }
    }
}

fn pod_cidrs(node: &Value) -> Vec<IpNet> {
    texts(member(node, "spec"), "podCIDRs").filter_map(|cidr| cidr.parse().ok()).collect()
}

fn pod_ips(pod: &Value) -> impl Iterator<Item = &str> {
    let status = member(pod, "status");
    list(status, "podIPs")
        .iter()
        .map(|one| text(one, "ip"))
        .chain([text(status, "podIP")])
        .filter(|ip| !ip.is_empty())
}

/// Reads a key that ends with `INDEX`, or with `INDEX@RANGE` for a part of an extra range.
fn parse_part(key: &str, facts: &Value) -> Option<Part> {
    let name = key.strip_prefix(NODE_PARTS)?;
    let (index, ranges) = name.split_once('@').unwrap_or((name, text(facts, "cluster-cidr")));
    Some(Part {
        ranges: ranges.split(',').filter_map(|range| range.parse().ok()).collect(),
        prefix: text(facts, "node-cidr-mask-size").parse().ok()?,
        index: index.parse().ok()?,
    })
}

#[async_trait]
impl Plugin for OwnPodCidrs {
    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        match review.user.node_name().zip(object) {
            Some((node, object)) if review.resource.is_core("nodes") => {
                self.check_node(review, node, object).await
            }
            Some((node, pod)) if review.resource.is_core("pods") && review.subresource == "status" => {
                self.check_pod(review, node, pod).await
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_part_is_one_subnet_of_each_family_or_its_loopback_stand_in() {
        let facts = json!({"cluster-cidr": "10.42.0.0/16,fd42::/56", "node-cidr-mask-size": "18"});
        for (name, cidr, expected) in [
            ("2", "10.42.128.0/18", true),
            ("2", "fd42:0:0:2::/64", true),
            ("2", "127.42.128.0/18", true),
            ("2", "127.44.128.0/18", true),
            ("2", "10.42.64.0/18", false),
            ("2", "10.42.128.0/17", false),
            ("2", "10.44.128.0/18", false),
            ("2", "127.42.64.0/18", false),
            ("2", "fd42:0:0:3::/64", false),
            ("0", "::/0", false),
            ("2@10.44.0.0/16,fd44::/112", "10.44.128.0/18", true),
            ("2@10.44.0.0/16,fd44::/112", "fd44::8000/114", true),
            ("2@10.44.0.0/16,fd44::/112", "10.42.128.0/18", false),
        ] {
            let part = parse_part(&format!("{NODE_PARTS}{name}"), &facts).unwrap();
            assert_eq!(part.is(cidr.parse().unwrap()), expected, "{name} {cidr}");
        }
    }
}
