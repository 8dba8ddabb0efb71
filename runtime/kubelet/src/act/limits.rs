//! The requests and limits of containers and of whole pods, in the runtime's form. Pure.

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use sampan_api::quantity::Quantity;
use sampan_cri::{ContainerResources, HugePages, PodCgroup, QosClass};

use crate::pod::resources::{self, Amounts};
use crate::pod::spec;

/// A container's resources. Where it has no limit, that of the whole pod (`spec.resources`) applies.
pub(super) fn of_container(pod: &Pod, own: Option<&ResourceRequirements>) -> ContainerResources {
    let own_limits = resources::amounts(own.and_then(|own| own.limits.as_ref()));
    let own_requests = resources::amounts(own.and_then(|own| own.requests.as_ref()));
    let requests = own_limits.clone().into_iter().chain(own_requests).collect();
    convert(&requests, &resources::pod_level_limits(pod).into_iter().chain(own_limits).collect())
}

/// The resources of a pod's containers together. It has a limit if it states one, or if every container does.
pub(super) fn of_pod(pod: &Pod) -> ContainerResources {
    let (mut limits, stated) = (resources::limits(pod), resources::pod_level_limits(pod));
    limits.retain(|name, _| {
        let limited = |container| resources::limit(container, name).is_some_and(|limit| !limit.is_zero());
        stated.contains_key(name) || spec::containers(pod).all(|(_, container)| limited(container))
    });
    convert(&resources::requests(pod), &limits)
}

/// A pod's control group on a node with these resources.
pub(super) fn cgroup(pod: &Pod, node: &Amounts) -> PodCgroup {
    let class = match resources::qos_class(pod) {
        "Guaranteed" => QosClass::Guaranteed,
        "BestEffort" => QosClass::BestEffort,
        _ => QosClass::Burstable,
    };
    PodCgroup { class, resources: of_pod(pod), huge_pages: huge_pages(&resources::limits(pod), node) }
}

/// A container's huge pages on a node with these resources.
pub(super) fn huge_pages_of_container(pod: &Pod, container: &Container, node: &Amounts) -> HugePages {
    let limits = resources::pod_level_limits(pod).into_iter().chain(resources::container_requests(container));
    huge_pages(&limits.collect(), node)
}

/// A limit for each of the node's page sizes: zero for those that are not asked for.
fn huge_pages(limits: &Amounts, node: &Amounts) -> HugePages {
    let limit =
        |name: &String| Some((resources::page_size(name)?, limits.get(name).and_then(units).unwrap_or(0)));
    node.keys().filter_map(limit).collect()
}

fn convert(requests: &Amounts, limits: &Amounts) -> ContainerResources {
    let millis = |amount: &Quantity| u64::try_from(amount.milli_value()).ok().filter(|n| *n > 0);
    ContainerResources {
        cpu_limit_millis: limits.get("cpu").and_then(millis),
        cpu_request_millis: requests.get("cpu").and_then(millis),
        memory_limit_bytes: limits.get("memory").and_then(units),
        memory_request_bytes: requests.get("memory").and_then(units),
    }
}

fn units(amount: &Quantity) -> Option<u64> {
    u64::try_from(amount.value()).ok().filter(|n| *n > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn a_pod_is_limited_if_all_its_containers_are_or_it_says_so() {
        let (limited, free) =
            (json!({ "name": "a", "resources": { "limits": { "memory": "100" } } }), json!({ "name": "b" }));
        let whole = json!({ "requests": { "memory": "150" }, "limits": { "memory": "300" } });
        for (spec, together, inherited) in [
            (json!({ "containers": [limited, limited], "overhead": { "memory": "5" } }), Some(205), None),
            (json!({ "containers": [limited, free] }), None, None),
            (json!({ "containers": [limited], "initContainers": [free] }), None, None),
            (json!({ "containers": [limited, free], "resources": whole }), Some(300), Some(300)),
        ] {
            let pod = pod(spec);
            assert_eq!(of_pod(&pod).memory_limit_bytes, together, "{pod:?}");
            assert_eq!(of_container(&pod, None).memory_limit_bytes, inherited, "{pod:?}");
        }
    }

    #[test]
    fn pages_that_a_pod_does_not_ask_for_are_denied() {
        let node = ["cpu", "hugepages-2Mi", "hugepages-1Gi"]
            .map(|name| (name.to_owned(), Quantity::default()))
            .into();
        let pod = pod(
            json!({ "containers": [{ "name": "a", "resources": { "limits": { "hugepages-2Mi": "4Mi" } } }] }),
        );
        assert_eq!(cgroup(&pod, &node).huge_pages, [(2 << 20, 4 << 20), (1 << 30, 0)].into());
    }
}
