//! The order in which pods are evicted, and the message of an eviction. Pure.

use sampan_api::quantity::Quantity;
use sampan_cri::eviction_rank;

use super::state::Shortage;
use super::thresholds::Signal;

/// A container's usage of the scarce resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerUse {
    /// Its name.
    pub(crate) name: String,
    /// Its usage.
    pub(crate) used: u64,
    /// Its request.
    pub(crate) requested: u64,
}

/// A pod that can be evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate<T> {
    /// The pod.
    pub(crate) pod: T,
    /// Its priority.
    pub(crate) priority: i32,
    /// The usage of its volumes.
    pub(crate) beside: u64,
    /// The usage of its containers.
    pub(crate) containers: Vec<ContainerUse>,
}

impl<T> Candidate<T> {
    fn used(&self) -> u64 {
        self.containers.iter().map(|container| container.used).sum::<u64>().saturating_add(self.beside)
    }

    fn requested(&self) -> u64 {
        self.containers.iter().map(|container| container.requested).sum()
    }
}

/// The pod to evict first. A pod that uses nothing is left out: its eviction would free nothing.
pub(crate) fn first<T>(candidates: Vec<Candidate<T>>) -> Option<Candidate<T>> {
    let using = candidates.into_iter().filter(|candidate| candidate.used() > 0);
    using.max_by_key(|candidate| eviction_rank(candidate.used(), candidate.requested(), candidate.priority))
}

/// The resource that a signal measures.
fn resource(signal: Signal) -> &'static str {
    match signal {
        Signal::MemoryAvailable => "memory",
        Signal::NodefsAvailable | Signal::ImagefsAvailable => "ephemeral-storage",
        Signal::NodefsInodesFree | Signal::ImagefsInodesFree => "inodes",
        Signal::PidAvailable => "pids",
    }
}

/// Why a pod was evicted, in Kubernetes' words.
pub(crate) fn message(shortage: &Shortage, containers: &[ContainerUse]) -> String {
    let resource = resource(shortage.signal);
    let shown = |amount: u64| {
        let amount = i64::try_from(amount).unwrap_or(i64::MAX);
        if resource == "inodes" { Quantity::from_units(amount) } else { Quantity::from_bytes(amount) }
    };
    let mut message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        shown(shortage.limit),
        shown(shortage.free)
    );
    for container in containers.iter().filter(|container| container.used > container.requested) {
        message.push_str(&format!(
            "Container {} was using {}, request is {}, has larger consumption of {resource}. ",
            container.name,
            shown(container.used),
            shown(container.requested)
        ));
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn pods_above_their_request_go_first_then_low_priority_then_large_usage() {
        let pod = |name: &'static str, priority, used, requested| Candidate {
            pod: name,
            priority,
            beside: 0,
            containers: vec![ContainerUse { name: "c".into(), used, requested }],
        };
        let mut all = vec![
            pod("modest", 0, 50, 100),
            pod("important", 9, 900, 0),
            pod("large", 0, 300, 100),
            pod("larger", 0, 300, 50),
            pod("idle", -5, 0, 0),
            pod("modest but larger", 0, 80, 100),
        ];
        let mut order = Vec::new();
        while let Some(next) = first(all.clone()) {
            order.push(next.pod);
            all.retain(|candidate| candidate.pod != next.pod);
        }
        assert_eq!(order, ["larger", "large", "important", "modest but larger", "modest"]);
    }

    #[test]
    fn the_message_is_kubernetes_own() {
        let shortage = Shortage {
            signal: Signal::MemoryAvailable,
            limit: 100 << 20,
            free: 50 << 20,
            grace: Duration::ZERO,
        };
        let use_of = |name: &str, used, requested| ContainerUse { name: name.into(), used, requested };
        assert_eq!(
            message(&shortage, &[use_of("a", 3 << 20, 0), use_of("b", 1, 2)]),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. \
             Container a was using 3Mi, request is 0, has larger consumption of memory. "
        );
    }
}
