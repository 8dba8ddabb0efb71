//! How much of a namespace's quota an object uses, and which quotas cover it.
//!
//! Used by the API server when an object is created, and by the controller that counts anew when objects
//! were deleted. Pure: objects and the time are given.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use sampan_util::json::text;
use serde_json::{Map, Value};

use crate::defaults;
use crate::meta::ObjectMeta;
use crate::quantity::Quantity;
use crate::time;

/// Amounts by the names that quotas have for them: `requests.cpu`, `count/deployments.apps`.
pub type Amounts = BTreeMap<String, Quantity>;

/// Kinds of the core group that quotas may also name without `count/`.
const COUNTED: &[&str] = &[
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];

/// What quotas name without saying whether requests are meant.
const REQUESTED: &[&str] = &["cpu", "ephemeral-storage", "memory"];

/// If a quota limits one of these, every container must specify it.
const MUST_BE_SPECIFIED: &[&str] =
    &["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

/// The kind of the objects that a name in a quota counts, as group and plural: `count/deployments.apps`
/// counts deployments, `requests.cpu` counts pods.
pub fn counted(name: &str) -> (&str, &str) {
    if let Some(kind) = name.strip_prefix("count/") {
        return kind.split_once('.').map_or(("", kind), |(plural, group)| (group, plural));
    }
    match name {
        "services.loadbalancers" | "services.nodeports" => ("", "services"),
        "requests.storage" => ("", "persistentvolumeclaims"),
        name if name.contains(".storageclass.storage.k8s.io/") => ("", "persistentvolumeclaims"),
        name if COUNTED.contains(&name) => ("", name),
        _ => ("", "pods"),
    }
}

/// What an object uses.
pub fn usage(group: &str, plural: &str, object: &Value, now: Timestamp) -> Amounts {
    let one = Quantity::from_units(1);
    let kind = if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") };
    let mut used = Amounts::from([(format!("count/{kind}"), one)]);
    match (group, plural) {
        ("", "pods") if holds_resources(object, now) => {
            used.insert("pods".to_owned(), one);
            let spec = object.get("spec").unwrap_or(&Value::Null);
            add_compute(&mut used, &of_pod(spec, "requests"), &of_pod(spec, "limits"));
        }
        // One that has ended uses nothing but its place among the objects.
        ("", "pods") => {}
        ("", "services") => {
            used.insert("services".to_owned(), one);
            add_service(&mut used, object);
        }
        ("", "persistentvolumeclaims") => add_claim(&mut used, object),
        ("", plural) if COUNTED.contains(&plural) => {
            used.insert(plural.to_owned(), one);
        }
        _ => {}
    }
    used
}

/// Whether a pod has not ended, and is not past the time that it was given to end.
fn holds_resources(pod: &Value, now: Timestamp) -> bool {
    let ended = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
    let meta = ObjectMeta::of(pod);
    let overdue = meta.deletion_timestamp().and_then(time::parse).is_some_and(|at| {
        let grace = SignedDuration::from_secs(meta.deletion_grace_period_seconds().unwrap_or_default());
        at.saturating_add(grace).is_ok_and(|end| end < now)
    });
    !ended && !overdue
}

fn add_compute(used: &mut Amounts, requests: &Amounts, limits: &Amounts) {
    for (name, amount) in requests {
        used.insert(format!("requests.{name}"), *amount);
        if REQUESTED.contains(&name.as_str()) || name.starts_with("hugepages-") {
            used.insert(name.clone(), *amount);
        }
    }
    for (name, amount) in limits.iter().filter(|(name, _)| REQUESTED.contains(&name.as_str())) {
        used.insert(format!("limits.{name}"), *amount);
    }
}

/// A claim counts for all claims, and for those of its storage class.
fn add_claim(used: &mut Amounts, claim: &Value) {
    let one = Quantity::from_units(1);
    let asked = amounts_in(claim.pointer("/spec/resources/requests"));
    // One that shrinks still has what it had.
    let has = amounts_in(claim.pointer("/status/allocatedResources"));
    let storage = asked.get("storage").max(has.get("storage")).copied().unwrap_or_default();
    let annotated = ObjectMeta::of(claim).annotation("volume.beta.kubernetes.io/storage-class");
    let class = annotated.unwrap_or_else(|| text(claim, "/spec/storageClassName"));
    used.insert("persistentvolumeclaims".to_owned(), one);
    used.insert("requests.storage".to_owned(), storage);
    if !class.is_empty() {
        used.insert(format!("{class}.storageclass.storage.k8s.io/persistentvolumeclaims"), one);
        used.insert(format!("{class}.storageclass.storage.k8s.io/requests.storage"), storage);
    }
}

fn add_service(used: &mut Amounts, service: &Value) {
    let ports =
        service.pointer("/spec/ports").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let with_node_port = ports.iter().filter(|port| number(port, "nodePort") != 0).count();
    let (balancers, node_ports) = match text(service, "/spec/type") {
        "LoadBalancer" => (1, with_node_port),
        // Those without a number will get one.
        "NodePort" => (0, ports.len()),
        _ => (0, 0),
    };
    used.insert("services.loadbalancers".to_owned(), Quantity::from_units(balancers));
    let node_ports = i64::try_from(node_ports).unwrap_or(i64::MAX);
    used.insert("services.nodeports".to_owned(), Quantity::from_units(node_ports));
}

/// What a pod has of each resource in its `requests` or `limits`: what is said of the pod as a whole, else
/// what its containers have at most at one time; and its overhead.
pub fn of_pod(spec: &Value, list: &str) -> Amounts {
    let mut amounts = of_containers(spec, list);
    for (name, amount) in amounts_in(spec.pointer(&format!("/resources/{list}"))) {
        amounts.insert(name, amount);
    }
    for (name, amount) in amounts_in(spec.get("overhead")) {
        // Where nothing is limited, the overhead is not either.
        if list == "requests" || amounts.contains_key(&name) {
            *amounts.entry(name).or_default() += amount;
        }
    }
    amounts
}

/// What a pod's containers have at most at one time: all containers and sidecars together, or an init
/// container with the sidecars started before it.
pub fn of_containers(spec: &Value, list: &str) -> Amounts {
    spec.as_object().map(|spec| defaults::aggregate(spec, list)).unwrap_or_default()
}

fn containers<'a>(spec: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
    spec.get(list).and_then(Value::as_array).into_iter().flatten()
}

/// The quantities of a list of resources; what is none is left out.
pub fn amounts_in(list: Option<&Value>) -> Amounts {
    let members = list.and_then(Value::as_object).into_iter().flat_map(Map::iter);
    members.filter_map(|(name, amount)| Some((name.clone(), Quantity::from_json(amount).ok()?))).collect()
}

/// Whether a quota is about an object, by the quota's scopes. Only pods have scopes.
pub fn covers(quota: &Value, group: &str, plural: &str, object: &Value) -> bool {
    let scopes = quota.pointer("/spec/scopes").and_then(Value::as_array).into_iter().flatten();
    let selectors = quota.pointer("/spec/scopeSelector/matchExpressions").and_then(Value::as_array);
    let is_pod = (group, plural) == ("", "pods");
    scopes.filter_map(Value::as_str).all(|scope| is_pod && in_scope(object, scope, &Value::Null))
        && selectors
            .into_iter()
            .flatten()
            .all(|selector| is_pod && in_scope(object, text(selector, "/scopeName"), selector))
}

fn in_scope(pod: &Value, scope: &str, selector: &Value) -> bool {
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let ends = spec.get("activeDeadlineSeconds").is_some_and(|seconds| !seconds.is_null());
    let best_effort = text(pod, "/status/qosClass") == "BestEffort";
    match scope {
        "Terminating" => ends,
        "NotTerminating" => !ends,
        "BestEffort" => best_effort,
        "NotBestEffort" => !best_effort,
        "PriorityClass" => has_class(text(spec, "/priorityClassName"), selector),
        "CrossNamespacePodAffinity" => reaches_out(spec),
        _ => false,
    }
}

fn has_class(class: &str, selector: &Value) -> bool {
    let values = selector.get("values").and_then(Value::as_array);
    let named = values.into_iter().flatten().any(|value| value.as_str() == Some(class));
    match text(selector, "/operator") {
        "In" => named,
        "NotIn" => !named,
        "DoesNotExist" => class.is_empty(),
        _ => !class.is_empty(),
    }
}

/// Whether a pod's affinity looks at pods of other namespaces.
fn reaches_out(spec: &Value) -> bool {
    let terms = ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|kind| {
        let affinity = spec.pointer(&format!("/affinity/{kind}"));
        let list = |name: &str| affinity.and_then(|affinity| affinity.get(name)).and_then(Value::as_array);
        let required = list("requiredDuringSchedulingIgnoredDuringExecution").into_iter().flatten();
        let preferred = list("preferredDuringSchedulingIgnoredDuringExecution").into_iter().flatten();
        required.chain(preferred.filter_map(|weighted| weighted.get("podAffinityTerm")))
    });
    terms.into_iter().any(|term| {
        let some = |name: &str| term.get(name).is_some_and(|value| !value.is_null());
        some("namespaceSelector")
            || term.get("namespaces").and_then(Value::as_array).is_some_and(|n| !n.is_empty())
    })
}

/// The resources that a pod's containers do not specify although a quota limits them: container names by
/// resource.
pub fn missing_requests<'a>(
    limited: impl Iterator<Item = &'a str>,
    pod: &Value,
) -> BTreeMap<&'a str, BTreeSet<String>> {
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    // Resources of the pod as a whole stand for those of its containers.
    if ["requests", "limits"]
        .iter()
        .any(|list| !amounts_in(spec.pointer(&format!("/resources/{list}"))).is_empty())
    {
        return BTreeMap::new();
    }
    let all = || containers(spec, "containers").chain(containers(spec, "initContainers"));
    let mut missing: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for name in limited.filter(|name| MUST_BE_SPECIFIED.contains(name)) {
        let (list, resource) = name.split_once('.').unwrap_or(("requests", name));
        for container in all() {
            let said =
                container.pointer(&format!("/resources/{list}/{resource}")).is_some_and(|v| !v.is_null());
            if !said {
                missing.entry(name).or_default().insert(text(container, "/name").to_owned());
            }
        }
    }
    missing
}

fn number(value: &Value, name: &str) -> i64 {
    value.get(name).and_then(Value::as_i64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn used(plural: &str, object: &Value) -> Vec<String> {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        usage("", plural, object, now).iter().map(|(name, amount)| format!("{name}={amount}")).collect()
    }

    #[test]
    fn pods_use_what_they_request_until_they_end() {
        let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}, "limits": {"memory": "1Gi", "x.io/gpu": "1"}}});
        let mut pod = json!({"spec": {
            "containers": [container("100m"), container("200m")],
            "initContainers": [container("1")],
        }});
        let expected = ["count/pods=1", "cpu=1", "limits.memory=2Gi", "pods=1", "requests.cpu=1"];
        assert_eq!(used("pods", &pod), expected);
        pod["status"] = json!({"phase": "Succeeded"});
        assert_eq!(used("pods", &pod), ["count/pods=1"]);
    }

    #[test]
    fn services_use_ports_of_nodes() {
        let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}, {"port": 2, "nodePort": 30000}]}});
        for (kind, balancers, ports) in [("ClusterIP", 0, 0), ("NodePort", 0, 2), ("LoadBalancer", 1, 1)] {
            let expected = [
                "count/services=1".to_owned(),
                "services=1".to_owned(),
                format!("services.loadbalancers={balancers}"),
                format!("services.nodeports={ports}"),
            ];
            assert_eq!(used("services", &service(kind)), expected, "{kind}");
        }
    }

    #[test]
    fn claims_use_storage_of_their_class() {
        let claim =
            json!({"spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "2Gi"}}}});
        let expected = [
            "count/persistentvolumeclaims=1",
            "fast.storageclass.storage.k8s.io/persistentvolumeclaims=1",
            "fast.storageclass.storage.k8s.io/requests.storage=2Gi",
            "persistentvolumeclaims=1",
            "requests.storage=2Gi",
        ];
        assert_eq!(used("persistentvolumeclaims", &claim), expected);
    }

    #[test]
    fn names_in_quotas_lead_to_the_kinds_that_they_count() {
        for (name, expected) in [
            ("count/deployments.apps", ("apps", "deployments")),
            ("count/pods", ("", "pods")),
            ("secrets", ("", "secrets")),
            ("services.nodeports", ("", "services")),
            ("limits.cpu", ("", "pods")),
            ("requests.storage", ("", "persistentvolumeclaims")),
        ] {
            assert_eq!(counted(name), expected, "{name}");
        }
    }

    #[test]
    fn scopes_choose_pods() {
        let pod = json!({"spec": {"activeDeadlineSeconds": 5, "priorityClassName": "high"}, "status": {"qosClass": "Burstable"}});
        let scopes = |scopes: Value| json!({"spec": {"scopes": scopes}});
        let classes = |operator: &str, values: Value| {
            json!({"spec": {"scopeSelector": {"matchExpressions": [
                {"scopeName": "PriorityClass", "operator": operator, "values": values}]}}})
        };
        for (quota, expected) in [
            (json!({"spec": {}}), true),
            (scopes(json!(["Terminating", "NotBestEffort"])), true),
            (scopes(json!(["Terminating", "BestEffort"])), false),
            (scopes(json!(["NotTerminating"])), false),
            (classes("In", json!(["high"])), true),
            (classes("NotIn", json!(["high"])), false),
            (classes("Exists", json!([])), true),
        ] {
            assert_eq!(covers(&quota, "", "pods", &pod), expected, "{quota}");
        }
        assert!(!covers(&scopes(json!(["Terminating"])), "", "services", &json!({})));
    }

    #[test]
    fn containers_must_say_what_a_quota_limits() {
        let pod = json!({"spec": {"containers": [
            {"name": "a", "resources": {"requests": {"cpu": "1"}}},
            {"name": "b", "resources": {"limits": {"memory": "1"}}},
        ]}});
        let missing = missing_requests(
            ["requests.cpu", "limits.memory", "pods", "requests.x.io/gpu"].into_iter(),
            &pod,
        );
        let names = |name: &str| missing[name].iter().map(String::as_str).collect::<Vec<_>>();
        assert_eq!(missing.len(), 2);
        assert_eq!((names("requests.cpu"), names("limits.memory")), (vec!["b"], vec!["a"]));
    }
}
