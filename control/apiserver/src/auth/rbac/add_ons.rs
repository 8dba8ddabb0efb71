//! The `system:` roles that charts bind their programs to: a second scheduler, a volume provisioner, a DNS server.

use super::defaults::{ALL, Grant, READ};

const RECORD: &[&str] = &["create", "patch", "update"];
const CHANGE: &[&str] = &["get", "list", "patch", "update", "watch"];
const FOLLOW: &[&str] = &["list", "watch"];
const EVENTS: Grant = (RECORD, "", &["events"]);
const NEW_EVENTS: Grant = (RECORD, "events.k8s.io", &["events"]);
const STORAGE_CLASSES: Grant = (READ, "storage.k8s.io", &["storageclasses"]);
const TOKEN_REVIEWS: Grant = (&["create"], "authentication.k8s.io", &["tokenreviews"]);
const ACCESS_REVIEWS: Grant = (&["create"], "authorization.k8s.io", &["subjectaccessreviews"]);
const CERTIFICATES: &str = "certificates.k8s.io";
const SIGNING_REQUESTS: Grant =
    (&["create", "get", "list", "watch"], CERTIFICATES, &["certificatesigningrequests"]);

/// Names and permissions.
pub(super) const ROLES: &[(&str, &[Grant])] = &[
    (
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &[(&["create"], CERTIFICATES, &["certificatesigningrequests/nodeclient"])],
    ),
    (
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &[(&["create"], CERTIFICATES, &["certificatesigningrequests/selfnodeclient"])],
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        &[(&["approve"], CERTIFICATES, &["signers=kubernetes.io/kube-apiserver-client"])],
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &[(&["approve"], CERTIFICATES, &["signers=kubernetes.io/kube-apiserver-client-kubelet"])],
    ),
    (
        "system:certificates.k8s.io:kubelet-serving-approver",
        &[(&["approve"], CERTIFICATES, &["signers=kubernetes.io/kubelet-serving"])],
    ),
    (
        "system:certificates.k8s.io:legacy-unknown-approver",
        &[(&["approve"], CERTIFICATES, &["signers=kubernetes.io/legacy-unknown"])],
    ),
    (
        "system:heapster",
        &[(READ, "", &["events", "namespaces", "nodes", "pods"]), (READ, "extensions", &["deployments"])],
    ),
    ("system:kube-aggregator", &[(READ, "", &["endpoints", "services"])]),
    ("system:kube-controller-manager", CONTROLLER_MANAGER),
    ("system:kube-dns", &[(FOLLOW, "", &["endpoints", "services"])]),
    ("system:kube-scheduler", SCHEDULER),
    ("system:node", NODE),
    ("system:node-bootstrapper", &[SIGNING_REQUESTS]),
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

/// A scheduler whose lease has another name needs a further rule, as in Kubernetes.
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
    (&["get", "list", "update", "watch"], "coordination.k8s.io", &["leases=kube-scheduler"]),
    (ALL, "coordination.k8s.io", &["leasecandidates"]),
    TOKEN_REVIEWS,
    ACCESS_REVIEWS,
    EVENTS,
    NEW_EVENTS,
];

const CONTROLLER_MANAGER: &[Grant] = &[
    (FOLLOW, "*", &["*"]),
    (&["get"], "", &["configmaps", "namespaces"]),
    (&["create", "get", "update"], "", &["secrets", "serviceaccounts"]),
    (&["delete"], "", &["secrets"]),
    (&["create"], "", &["serviceaccounts/token"]),
    (&["create"], "coordination.k8s.io", &["leases"]),
    (&["get", "update"], "coordination.k8s.io", &["leases=kube-controller-manager"]),
    TOKEN_REVIEWS,
    ACCESS_REVIEWS,
    EVENTS,
    NEW_EVENTS,
];

/// For programs that act as nodes under a service account, such as virtual kubelets.
const NODE: &[Grant] = &[
    (READ, "", &["configmaps", "nodes", "pods", "secrets", "services"]),
    (READ, "node.k8s.io", &["runtimeclasses"]),
    (READ, "storage.k8s.io", &["csidrivers"]),
    (&["get"], "", &["endpoints", "persistentvolumeclaims", "persistentvolumes", "serviceaccounts"]),
    (&["get"], "resource.k8s.io", &["resourceclaims"]),
    (&["get"], "storage.k8s.io", &["volumeattachments"]),
    (&["create"], "", &["nodes", "pods", "pods/eviction", "serviceaccounts/token"]),
    (&["create"], "authorization.k8s.io", &["localsubjectaccessreviews"]),
    (&["patch", "update"], "", &["nodes", "nodes/status", "pods/status"]),
    (&["get", "patch", "update"], "", &["persistentvolumeclaims/status"]),
    (&["delete"], "", &["pods"]),
    (&["deletecollection"], "resource.k8s.io", &["resourceslices"]),
    (&["create", "delete", "get", "patch", "update"], "coordination.k8s.io", &["leases"]),
    (&["create", "delete", "get", "patch", "update"], "storage.k8s.io", &["csinodes"]),
    SIGNING_REQUESTS,
    TOKEN_REVIEWS,
    ACCESS_REVIEWS,
    EVENTS,
];
