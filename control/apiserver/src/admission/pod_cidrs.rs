//! A site's node may put only the pod CIDRs into its Node that enrolment has allocated to it: other nodes send it the
//! packets for them.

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

impl Part {
    fn is(&self, cidr: IpNet) -> bool {
        let loopback =
            IpNet::new(cidr.addr(), LOOPBACK_PREFIX).ok().filter(|range| range.addr().is_loopback());
        self.ranges.iter().copied().chain(loopback).any(|whole| self.is_within(whole.trunc(), cidr))
    }

    /// Nodes cut a range in the same way, in `sampan_network::plan`.
    fn is_within(&self, whole: IpNet, cidr: IpNet) -> bool {
        let (prefix, offset) = match (whole, cidr) {
            (IpNet::V4(whole), IpNet::V4(cidr)) => {
                (self.prefix, u128::from(cidr.addr().to_bits() ^ whole.addr().to_bits()))
            }
            (IpNet::V6(whole), IpNet::V6(cidr)) => {
                let prefix = (whole.prefix_len() + 8).max(64).min(self.prefix.saturating_add(96));
                (prefix, cidr.addr().to_bits() ^ whole.addr().to_bits())
            }
            _ => return false,
        };
        let host_bits = u32::from(cidr.max_prefix_len() - cidr.prefix_len());
        whole.contains(&cidr)
            && cidr.prefix_len() == prefix
            && u128::from(self.index).checked_shl(host_bits) == Some(offset)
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

    /// `None` if the store has none for the node, as in `sampan dev` or in a snapshot from before the node joined.
    async fn allocated(&self, node: &str) -> Result<Option<Part>, Status> {
        // The node may have joined through another server a moment ago.
        self.objects.wait_current().await?;
        let holders = self.read(RangeRequest::prefix(NODE_PARTS)).await?;
        let own = holders.into_iter().find(|(_, holder)| text(holder, "name") == node);
        let facts = self.read(RangeRequest::key(CLUSTER_FACTS)).await?.pop();
        Ok(own.zip(facts).and_then(|((key, _), (_, facts))| parse_part(&key, &facts)))
    }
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
        let writer = review.user.node_name().filter(|_| review.resource.is_core("nodes"));
        let Some((node, object)) = writer.zip(object) else { return Ok(()) };
        let spec = member(object, "spec");
        let claimed: Vec<&str> =
            texts(spec, "podCIDRs").chain([text(spec, "podCIDR")]).filter(|cidr| !cidr.is_empty()).collect();
        // Validation refuses a change of those that are set.
        let were_set = review.old.is_some_and(|old| !list(member(old, "spec"), "podCIDRs").is_empty());
        if claimed.is_empty() || were_set || ObjectMeta::of(object).label(sites::LABEL).is_none() {
            return Ok(());
        }
        let Some(part) = self.allocated(node).await? else { return Ok(()) };
        match claimed.into_iter().find(|cidr| !cidr.parse::<IpNet>().is_ok_and(|cidr| part.is(cidr))) {
            Some(cidr) => {
                Err(review.forbid(&format!("the pod CIDR {cidr} was not allocated to the node {node:?}")))
            }
            None => Ok(()),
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
