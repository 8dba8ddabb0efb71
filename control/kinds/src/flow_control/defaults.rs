//! The flow schemas and priority levels that every cluster has, as in Kubernetes.

use serde_json::{Value, json};

const UNAUTHENTICATED: &str = "system:unauthenticated";
const AUTHENTICATED: &str = "system:authenticated";

/// The default priority levels.
pub fn levels() -> Vec<Value> {
    let queued = |(name, shares, lendable, queues, hand): (&str, i64, i64, i64, i64)| {
        let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": 50});
        level(
            name,
            &json!({"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "lendablePercent": lendable,
            "limitResponse": {"type": "Queue", "queuing": queuing}}}),
        )
    };
    let limited = [
        ("system", 30, 33, 64, 6),
        ("node-high", 40, 25, 64, 6),
        ("leader-election", 10, 0, 16, 4),
        ("workload-high", 40, 50, 128, 6),
        ("workload-low", 100, 90, 128, 6),
        ("global-default", 20, 50, 128, 6),
    ];
    let mut all = fixed_levels();
    all.extend(limited.map(queued));
    all
}

/// The default priority levels whose specs cannot be changed (of `exempt`, only the shares can).
pub(super) fn fixed_levels() -> Vec<Value> {
    vec![
        level(
            "exempt",
            &json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}}),
        ),
        level(
            "catch-all",
            &json!({"type": "Limited", "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0,
                "limitResponse": {"type": "Reject"}}}),
        ),
    ]
}

fn level(name: &str, spec: &Value) -> Value {
    object("PriorityLevelConfiguration", name, spec)
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind, "spec": spec,
        "metadata": {"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}}})
}

/// The default flow schemas.
pub fn schemas() -> Vec<Value> {
    let system = account("*");
    let manager = user("system:kube-controller-manager");
    let scheduler = user("system:kube-scheduler");
    let leases = |verbs: Value, namespace: &str| json!({"verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": [namespace]});
    let endpoints = |verbs: Value, group: &str, resource: &str| json!({"verbs": verbs, "apiGroups": [group], "resources": [resource], "namespaces": ["*"]});
    let elect = || json!(["get", "create", "update"]);
    let probes = json!({"subjects": [group(UNAUTHENTICATED), group(AUTHENTICATED)],
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}]});
    let nodes = json!({"subjects": [group("system:nodes")], "resourceRules": [
        {"verbs": ["*"], "apiGroups": [""], "resources": ["nodes", "nodes/status"], "clusterScope": true, "namespaces": ["*"]},
        leases(json!(["*"]), "*"),
    ]});
    let controllers = json!({
    "subjects": [manager.clone(), account("endpoint-controller"), account("endpointslicemirroring-controller")],
    "resourceRules": [
        endpoints(json!(["get", "create", "update"]), "", "endpoints"),
        endpoints(json!(["get", "create", "update"]), "discovery.k8s.io", "endpointslices"),
    ]});
    let mut all = fixed_schemas();
    all.extend([
        schema("probes", "exempt", 2, "", &probes),
        schema("system-leader-election", "leader-election", 100, "ByUser",
            &json!({"subjects": [manager.clone(), scheduler.clone(), system.clone()], "resourceRules": [leases(elect(), "*")]})),
        schema("endpoint-controller", "workload-high", 150, "ByUser", &controllers),
        schema("workload-leader-election", "leader-election", 200, "ByUser",
            &json!({"subjects": [system.clone()], "resourceRules": [leases(elect(), "*")]})),
        schema("system-node-high", "node-high", 400, "ByUser", &nodes),
        schema("system-nodes", "system", 500, "ByUser", &anything(&[group("system:nodes")])),
        schema("kube-controller-manager", "workload-high", 800, "ByNamespace", &anything(&[manager])),
        schema("kube-scheduler", "workload-high", 800, "ByNamespace", &anything(&[scheduler])),
        schema("kube-system-service-accounts", "workload-high", 900, "ByNamespace", &anything(&[system])),
        schema("service-accounts", "workload-low", 9000, "ByUser", &anything(&[group("system:serviceaccounts")])),
        schema("global-default", "global-default", 9900, "ByUser",
            &anything(&[group(UNAUTHENTICATED), group(AUTHENTICATED)])),
    ]);
    all
}

/// The default flow schemas whose specs cannot be changed.
pub(super) fn fixed_schemas() -> Vec<Value> {
    vec![
        schema("exempt", "exempt", 1, "", &anything(&[group("system:masters")])),
        schema(
            "catch-all",
            "catch-all",
            10_000,
            "ByUser",
            &anything(&[group(UNAUTHENTICATED), group(AUTHENTICATED)]),
        ),
    ]
}

fn schema(name: &str, level: &str, precedence: i64, method: &str, rule: &Value) -> Value {
    let mut spec = json!({"priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule]});
    if let Some(members) = spec.as_object_mut().filter(|_| !method.is_empty()) {
        members.insert("distinguisherMethod".to_owned(), json!({"type": method}));
    }
    object("FlowSchema", name, &spec)
}

/// A rule that matches all requests of these subjects.
fn anything(subjects: &[Value]) -> Value {
    json!({"subjects": subjects,
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true, "namespaces": ["*"]}],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]})
}

fn group(name: &str) -> Value {
    json!({"kind": "Group", "group": {"name": name}})
}

fn user(name: &str) -> Value {
    json!({"kind": "User", "user": {"name": name}})
}

fn account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": name}})
}
