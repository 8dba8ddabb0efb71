//! The `system:` roles that charts bind their programs to: a second scheduler, a volume provisioner, a DNS server.

use super::defaults::{Grant, READ};

const RECORD: &[&str] = &["create", "patch", "update"];
const CHANGE: &[&str] = &["get", "list", "patch", "update", "watch"];
const FOLLOW: &[&str] = &["list", "watch"];
const EVENTS: Grant = (RECORD, "", &["events"]);
const NEW_EVENTS: Grant = (RECORD, "events.k8s.io", &["events"]);
const STORAGE_CLASSES: Grant = (READ, "storage.k8s.io", &["storageclasses"]);

/// Names and permissions.
pub(super) const ROLES: &[(&str, &[Grant])] = &[
    (
        "system:heapster",
        &[(READ, "", &["events", "namespaces", "nodes", "pods"]), (READ, "extensions", &["deployments"])],
    ),
    ("system:kube-aggregator", &[(READ, "", &["endpoints", "services"])]),
    ("system:kube-dns", &[(FOLLOW, "", &["endpoints", "services"])]),
    ("system:kube-scheduler", SCHEDULER),
    (
        "system:node-bootstrapper",
        &[(&["create", "get", "list", "watch"], "certificates.k8s.io", &["certificatesigningrequests"])],
    ),
    (
        "system:node-problem-detector",
        &[(&["get"], "", &["nodes"]), (&["patch"], "", &["nodes/status"]), EVENTS, NEW_EVENTS],
    ),
    (
        "system:node-proxier",
        &[
            (READ, "", &["nodes"]),
            (FOLLOW, "", &["endpoints", "services"]),
            (FOLLOW, "discovery.k8s.io", &["endpointslices"]),
            (FOLLOW, "networking.k8s.io", &["servicecidrs"]),
            EVENTS,
            NEW_EVENTS,
        ],
    ),
    (
        "system:persistent-volume-provisioner",
        &[
            (&["create", "delete", "get", "list", "watch"], "", &["persistentvolumes"]),
            (&["get", "list", "update", "watch"], "", &["persistentvolumeclaims"]),
            (&["watch"], "", &["events"]),
            STORAGE_CLASSES,
            EVENTS,
            NEW_EVENTS,
        ],
    ),
    (
        "system:volume-scheduler",
        &[(CHANGE, "", &["persistentvolumeclaims", "persistentvolumes"]), STORAGE_CLASSES],
    ),
];

/// A second scheduler needs a further rule to renew its lease, as in Kubernetes.
const SCHEDULER: &[Grant] = &[
    (READ, "", &["namespaces", "nodes", "pods", "replicationcontrollers", "services"]),
    (READ, "", &["persistentvolumeclaims", "persistentvolumes"]),
    (READ, "apps", &["replicasets", "statefulsets"]),
    (READ, "policy", &["poddisruptionbudgets"]),
    (READ, "storage.k8s.io", &["csidrivers", "csinodes", "csistoragecapacities", "volumeattachments"]),
    (READ, "resource.k8s.io", &["deviceclasses", "resourceslices"]),
    (CHANGE, "resource.k8s.io", &["resourceclaims", "resourceclaims/status"]),
    (&["create"], "", &["bindings", "pods/binding"]),
    (&["delete"], "", &["pods"]),
    (&["patch", "update"], "", &["pods/status"]),
    (&["update"], "", &["pods/finalizers"]),
    (&["create"], "coordination.k8s.io", &["leases"]),
    (&["create"], "authentication.k8s.io", &["tokenreviews"]),
    (&["create"], "authorization.k8s.io", &["subjectaccessreviews"]),
    EVENTS,
    NEW_EVENTS,
];
