//! The pods that the other nodes of the site state. They complete the API's list, which lacks new pods and new addresses
//! while there is no server, and all pods after a start without one.

use std::sync::Arc;

use super::Policies;
use super::pods::PodAddress;
use crate::service::PodSummary;

/// Each pod with the name of its node.
pub(super) type NeighboursPods = Vec<(String, Arc<PodSummary>)>;

impl Policies {
    /// Sets the pods that neighbours state, each with the name of its node. Their addresses must be in that node's range.
    pub fn set_neighbours_pods(&self, pods: Vec<(String, Arc<PodSummary>)>) {
        *self.0.neighbours_pods.lock() = pods;
        self.0.outdated.notify_one();
    }
}

/// Adds the stated pods that `listed` lacks, in place of the same node's pods that had their names or addresses before.
pub(super) fn complete(listed: &mut Vec<Arc<PodAddress>>, stated: &NeighboursPods) {
    for (node, summary) in stated {
        let is_on_node =
            |pod: &PodAddress| pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(node));
        let has_name = |pod: &PodAddress| {
            pod.metadata.namespace.as_ref() == Some(&summary.namespace)
                && pod.metadata.name.as_ref() == Some(&summary.name)
        };
        let has_address = |pod: &PodAddress| {
            let addresses = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
            addresses.filter_map(|held| held.ip.parse().ok()).any(|ip| summary.addresses.contains(&ip))
        };
        // The API's labels hold for a pod that it knows, and no node redefines another node's pod.
        if listed.iter().any(|pod| has_name(pod) && (has_address(pod) || !is_on_node(pod))) {
            continue;
        }
        listed.retain(|pod| !(is_on_node(pod) && (has_name(pod) || has_address(pod))));
        let pod = summary.to_pod(node);
        listed.push(Arc::new(PodAddress { metadata: pod.metadata, spec: pod.spec, status: pod.status }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pod is `node/name/last number of its address/label`.
    fn pods(texts: &str) -> NeighboursPods {
        let pod = |text: &str| {
            let parts: Vec<&str> = text.split('/').collect();
            let summary = PodSummary {
                name: parts[1].to_owned(),
                addresses: vec![format!("10.42.1.{}", parts[2]).parse().unwrap()],
                labels: [("text".to_owned(), text.to_owned())].into(),
                ..PodSummary::default()
            };
            (parts[0].to_owned(), Arc::new(summary))
        };
        texts.split_whitespace().map(pod).collect()
    }

    #[test]
    fn a_neighbour_adds_its_new_pods_and_redefines_no_others() {
        for (known, stated, expected) in [
            ("", "b/till/2/new", "b/till/2/new"),
            ("b/till/2/old", "b/till/2/new", "b/till/2/old"),
            ("b/till/2/old b/web/3/old b/db/4/old", "b/till/3/new", "b/db/4/old b/till/3/new"),
            ("a/till/9/old", "b/till/2/new", "a/till/9/old"),
        ] {
            let mut listed = Vec::new();
            complete(&mut listed, &pods(known));
            complete(&mut listed, &pods(stated));
            let texts: Vec<&str> =
                listed.iter().map(|pod| pod.metadata.labels.as_ref().unwrap()["text"].as_str()).collect();
            assert_eq!(texts.join(" "), expected);
        }
    }
}
