//! Merges a Service's endpoints from the servers with those that nodes state about their own pods. Pure.
//!
//! Only the slices of the EndpointSlice controller are overridden. Those that users or other programs write are wishes, and
//! stay as they are.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{EndpointHints, ForZone};

use super::{CachedEndpoint, CachedSlice};

/// The neighbours about whose pods this node knows better than the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// Those that state their pods.
    pub heard: BTreeSet<String>,
    /// Those whose pods are out of reach.
    pub silent: BTreeSet<String>,
}

/// A Service's endpoints as they follow from the pods that this node and its neighbours state.
#[derive(Clone, Debug, Default)]
pub struct StatedSlices {
    /// The slices.
    pub slices: Vec<Arc<CachedSlice>>,
    /// Whether the Service is shared with all sites.
    pub is_shared: bool,
}

/// The slices that `node` uses.
pub(super) fn merge(
    node: &str,
    neighbours: &Neighbours,
    from_servers: &[Arc<CachedSlice>],
    stated: &StatedSlices,
) -> Vec<Arc<CachedSlice>> {
    let managed = from_servers.iter().filter(|slice| slice.is_managed);
    let listed: Vec<&CachedEndpoint> = managed.flat_map(|slice| &slice.endpoints).collect();
    let is_accepted = |endpoint: &&CachedEndpoint| {
        // A shared Service may belong to the head office or to another site. A stolen neighbour must not attract its
        // clients by stating a pod with the right labels.
        !stated.is_shared
            || endpoint.node() == node
            || listed.iter().any(|other| other.node_name == endpoint.node_name)
    };
    let mut merged = Vec::with_capacity(from_servers.len() + stated.slices.len());
    merged.extend(from_servers.iter().map(|slice| without_overridden(slice, node, neighbours)));
    for slice in &stated.slices {
        let accepted = slice.endpoints.iter().filter(is_accepted);
        merged.push(slice.with_endpoints(accepted.map(|endpoint| with_hints(endpoint, &listed)).collect()));
    }
    merged
}

/// A slice of the servers without the endpoints that nodes state themselves. Those of silent neighbours stay, but not ready,
/// as the servers keep those of a lost node.
fn without_overridden(slice: &Arc<CachedSlice>, node: &str, neighbours: &Neighbours) -> Arc<CachedSlice> {
    let is_stated =
        |endpoint: &CachedEndpoint| endpoint.node() == node || neighbours.heard.contains(endpoint.node());
    let is_silent = |endpoint: &CachedEndpoint| neighbours.silent.contains(endpoint.node());
    if !slice.is_managed || !slice.endpoints.iter().any(|one| is_stated(one) || is_silent(one)) {
        return Arc::clone(slice);
    }
    let mut endpoints: Vec<_> = slice.endpoints.iter().filter(|one| !is_stated(one)).cloned().collect();
    for endpoint in endpoints.iter_mut().filter(|one| is_silent(one)) {
        endpoint.ready = false;
        endpoint.serving = false;
    }
    slice.with_endpoints(endpoints.into())
}

/// Adds the hints of `topology-mode: Auto`, which only the servers can compute. An endpoint that they do not know as ready
/// serves its own zone: without any hint, it would turn off those of all others.
fn with_hints(endpoint: &CachedEndpoint, listed: &[&CachedEndpoint]) -> CachedEndpoint {
    let mut endpoint = endpoint.clone();
    if endpoint.ready && endpoint.hints.is_none() && listed.iter().any(|other| other.hints.is_some()) {
        let same = listed.iter().find(|other| other.addresses == endpoint.addresses);
        let own_zone = endpoint.zone.as_deref().map(|zone| {
            let for_zones = Some(vec![ForZone { name: zone.to_owned() }]);
            Box::new(EndpointHints { for_zones, for_nodes: None })
        });
        endpoint.hints = same.and_then(|same| same.hints.clone()).or(own_zone);
    }
    endpoint
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const CONTROLLER: &str = "endpointslice-controller.k8s.io";

    /// Each endpoint is its node and the last number of its address; `-` marks one that is not ready, and `>ZONE` a hint.
    fn slice(manager: &str, endpoints: &str) -> Arc<CachedSlice> {
        let endpoint = |text: &str| -> Value {
            let (text, hint) = text.split_once('>').map_or((text, None), |(text, zone)| (text, Some(zone)));
            let (node, number) = text.trim_end_matches('-').split_once(':').unwrap();
            json!({"addresses": [format!("10.42.0.{number}")], "nodeName": node, "zone": "shop",
                "conditions": {"ready": !text.ends_with('-')},
                "hints": hint.map(|zone| json!({"forZones": [{"name": zone}]}))})
        };
        let object = json!({
            "metadata": {"labels": {"endpointslice.kubernetes.io/managed-by": manager}}, "addressType": "IPv4",
            "endpoints": endpoints.split_whitespace().map(endpoint).collect::<Vec<_>>(),
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn merged(from_servers: Arc<CachedSlice>, stated: &StatedSlices) -> String {
        let neighbours = Neighbours { heard: ["near".to_owned()].into(), silent: ["mute".to_owned()].into() };
        let describe = |one: &CachedEndpoint| {
            let number = one.addresses[0].to_string().replace("10.42.0.", "");
            let zones = one.hints.iter().flat_map(|hints| &hints.for_zones).flatten();
            let hint: String = zones.map(|zone| format!(">{}", zone.name)).collect();
            format!("{}:{number}{}{hint}", one.node(), if one.ready { "" } else { "-" })
        };
        let slices = merge("own", &neighbours, &[from_servers], stated);
        slices.iter().flat_map(|slice| &slice.endpoints).map(describe).collect::<Vec<_>>().join(" ")
    }

    fn stated(endpoints: &str) -> StatedSlices {
        StatedSlices { slices: vec![slice(CONTROLLER, endpoints)], is_shared: false }
    }

    #[test]
    fn what_a_node_states_about_its_pods_overrides_the_servers() {
        for (from_servers, own, expected) in [
            ("own:1 far:2", "", "far:2"),
            ("own:1- far:2", "own:1", "far:2 own:1"),
            ("own:1 near:2", "own:1- near:3", "own:1- near:3"),
            ("mute:1 far:2", "", "mute:1- far:2"),
            ("own:1>depot far:2>shop", "own:1 own:3 own:4-", "far:2>shop own:1>depot own:3>shop own:4-"),
        ] {
            assert_eq!(merged(slice(CONTROLLER, from_servers), &stated(own)), expected);
        }
    }

    #[test]
    fn a_slice_that_a_user_wrote_is_not_overridden() {
        assert_eq!(merged(slice("", "own:1 near:2 mute:3"), &stated("")), "own:1 near:2 mute:3");
    }

    #[test]
    fn a_neighbour_serves_a_shared_service_only_if_the_servers_list_it_there() {
        let shared = StatedSlices { is_shared: true, ..stated("own:1 near:3") };
        assert_eq!(merged(slice(CONTROLLER, "far:2"), &shared), "far:2 own:1");
        assert_eq!(merged(slice(CONTROLLER, "near:2-"), &shared), "own:1 near:3");
    }
}
