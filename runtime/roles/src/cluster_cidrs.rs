//! Settings that are the same on all machines of a cluster and were decided at its start: address ranges.

mod routed_services;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use bytes::Bytes;
use ipnet::{IpNet, Ipv4Net};
use sampan_join::{CLUSTER_CIDR, EXTRA_RANGES_KEY, ExtraRange};
use sampan_network::{Cidrs, LoopbackRanges};
use sampan_store::{Compare, Op, RangeRequest, Revision, Storage, Txn};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;

/// The key in the store, outside the API's range.
const KEY: &[u8] = sampan_apiserver::CLUSTER_FACTS.as_bytes();
/// The second octets of a new cluster's extra ranges, 10.44.0.0/16 and so on: with the first range, they hold 4,096 nodes.
const DEFAULT_EXTRA: RangeInclusive<u8> = 44..=58;

/// The address ranges of a cluster, as its store has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterCidrs {
    /// The first range of pod addresses; in the settings of a node, the one of which it has a part.
    pub(crate) cluster_cidr: Cidrs,
    /// The range of service addresses.
    pub(crate) service_cidr: Cidrs,
    /// The length of a node's part of the range; `None`: it follows from the number of its pods.
    pub(crate) node_prefix: Option<u8>,
}

impl ClusterCidrs {
    /// The settings with which this server was started.
    pub(crate) fn from_settings(settings: &Settings) -> Self {
        let prefix =
            settings.node_prefix.unwrap_or_else(|| sampan_network::plan::node_prefix(settings.node.max_pods));
        Self {
            cluster_cidr: settings.cluster_cidr,
            service_cidr: settings.service_cidr,
            node_prefix: Some(prefix),
        }
    }

    /// The cluster's settings; the first server decides them.
    pub(crate) async fn agree(store: &dyn Storage, settings: &Settings) -> Result<Self, CommandError> {
        let ours = Self::from_settings(settings);
        let extra = if settings.cluster_cidr_is_given {
            Vec::new()
        } else {
            ours.default_extra(sampan_network::is_routed_elsewhere)
        };
        let held = ours.load_or_store(store, &extra).await?;
        for (option, ours, held) in [
            ("--cluster-cidr", ours.cluster_cidr, held.cluster_cidr),
            ("--service-cidr", ours.service_cidr, held.service_cidr),
        ] {
            if ours != held {
                tracing::info!(%held, given = %ours, "{option} was decided when the cluster was created and cannot be changed");
            }
        }
        Ok(held)
    }

    /// The settings of `sampan dev`: the range of services is kept, the range of pods may change.
    pub(crate) async fn for_dev(
        store: &dyn Storage,
        settings: &Settings,
        loopback: &LoopbackRanges,
    ) -> Result<Self, CommandError> {
        let ours = Self::from_settings(settings);
        let held = match Self::stored(store).await? {
            Some(held) if settings.node.outer_loopback.is_some() => {
                routed_services::migrate(store, held).await?
            }
            Some(held) => held,
            None => ours.with_free_services(settings, loopback)?.load_or_store(store, &[]).await?,
        };
        if !ours.cluster_cidr.families().eq(held.service_cidr.families()) {
            tracing::warn!(held = %held.cluster_cidr, "--cluster-cidr: a cluster keeps the address families with which it was created");
            return Ok(Self { node_prefix: ours.node_prefix, ..held });
        }
        Ok(Self { service_cidr: held.service_cidr, ..ours })
    }

    /// Replaces the default loopback range of services by one that no other cluster on this machine uses.
    fn with_free_services(
        &self,
        settings: &Settings,
        loopback: &LoopbackRanges,
    ) -> Result<Self, CommandError> {
        let is_loopback = |range: IpNet| range.addr().is_loopback();
        if settings.service_cidr_is_given || !self.service_cidr.iter().any(is_loopback) {
            return Ok(self.clone());
        }
        let free = loopback.reserve_services(None);
        let free = free.with_context(|| "failed to choose the service CIDR".to_owned())?;
        let service_cidr =
            self.service_cidr.map(|range| if is_loopback(range) { free.into() } else { range });
        Ok(Self { service_cidr, ..self.clone() })
    }

    /// The extra ranges of a new cluster, except those that its services or this machine's networks use.
    fn default_extra(&self, is_in_use: impl Fn(Cidrs) -> bool) -> Vec<ExtraRange> {
        let all =
            DEFAULT_EXTRA.map(|second| Cidrs::from(Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), 16)));
        let free = all.filter(|range| !range.overlaps(self.service_cidr) && !is_in_use(*range));
        free.filter_map(|range| self.extra_range(range)).collect()
    }

    /// A range as an extra one of this cluster; `None` if it is too small for a node.
    pub(crate) fn extra_range(&self, range: Cidrs) -> Option<ExtraRange> {
        let prefix = |range| sampan_network::plan::prefix_in(range, self.node_prefix.unwrap_or(24));
        range.iter().all(|range| prefix(range) >= range.prefix_len()).then(|| ExtraRange {
            cidr: range.to_string(),
            parts: Self { cluster_cidr: range, ..self.clone() }.node_parts(),
        })
    }

    /// The settings in the store. If there are none, it stores these and the extra ranges.
    async fn load_or_store(&self, store: &dyn Storage, extra: &[ExtraRange]) -> Result<Self, CommandError> {
        let value = serde_json::to_vec(&self.to_map()).with_context(unusable)?;
        let key = Bytes::from_static(KEY);
        let mut first = Txn {
            compares: vec![Compare::ModRevision { key: key.clone(), revision: Revision(0) }],
            success: vec![Op::Put { key: key.clone(), value: value.into() }],
            failure: Vec::new(),
        };
        if !extra.is_empty() {
            let value = serde_json::to_vec(extra).with_context(unusable)?;
            first.success.push(Op::Put { key: EXTRA_RANGES_KEY.into(), value: value.into() });
        }
        if retry_until_leader(|| store.txn(first.clone())).await.with_context(unusable)?.succeeded {
            return Ok(self.clone());
        }
        Self::stored(store).await?.ok_or_else(|| CommandError::new(unusable()))
    }

    /// The settings in the store; `None` in a new cluster.
    async fn stored(store: &dyn Storage) -> Result<Option<Self>, CommandError> {
        let found = retry_until_leader(|| store.range(RangeRequest::key(Bytes::from_static(KEY))))
            .await
            .with_context(unusable)?;
        let Some(held) = found.kvs.first() else { return Ok(None) };
        let held: BTreeMap<String, String> = serde_json::from_slice(&held.value).with_context(unusable)?;
        Self::from_map(&held).map(Some).ok_or_else(|| CommandError::new(unusable()))
    }

    /// For how many nodes the range has parts.
    pub(crate) fn node_parts(&self) -> u32 {
        let prefix = |range| sampan_network::plan::prefix_in(range, self.node_prefix.unwrap_or(24));
        let bits = self
            .cluster_cidr
            .iter()
            .map(|range| prefix(range).saturating_sub(range.prefix_len()))
            .min()
            .unwrap_or(0);
        1_u32.checked_shl(bits.into()).unwrap_or(u32::MAX)
    }

    /// The settings in the form for machines that join.
    pub(crate) fn to_map(&self) -> BTreeMap<String, String> {
        let mut map = BTreeMap::from([
            (CLUSTER_CIDR.to_owned(), self.cluster_cidr.to_string()),
            ("service-cidr".to_owned(), self.service_cidr.to_string()),
        ]);
        if let Some(prefix) = self.node_prefix {
            map.insert("node-cidr-mask-size".to_owned(), prefix.to_string());
        }
        map
    }

    /// Parses the settings that a machine got when it joined.
    pub(crate) fn from_map(map: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            cluster_cidr: map.get(CLUSTER_CIDR)?.parse().ok()?,
            service_cidr: map.get("service-cidr")?.parse().ok()?,
            node_prefix: map.get("node-cidr-mask-size").map(|text| text.parse()).transpose().ok()?,
        })
    }
}

fn unusable() -> String {
    "the cluster's settings cannot be read".to_owned()
}

/// Retries a request until it succeeds: without a leader the store refuses all requests.
pub(crate) async fn retry_until_leader<T, Fut>(ask: impl Fn() -> Fut) -> Result<T, sampan_store::StorageError>
where
    Fut: Future<Output = Result<T, sampan_store::StorageError>>,
{
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);
    let mut logged = false;
    loop {
        match ask().await {
            Err(
                sampan_store::StorageError::Unavailable { why }
                | sampan_store::StorageError::NoQuorum { why, .. },
            ) => {
                if !logged {
                    tracing::info!(why, "waiting for the servers to agree on a leader");
                    logged = true;
                }
                tokio::time::sleep(PAUSE).await;
            }
            other => return other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usual() -> ClusterCidrs {
        ClusterCidrs {
            cluster_cidr: "10.42.0.0/16".parse().unwrap(),
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            node_prefix: Some(24),
        }
    }

    #[test]
    fn default_ranges_avoid_the_services_and_the_machines_networks() {
        let cluster = ClusterCidrs { service_cidr: "10.44.0.0/15".parse().unwrap(), ..usual() };
        let extra = cluster.default_extra(|range| range.contains([10, 46, 0, 1].into()));
        assert_eq!((extra.len(), extra[0].cidr.as_str()), (12, "10.47.0.0/16"));
    }

    #[tokio::test]
    async fn only_a_new_cluster_gets_the_default_ranges() {
        let extra = usual().default_extra(|_| false);
        for (at_creation, free) in [(&extra[..], 4096), (&[], 256)] {
            let store = std::sync::Arc::new(sampan_store::MemoryStore::new());
            usual().load_or_store(&*store, at_creation).await.unwrap();
            let held = usual().load_or_store(&*store, &extra).await.unwrap();
            let ranges = sampan_join::PodRanges::new(store, held.node_parts());
            assert_eq!(ranges.usage(jiff::Timestamp::now()).await.unwrap().free, free);
        }
    }

    #[test]
    fn facts_go_through_the_map() {
        let facts = ClusterCidrs {
            cluster_cidr: "10.42.0.0/16".parse().unwrap(),
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            node_prefix: Some(22),
        };
        assert_eq!(ClusterCidrs::from_map(&facts.to_map()), Some(facts));
        assert_eq!(ClusterCidrs::from_map(&BTreeMap::new()), None);
    }
}
