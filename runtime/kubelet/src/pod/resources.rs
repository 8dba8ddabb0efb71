//! What a pod asks of the node: requests, limits and the quality-of-service class.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WrittenQuantity;
use sampan_api::quantity::Quantity;

use super::spec::{self, Role};

/// Amounts by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Whether a name is that of an extended resource: a qualified name with a domain outside `kubernetes.io`.
pub fn is_extended(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && sampan_api::names::is_qualified_name(name).is_empty()
}

/// Parses an amount; an invalid one counts as zero (the API server accepts none).
pub fn amount(written: &WrittenQuantity) -> Quantity {
    Quantity::parse(&written.0).unwrap_or_default()
}

/// Parses a list of amounts; a missing list is empty.
pub fn amounts(list: Option<&BTreeMap<String, WrittenQuantity>>) -> Amounts {
    list.into_iter().flatten().map(|(name, written)| (name.clone(), amount(written))).collect()
}

/// The pod's effective requests: the sum of its running containers, or the largest need while
/// its init containers run. A missing request counts as the limit.
pub fn requests(pod: &Pod) -> Amounts {
    let stated = spec::spec(pod).and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    total(pod, amounts(stated), container_requests)
}

/// The pod's effective limits, for the resources that have limits.
pub fn limits(pod: &Pod) -> Amounts {
    total(pod, pod_level_limits(pod), |container| {
        amounts(container.resources.as_ref().and_then(|r| r.limits.as_ref()))
    })
}

/// The limits that the pod states for all its containers together (`spec.resources`).
pub fn pod_level_limits(pod: &Pod) -> Amounts {
    amounts(spec::spec(pod).and_then(|spec| spec.resources.as_ref()?.limits.as_ref()))
}

/// The page size in bytes of a resource such as `hugepages-2Mi`; `None` for other resources.
pub fn page_size(resource: &str) -> Option<u64> {
    Quantity::parse(resource.strip_prefix("hugepages-")?).ok()?.value().try_into().ok()
}

fn total(pod: &Pod, pod_level: Amounts, of: impl Fn(&Container) -> Amounts) -> Amounts {
    let mut running = Amounts::new();
    for container in spec::main_containers(pod) {
        add(&mut running, &of(container));
    }
    let mut sidecars = Amounts::new();
    let mut starting = Amounts::new();
    for (role, container) in spec::init_containers(pod) {
        let wanted = of(container);
        match role {
            Role::Sidecar => {
                add(&mut running, &wanted);
                add(&mut sidecars, &wanted);
                raise(&mut starting, &sidecars);
            }
            _ => {
                let mut moment = sidecars.clone();
                add(&mut moment, &wanted);
                raise(&mut starting, &moment);
            }
        }
    }
    raise(&mut running, &starting);
    if let Some(spec) = spec::spec(pod) {
        // Pod-level amounts replace the sum.
        running.extend(pod_level);
        add(&mut running, &amounts(spec.overhead.as_ref()));
    }
    running
}

/// A container's requests; a limit without a request counts as the request.
pub fn container_requests(container: &Container) -> Amounts {
    let resources = container.resources.as_ref();
    let mut wanted = amounts(resources.and_then(|r| r.limits.as_ref()));
    wanted.extend(amounts(resources.and_then(|r| r.requests.as_ref())));
    wanted
}

/// One limit of a container.
pub fn limit(container: &Container, resource: &str) -> Option<Quantity> {
    quantity(container.resources.as_ref()?.limits.as_ref(), resource)
}

/// One request of a container.
pub fn request(container: &Container, resource: &str) -> Option<Quantity> {
    let resources = container.resources.as_ref()?;
    quantity(resources.requests.as_ref(), resource).or_else(|| quantity(resources.limits.as_ref(), resource))
}

fn quantity(list: Option<&BTreeMap<String, WrittenQuantity>>, resource: &str) -> Option<Quantity> {
    list?.get(resource).map(amount)
}

fn add(sum: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        *sum.entry(name.clone()).or_default() += *amount;
    }
}

fn raise(to: &mut Amounts, least: &Amounts) {
    for (name, amount) in least {
        let entry = to.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

/// The pod's quality-of-service class.
pub fn qos_class(pod: &Pod) -> &'static str {
    let of_pod = spec::spec(pod).and_then(|spec| spec.resources.as_ref());
    let lists: Vec<Option<&ResourceRequirements>> = match of_pod {
        Some(whole) if has_compute(whole) => vec![Some(whole)],
        _ => spec::containers(pod).map(|(_, container)| container.resources.as_ref()).collect(),
    };
    if !lists.iter().flatten().any(|resources| has_compute(resources)) {
        return "BestEffort";
    }
    let guaranteed = lists.iter().all(|resources| resources.is_some_and(is_guaranteed));
    if guaranteed { "Guaranteed" } else { "Burstable" }
}

const COMPUTE: [&str; 2] = ["cpu", "memory"];

fn has_compute(resources: &ResourceRequirements) -> bool {
    COMPUTE.iter().any(|name| {
        [resources.requests.as_ref(), resources.limits.as_ref()]
            .into_iter()
            .any(|list| quantity(list, name).is_some_and(|amount| !amount.is_zero()))
    })
}

fn is_guaranteed(resources: &ResourceRequirements) -> bool {
    COMPUTE.iter().all(|name| {
        let Some(limit) = quantity(resources.limits.as_ref(), name).filter(|limit| !limit.is_zero()) else {
            return false;
        };
        quantity(resources.requests.as_ref(), name).is_none_or(|request| request == limit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(value: serde_json::Value) -> Pod {
        serde_json::from_value(json!({ "spec": value })).unwrap()
    }

    fn cpu(list: &Amounts) -> i64 {
        list.get("cpu").copied().unwrap_or_default().milli_value()
    }

    #[test]
    fn a_pods_request_is_its_largest_need_at_any_time() {
        let container =
            |name: &str, cpu: &str| json!({ "name": name, "resources": { "requests": { "cpu": cpu } } });
        let sidecar = |name: &str, cpu: &str| json!({ "name": name, "restartPolicy": "Always", "resources": { "requests": { "cpu": cpu } } });
        let cases = [
            (json!([container("a", "100m"), container("b", "200m")]), json!([]), 300),
            (json!([container("a", "100m")]), json!([container("i", "1")]), 1000),
            (json!([container("a", "100m")]), json!([sidecar("s", "50m"), container("i", "1")]), 1050),
            (json!([container("a", "100m")]), json!([container("i", "120m"), sidecar("s", "50m")]), 150),
        ];
        for (main, init, want) in cases {
            let pod = pod(json!({ "containers": main, "initContainers": init }));
            assert_eq!(cpu(&requests(&pod)), want, "{pod:?}");
        }
    }

    #[test]
    fn a_limit_without_a_request_is_a_request() {
        let pod = pod(json!({ "containers": [{ "name": "a", "resources": { "limits": { "cpu": "2" } } }] }));
        assert_eq!(cpu(&requests(&pod)), 2000);
    }

    #[test]
    fn the_class_follows_requests_and_limits() {
        let both = json!({ "cpu": "1", "memory": "1Gi" });
        for (resources, class) in [
            (json!({}), "BestEffort"),
            (json!({ "limits": both }), "Guaranteed"),
            (json!({ "limits": both, "requests": both }), "Guaranteed"),
            (json!({ "limits": both, "requests": { "cpu": "500m" } }), "Burstable"),
            (json!({ "requests": both }), "Burstable"),
            (json!({ "limits": { "cpu": "1" } }), "Burstable"),
        ] {
            let pod = pod(json!({ "containers": [{ "name": "a", "resources": resources }] }));
            assert_eq!(qos_class(&pod), class, "{resources}");
        }
    }
}
