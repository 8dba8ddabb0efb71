//! The roles and bindings that every cluster begins with, under Kubernetes' names.

use serde_json::{Value, json};

pub(super) const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];
const ALL: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// Verbs, API group, resources.
pub(super) type Grant = (&'static [&'static str], &'static str, &'static [&'static str]);

/// What old manifests have in the group `extensions`.
const EXTENSIONS: &[&str] = &["daemonsets", "deployments", "ingresses", "networkpolicies", "replicasets"];

/// The permissions of the role `view`.
const VIEW: &[Grant] = &[
    (
        READ,
        "",
        &[
            "bindings",
            "configmaps",
            "endpoints",
            "events",
            "limitranges",
            "namespaces",
            "namespaces/status",
            "persistentvolumeclaims",
            "persistentvolumeclaims/status",
            "pods",
            "pods/log",
            "pods/status",
            "replicationcontrollers",
            "replicationcontrollers/scale",
            "replicationcontrollers/status",
            "resourcequotas",
            "resourcequotas/status",
            "serviceaccounts",
            "services",
            "services/status",
        ],
    ),
    (READ, "discovery.k8s.io", &["endpointslices"]),
    (
        READ,
        "apps",
        &[
            "controllerrevisions",
            "daemonsets",
            "daemonsets/status",
            "deployments",
            "deployments/scale",
            "deployments/status",
            "replicasets",
            "replicasets/scale",
            "replicasets/status",
            "statefulsets",
            "statefulsets/scale",
            "statefulsets/status",
        ],
    ),
    (READ, "autoscaling", &["horizontalpodautoscalers", "horizontalpodautoscalers/status"]),
    (READ, "batch", &["cronjobs", "cronjobs/status", "jobs", "jobs/status"]),
    (READ, "policy", &["poddisruptionbudgets", "poddisruptionbudgets/status"]),
    (READ, "networking.k8s.io", &["ingresses", "ingresses/status", "networkpolicies"]),
    (READ, "extensions", EXTENSIONS),
    (READ, "resource.k8s.io", &["resourceclaims", "resourceclaims/status", "resourceclaimtemplates"]),
    (READ, "metrics.k8s.io", &["pods"]),
];

/// The further permissions of the role `edit`.
const EDIT: &[Grant] = &[
    (READ, "", &["pods/attach", "pods/exec", "pods/portforward", "pods/proxy", "secrets", "services/proxy"]),
    (&["impersonate"], "", &["serviceaccounts"]),
    (
        WRITE,
        "",
        &[
            "configmaps",
            "events",
            "persistentvolumeclaims",
            "pods",
            "pods/attach",
            "pods/exec",
            "pods/portforward",
            "pods/proxy",
            "replicationcontrollers",
            "replicationcontrollers/scale",
            "secrets",
            "serviceaccounts",
            "services",
            "services/proxy",
        ],
    ),
    (&["create"], "", &["pods/eviction", "serviceaccounts/token"]),
    (
        WRITE,
        "apps",
        &[
            "daemonsets",
            "deployments",
            "deployments/rollback",
            "deployments/scale",
            "replicasets",
            "replicasets/scale",
            "statefulsets",
            "statefulsets/scale",
        ],
    ),
    (WRITE, "autoscaling", &["horizontalpodautoscalers"]),
    (WRITE, "batch", &["cronjobs", "jobs"]),
    (WRITE, "policy", &["poddisruptionbudgets"]),
    (WRITE, "networking.k8s.io", &["ingresses", "networkpolicies"]),
    (WRITE, "extensions", EXTENSIONS),
    (WRITE, "resource.k8s.io", &["resourceclaims", "resourceclaimtemplates"]),
    (ALL, "coordination.k8s.io", &["leases"]),
];

/// The further permissions of the role `admin`.
const ADMIN: &[Grant] = &[
    (&["create"], "authorization.k8s.io", &["localsubjectaccessreviews"]),
    (ALL, "rbac.authorization.k8s.io", &["rolebindings", "roles"]),
];

/// A role whose rules do not come from others: name, a label beside the usual one, resources, paths to read.
type PlainRole = (&'static str, Option<&'static str>, &'static [Grant], &'static [&'static str]);

const PLAIN: &[PlainRole] = &[
    ("system:aggregate-to-admin", Some("admin"), ADMIN, &[]),
    ("system:aggregate-to-edit", Some("edit"), EDIT, &[]),
    ("system:aggregate-to-view", Some("view"), VIEW, &[]),
    (
        "system:auth-delegator",
        None,
        &[
            (&["create"], "authentication.k8s.io", &["tokenreviews"]),
            (&["create"], "authorization.k8s.io", &["subjectaccessreviews"]),
        ],
        &[],
    ),
    (
        "system:basic-user",
        None,
        &[
            (&["create"], "authorization.k8s.io", &["selfsubjectaccessreviews", "selfsubjectrulesreviews"]),
            (&["create"], "authentication.k8s.io", &["selfsubjectreviews"]),
        ],
        &[],
    ),
    (
        "system:discovery",
        None,
        &[],
        &[
            "/api",
            "/api/*",
            "/apis",
            "/apis/*",
            "/healthz",
            "/livez",
            "/openapi",
            "/openapi/*",
            "/readyz",
            "/version",
            "/version/",
        ],
    ),
    (
        "system:kubelet-api-admin",
        None,
        &[
            (READ, "", &["nodes"]),
            (&["proxy"], "", &["nodes"]),
            (&["*"], "", &["nodes/log", "nodes/metrics", "nodes/proxy", "nodes/stats"]),
        ],
        &[],
    ),
    (
        "system:monitoring",
        None,
        &[],
        &[
            "/healthz",
            "/healthz/*",
            "/livez",
            "/livez/*",
            "/metrics",
            "/metrics/slis",
            "/readyz",
            "/readyz/*",
        ],
    ),
    ("system:public-info-viewer", None, &[], &["/healthz", "/livez", "/readyz", "/version", "/version/"]),
    (
        "system:service-account-issuer-discovery",
        None,
        &[],
        &["/.well-known/openid-configuration", "/openid/v1/jwks"],
    ),
];

/// Roles that are made of others: name, the label of their parts, and the role that they are a part of
/// themselves.
const AGGREGATED: &[(&str, &str, Option<&str>)] =
    &[("admin", "admin", None), ("edit", "edit", Some("admin")), ("view", "view", Some("edit"))];

/// Role, and the groups to which it is bound under the same name.
const BINDINGS: &[(&str, &[&str])] = &[
    ("cluster-admin", &["system:masters"]),
    ("system:basic-user", &["system:authenticated"]),
    ("system:discovery", &["system:authenticated"]),
    ("system:monitoring", &["system:monitoring"]),
    ("system:public-info-viewer", &["system:authenticated", "system:unauthenticated"]),
    ("system:service-account-issuer-discovery", &["system:serviceaccounts"]),
];

fn metadata(name: &str, aggregate_to: Option<&str>) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
    });
    if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
        let label = |role| format!("rbac.authorization.k8s.io/aggregate-to-{role}");
        labels.extend(aggregate_to.map(|role| (label(role), json!("true"))));
    }
    metadata
}

fn role(metadata: &Value, rules: &Value) -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": metadata, "rules": rules})
}

/// The cluster roles.
pub(crate) fn cluster_roles() -> Vec<Value> {
    let everything = json!([
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]},
        {"nonResourceURLs": ["*"], "verbs": ["*"]},
    ]);
    let mut roles = vec![role(&metadata("cluster-admin", None), &everything)];
    let add_ons =
        super::add_ons::ROLES.iter().map(|(name, grants)| -> PlainRole { (name, None, grants, &[]) });
    for (name, aggregate_to, grants, paths) in PLAIN.iter().copied().chain(add_ons) {
        let mut rules: Vec<Value> = grants
            .iter()
            .map(|(verbs, group, resources)| json!({"verbs": verbs, "apiGroups": [group], "resources": resources}))
            .collect();
        if !paths.is_empty() {
            rules.push(json!({"verbs": ["get"], "nonResourceURLs": paths}));
        }
        roles.push(role(&metadata(name, aggregate_to), &rules.into()));
    }
    for (name, from, aggregate_to) in AGGREGATED {
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{from}");
        let mut role = role(&metadata(name, *aggregate_to), &Value::Null);
        let selectors = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
        role.as_object_mut().map(|role| role.insert("aggregationRule".into(), selectors));
        roles.push(role);
    }
    roles
}

/// The bindings of cluster roles.
pub(crate) fn cluster_role_bindings() -> Vec<Value> {
    let subject =
        |group: &&str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": group});
    let binding = |(name, groups): &(&str, &[&str])| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": metadata(name, None),
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
            "subjects": groups.iter().map(subject).collect::<Vec<_>>(),
        })
    };
    BINDINGS.iter().map(binding).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_binding_is_of_a_role_that_is_there() {
        let roles = cluster_roles();
        let names: BTreeSet<_> = roles.iter().filter_map(|role| role["metadata"]["name"].as_str()).collect();
        assert_eq!(names.len(), roles.len());
        for binding in cluster_role_bindings() {
            assert!(names.contains(binding["roleRef"]["name"].as_str().unwrap()), "{binding}");
        }
    }
}
