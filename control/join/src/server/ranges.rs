//! Which part of the ranges of pod addresses each node has: it keeps the part for as long as it belongs to the cluster,
//! so that no two nodes give their pods the same addresses.
//!
//! The cluster's first range is fixed. Its extra ranges are a record that servers may replace; each is used only when
//! those before it are full. A node keeps its part of a range that was taken off that list.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use sampan_api::status::Status;
use sampan_store::Storage;
use serde::{Deserialize, Serialize};

use super::records::{self, Records};
use super::{refused, sites};
use crate::JoinError;

/// The key of the record with the extra ranges, a list of [`ExtraRange`] in JSON.
pub const EXTRA_RANGES_KEY: &str = "/sampan/extra-pod-ranges";
/// Below it are the keys `INDEX` for the first range and `INDEX@RANGE` for the others, which version 0.4 skips.
const PREFIX: &str = sampan_apiserver::NODE_PARTS;
const NODES: &str = "/registry/core/nodes/";
/// A node that has just got its part has no Node object yet.
const REGISTRATION: SignedDuration = SignedDuration::from_mins(10);
/// How often a write is tried again after a conflict with another one.
const ATTEMPTS: usize = 64;
/// What the user can do when the ranges are full.
const REMEDY: &str = "delete nodes that are no longer in use (at a site, run 'sampan node remove' first), or restart a server with another range in --extra-cluster-cidr";

/// A range of pod addresses beyond the cluster's first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraRange {
    /// The range, as in `--cluster-cidr`.
    pub cidr: String,
    /// For how many nodes it has parts.
    pub parts: u32,
}

/// A node's part of the pod addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodePart {
    /// The extra range that it is a part of; `None`: the first range.
    pub range: Option<String>,
    /// Its index in that range.
    pub index: u32,
}

impl NodePart {
    fn key(&self) -> String {
        match &self.range {
            None => format!("{PREFIX}{}", self.index),
            Some(range) => format!("{PREFIX}{}@{range}", self.index),
        }
    }

    /// Parses what follows the prefix in a key.
    fn parse(name: &str) -> Option<Self> {
        let (index, range) = name.split_once('@').map_or((name, None), |(index, range)| (index, Some(range)));
        Some(Self { range: range.map(str::to_owned), index: index.parse().ok()? })
    }
}

/// How much of the pod addresses is allocated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeUsage {
    /// The number of nodes that have a part.
    pub nodes: u64,
    /// For how many more there are parts.
    pub free: u64,
    /// The extra ranges of which parts were allocated.
    pub extra_in_use: BTreeSet<String>,
}

impl RangeUsage {
    /// The warning for users, once nine tenths are allocated.
    pub fn warning(&self) -> Option<String> {
        let Self { nodes, free, .. } = self;
        let all = nodes + free;
        (free * 10 <= all).then(|| {
            format!("the pod address ranges are running out: {nodes} of {all} subnets are allocated to nodes; {REMEDY}")
        })
    }
}

/// The node that has a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Holder {
    /// The node.
    name: String,
    /// Since when, in seconds since 1970.
    since: i64,
}

/// A part that a node has, and what shows that the node still exists.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Allocation {
    part: NodePart,
    holder: Holder,
    /// Whether there is a Node object of the holder's name, or a site's machine that will register it again.
    registered: bool,
}

impl Allocation {
    fn is_deleted(&self, now: Timestamp) -> bool {
        !self.registered && now.as_second().saturating_sub(self.holder.since) >= REGISTRATION.as_secs()
    }
}

/// The ranges and their allocations.
struct Observed {
    /// The ranges from which nodes get parts, in order, each with the number of its parts.
    ranges: Vec<(Option<String>, u32)>,
    held: Vec<Allocation>,
}

impl Observed {
    /// The part for a node that has none. Parts are given in order. One is given again only when its range has no other,
    /// and only when its node was deleted: a node that was merely off for long comes back to its own.
    fn choose(&self, now: Timestamp) -> Option<NodePart> {
        self.ranges.iter().find_map(|(range, parts)| {
            let held = || self.held.iter().filter(|held| held.part.range == *range);
            let taken: HashSet<u32> = held().map(|held| held.part.index).collect();
            let free = (0..*parts).find(|index| !taken.contains(index));
            let oldest = || held().filter(|held| held.is_deleted(now)).min_by_key(|held| held.holder.since);
            Some(NodePart { range: range.clone(), index: free.or_else(|| Some(oldest()?.part.index))? })
        })
    }

    fn usage(&self, now: Timestamp) -> RangeUsage {
        let live = || self.held.iter().filter(|held| !held.is_deleted(now));
        let free = |(range, parts): &(Option<String>, u32)| {
            u64::from(*parts).saturating_sub(live().filter(|held| held.part.range == *range).count() as u64)
        };
        RangeUsage {
            nodes: live().count() as u64,
            free: self.ranges.iter().map(free).sum(),
            extra_in_use: self.held.iter().filter_map(|held| held.part.range.clone()).collect(),
        }
    }
}

/// The cluster's ranges of pod addresses in the store.
#[derive(Clone)]
pub struct PodRanges {
    records: Records,
    /// The number of parts of the first range.
    parts: u32,
}

impl PodRanges {
    /// The ranges of a cluster whose first range has `parts` parts.
    pub fn new(storage: Arc<dyn Storage>, parts: u32) -> Self {
        Self { records: Records::new(storage), parts }
    }

    /// How much is allocated.
    pub async fn usage(&self, now: Timestamp) -> Result<RangeUsage, JoinError> {
        Ok(self.observe().await.map_err(refused)?.usage(now))
    }

    /// Replaces the list of extra ranges. It writes only if the list differs.
    pub async fn set_extra(&self, ranges: &[ExtraRange]) -> Result<(), JoinError> {
        if self.extra().await.map_err(refused)? != ranges {
            let change = records::put(EXTRA_RANGES_KEY, &ranges).map_err(refused)?;
            self.records.change(Vec::new(), vec![change]).await.map_err(refused)?;
        }
        Ok(())
    }

    /// The node's part, given now if it has none.
    pub(super) async fn claim(&self, name: &str, now: Timestamp) -> Result<NodePart, Status> {
        for _ in 0..ATTEMPTS {
            let observed = self.observe().await?;
            if let Some(own) = observed.held.iter().find(|held| held.holder.name == name) {
                return Ok(own.part.clone());
            }
            let Some(part) = observed.choose(now) else {
                let why = format!(
                    "failed to allocate a pod CIDR: all {} subnets of the pod address range are allocated to nodes; {REMEDY}",
                    observed.usage(now).nodes
                );
                // After 429, agents of all versions keep their keys and try again.
                return Err(Status::too_many_requests(why, 60));
            };
            let record = self.records.read_one(&part.key()).await?;
            let before = observed.held.iter().find(|held| held.part == part).map(|held| held.holder.clone());
            if record.get::<Holder>()? != before {
                continue;
            }
            let holder = Holder { name: name.to_owned(), since: now.as_second() };
            let change = records::put(&record.key, &holder)?;
            if self.records.change(vec![record.unchanged()], vec![change]).await? {
                return Ok(part);
            }
        }
        Err(Status::unavailable("failed to store the node's pod CIDR; try again"))
    }

    async fn extra(&self) -> Result<Vec<ExtraRange>, Status> {
        Ok(self.records.read_one(EXTRA_RANGES_KEY).await?.get()?.unwrap_or_default())
    }

    async fn observe(&self) -> Result<Observed, Status> {
        // This read also brings this server up to date for the lists.
        let extra = self.extra().await?.into_iter().map(|range| (Some(range.cidr), range.parts));
        let holders: Vec<(String, Holder)> = self.records.list(PREFIX).await?;
        let mut nodes = self.records.names(NODES).await?;
        if holders.iter().any(|(_, holder)| !nodes.contains(&holder.name)) {
            nodes.extend(sites::machines(&self.records).await?);
        }
        let held = holders.into_iter().filter_map(|(key, holder)| {
            Some(Allocation {
                part: NodePart::parse(&key)?,
                registered: nodes.contains(&holder.name),
                holder,
            })
        });
        Ok(Observed { ranges: [(None, self.parts)].into_iter().chain(extra).collect(), held: held.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(part: &str, since: i64, registered: bool) -> Allocation {
        let holder = Holder { name: part.into(), since };
        Allocation { part: NodePart::parse(part).unwrap(), holder, registered }
    }

    fn extra(cidr: &str, parts: u32) -> ExtraRange {
        ExtraRange { cidr: cidr.into(), parts }
    }

    #[test]
    fn parts_are_given_again_and_extra_ranges_are_used_only_at_need() {
        let now = Timestamp::from_second(100_000).unwrap();
        let all = [held("0@x", 0, true), held("0", 0, true), held("1", 0, false), held("2", 99_999, false)];
        for (held, parts, extra, expected) in [
            (&all[..0], 4, 2, Some("0")),
            (&all, 4, 2, Some("3")),
            (&all[2..], 4, 0, Some("0")),
            (&all, 3, 2, Some("1")),
            (&all[1..2], 1, 2, Some("0@x")),
            (&all[..2], 1, 2, Some("1@x")),
            (&all[..2], 1, 1, None),
        ] {
            let observed =
                Observed { ranges: vec![(None, parts), (Some("x".into()), extra)], held: held.into() };
            assert_eq!(observed.choose(now), expected.and_then(NodePart::parse), "{held:?} of {parts}");
        }
    }

    #[test]
    fn the_warning_begins_at_nine_tenths() {
        let usage = |nodes, free| RangeUsage { nodes, free, extra_in_use: BTreeSet::new() };
        assert_eq!(usage(230, 26).warning(), None);
        assert!(usage(231, 25).warning().unwrap().contains("231 of 256 subnets"));
    }

    #[tokio::test]
    async fn nodes_that_come_at_once_get_different_parts() {
        let ranges = PodRanges::new(Arc::new(sampan_store::MemoryStore::new()), 4);
        ranges.set_extra(&[extra("10.44.0.0/22", 4)]).await.unwrap();
        let now = Timestamp::now();
        let names: Vec<String> = (0..8).map(|number| format!("n{number}")).collect();
        let claims = names.iter().map(|name| ranges.claim(name, now));
        let given: Vec<NodePart> =
            futures::future::join_all(claims).await.into_iter().map(Result::unwrap).collect();
        assert_eq!(ranges.claim("n3", now).await.unwrap(), given[3]);
        assert_eq!(given.iter().collect::<HashSet<_>>().len(), 8);
        assert_eq!(ranges.claim("n8", now).await.unwrap_err().code, 429);
    }

    #[tokio::test]
    async fn a_node_keeps_its_part_of_a_range_that_is_no_longer_listed() {
        let ranges = PodRanges::new(Arc::new(sampan_store::MemoryStore::new()), 0);
        let now = Timestamp::now();
        ranges.set_extra(&[extra("10.44.0.0/16", 256)]).await.unwrap();
        let first = ranges.claim("a", now).await.unwrap();
        ranges.set_extra(&[extra("10.90.0.0/22", 4)]).await.unwrap();
        assert_eq!(ranges.claim("a", now).await.unwrap(), first);
        assert_eq!(Some(ranges.claim("b", now).await.unwrap()), NodePart::parse("0@10.90.0.0/22"));
        let extra_in_use = ["10.44.0.0/16", "10.90.0.0/22"].map(String::from).into();
        assert_eq!(ranges.usage(now).await.unwrap(), RangeUsage { nodes: 2, free: 3, extra_in_use });
    }

    #[tokio::test]
    async fn a_sites_machine_without_a_node_keeps_its_part_until_it_is_removed() {
        use crate::server::labels;
        let (ranges, now) = (PodRanges::new(Arc::new(sampan_store::MemoryStore::new()), 1), Timestamp::now());
        ranges.claim("a", now).await.unwrap();
        let site = [(sampan_api::sites::LABEL.to_owned(), "shop".to_owned())].into();
        let assignment = labels::assign("a", crate::KeyId([1; 32]), &site).unwrap();
        for (change, is_free) in [(assignment, false), (labels::delete("a"), true)] {
            ranges.records.change(Vec::new(), vec![change]).await.unwrap();
            assert_eq!(ranges.claim("b", now + REGISTRATION).await.is_ok(), is_free);
        }
    }
}
