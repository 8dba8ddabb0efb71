//! Applies `--extra-cluster-cidr`: the ranges of pod addresses that follow the cluster's first.

use jiff::Timestamp;
use sampan_base::error::{CommandError, WithContext};
use sampan_join::{ExtraRange, PodRanges};
use sampan_network::Cidrs;

use super::waiting::with_quorum;
use crate::cluster_cidrs::ClusterCidrs;

/// Makes the given ranges the cluster's extra ones. Without any, the cluster keeps those that it has.
pub(super) async fn apply(
    ranges: &PodRanges,
    cluster: &ClusterCidrs,
    given: &[Cidrs],
) -> Result<(), CommandError> {
    if given.is_empty() {
        return Ok(());
    }
    let failed = || "failed to store --extra-cluster-cidr".to_owned();
    let usage = with_quorum(|| ranges.usage(Timestamp::now())).await.with_context(failed)?;
    let in_use: Vec<Cidrs> = usage.extra_in_use.iter().filter_map(|range| range.parse().ok()).collect();
    let extra = validate(cluster, &in_use, given)?;
    with_quorum(|| ranges.set_extra(&extra)).await.with_context(failed)
}

/// Checks the given ranges against each other, the cluster's fixed ranges, and the extra ones that nodes use.
fn validate(
    cluster: &ClusterCidrs,
    in_use: &[Cidrs],
    given: &[Cidrs],
) -> Result<Vec<ExtraRange>, CommandError> {
    let mut taken = vec![cluster.cluster_cidr, cluster.service_cidr];
    let mut ranges = Vec::new();
    for &range in given {
        let refuse = |why: String| Err(CommandError::new(format!("--extra-cluster-cidr {range} {why}")));
        let mut others = taken.iter().chain(in_use.iter().filter(|used| **used != range));
        if let Some(other) = others.find(|other| other.overlaps(range)) {
            return refuse(format!("overlaps {other}, which the cluster has already"));
        }
        if !range.families().eq(cluster.cluster_cidr.families()) {
            return refuse(format!(
                "must have the address families of {}, in the same order",
                cluster.cluster_cidr
            ));
        }
        if range.iter().any(|range| range.addr().is_loopback() || range.addr().is_multicast()) {
            return refuse("must not be a range of loopback or multicast addresses".to_owned());
        }
        let Some(extra) = cluster.extra_range(range) else {
            return refuse("is smaller than the pod CIDR of one node".to_owned());
        };
        taken.push(range);
        ranges.push(extra);
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extra_range_must_fit_the_cluster() {
        let all = |text: &str| text.split(' ').map(|range| range.parse().unwrap()).collect::<Vec<Cidrs>>();
        let cluster = ClusterCidrs {
            cluster_cidr: "10.42.0.0/16".parse().unwrap(),
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            node_prefix: Some(24),
        };
        let check = |given| validate(&cluster, &all("10.44.0.0/16"), &all(given));
        let parts: Vec<u32> =
            check("10.44.0.0/16 172.20.0.0/22").unwrap().iter().map(|one| one.parts).collect();
        assert_eq!(parts, [256, 4]);
        for (given, why) in [
            ("10.32.0.0/12", "overlaps 10.42.0.0/16"),
            ("10.43.8.0/24", "overlaps 10.43.0.0/16"),
            ("10.44.0.0/15", "overlaps 10.44.0.0/16"),
            ("10.60.0.0/16 10.60.0.0/16", "overlaps 10.60.0.0/16"),
            ("fd00:44::/56", "address families"),
            ("127.60.0.0/16", "loopback"),
            ("10.60.0.0/25", "smaller"),
        ] {
            let error = check(given).unwrap_err().to_string();
            assert!(error.contains(why), "{given}: {error}");
        }
    }
}
