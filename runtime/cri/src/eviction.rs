//! Kubernetes' order of eviction. The kubelet applies it to pods, and a runtime to containers when memory runs out
//! faster than the kubelet can act.

use std::cmp::Reverse;

/// A key that is greatest for whoever must go first: those that use more than they have requested come before others
/// (so `BestEffort` pods always do, and `Guaranteed` ones never), then lower priority, then the larger excess.
#[must_use]
pub fn eviction_rank(used: u64, requested: u64, priority: i32) -> impl Ord + Copy + use<> {
    (used > requested, Reverse(priority), i128::from(used) - i128::from(requested))
}
