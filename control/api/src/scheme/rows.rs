//! The rows of the scheme: every resource that is served, as Kubernetes serves it.
//!
//! A row states only what differs from its group's template; a new resource is a new row here.

mod control;
mod parts;
mod removed;

use std::sync::Arc;

use super::{GroupVersion, Resource, Subresource, Verb};

/// A built-in resource, as the program's text has it; the fields are those of [`Resource`].
struct Row {
    group: &'static str,
    version: &'static str,
    kind: &'static str,
    plural: &'static str,
    singular: &'static str,
    namespaced: bool,
    short_names: &'static [&'static str],
    categories: &'static [&'static str],
    verbs: &'static [Verb],
    subresources: &'static [SubRow],
    schema: &'static str,
    storage: Option<(&'static str, &'static str)>,
}

/// A subresource of a row.
struct SubRow {
    name: &'static str,
    kind: &'static str,
    group_version: Option<(&'static str, &'static str)>,
    verbs: &'static [Verb],
}

impl Row {
    fn resource(&self) -> Resource {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        Resource {
            group: self.group.to_owned(),
            version: self.version.to_owned(),
            kind: self.kind.to_owned(),
            plural: self.plural.to_owned(),
            singular: self.singular.to_owned(),
            namespaced: self.namespaced,
            short_names: owned(self.short_names),
            categories: owned(self.categories),
            verbs: self.verbs.to_vec(),
            subresources: self.subresources.iter().map(SubRow::subresource).collect(),
            schema: self.schema.to_owned(),
            storage: self.storage.map(|(group, plural)| format!("{group}/{plural}")),
            custom: None,
        }
    }
}

impl SubRow {
    fn subresource(&self) -> Subresource {
        let owned = |(group, version): (&str, &str)| GroupVersion {
            group: group.to_owned(),
            version: version.to_owned(),
        };
        Subresource {
            name: self.name.to_owned(),
            kind: self.kind.to_owned(),
            group_version: self.group_version.map(owned),
            verbs: self.verbs.to_vec(),
        }
    }
}

/// The verbs of an ordinary stored resource.
const ALL: &[Verb] = &Verb::ALL;

/// The verbs of a resource whose collection cannot be deleted at once.
const NO_COLLECTION: &[Verb] =
    &[Verb::Create, Verb::Delete, Verb::Get, Verb::List, Verb::Patch, Verb::Update, Verb::Watch];

/// The verbs of a review.
const CREATE: &[Verb] = &[Verb::Create];

const STATUS_VERBS: &[Verb] = &[Verb::Get, Verb::Patch, Verb::Update];

/// The verbs of what is passed on by HTTP: one for each method.
const PROXY_VERBS: &[Verb] = &[Verb::Create, Verb::Delete, Verb::Get, Verb::Patch, Verb::Update];

/// Kubernetes' order of groups in discovery, which is also the order of preference.
const GROUP_ORDER: &[&str] = &[
    "",
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "resource.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "extensions",
];

/// Where a group stands in discovery; groups not known here come last.
pub(super) fn group_rank(group: &str) -> usize {
    GROUP_ORDER.iter().position(|g| *g == group).unwrap_or(GROUP_ORDER.len())
}

/// A namespaced, stored resource of the core group.
const CORE: Row = Row {
    group: "",
    version: "v1",
    kind: "",
    plural: "",
    singular: "",
    namespaced: true,
    short_names: &[],
    categories: &[],
    verbs: ALL,
    subresources: &[],
    schema: "",
    storage: None,
};

/// A cluster-wide review, answered at once and never stored.
const AUTHENTICATION: Row = Row { group: "authentication.k8s.io", namespaced: false, verbs: CREATE, ..CORE };

/// A cluster-wide review, answered at once and never stored.
const AUTHORIZATION: Row = Row { group: "authorization.k8s.io", ..AUTHENTICATION };

/// A namespaced, stored resource of `apps/v1`.
const APPS: Row = Row { group: "apps", ..CORE };

/// Definitions of custom resources.
const DEFINITION: Row = Row {
    group: "apiextensions.k8s.io",
    kind: "CustomResourceDefinition",
    plural: "customresourcedefinitions",
    singular: "customresourcedefinition",
    namespaced: false,
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    subresources: &[subresource("status", "CustomResourceDefinition", STATUS_VERBS)],
    schema: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
    storage: Some(("apiextensions.k8s.io", "customresourcedefinitions")),
    ..CORE
};

/// A namespaced, stored resource of `batch/v1`.
const BATCH: Row = Row { group: "batch", ..CORE };
/// A cluster-wide, stored resource of `storage.k8s.io/v1`.
const STORAGE: Row = Row { group: "storage.k8s.io", namespaced: false, ..CORE };

const fn subresource(name: &'static str, kind: &'static str, verbs: &'static [Verb]) -> SubRow {
    SubRow { name, kind, group_version: None, verbs }
}

/// How many replicas there are, as every kind that has them reports it.
const SCALE: SubRow =
    SubRow { name: "scale", kind: "Scale", group_version: Some(("autoscaling", "v1")), verbs: STATUS_VERBS };

/// A stored resource of role-based access control.
const RBAC: Row = Row { group: "rbac.authorization.k8s.io", ..CORE };

const CLUSTER_ROLE: Row = Row {
    kind: "ClusterRole",
    plural: "clusterroles",
    singular: "clusterrole",
    namespaced: false,
    schema: "io.k8s.api.rbac.v1.ClusterRole",
    storage: Some(("rbac.authorization.k8s.io", "clusterroles")),
    ..RBAC
};

const CLUSTER_ROLE_BINDING: Row = Row {
    kind: "ClusterRoleBinding",
    plural: "clusterrolebindings",
    singular: "clusterrolebinding",
    namespaced: false,
    schema: "io.k8s.api.rbac.v1.ClusterRoleBinding",
    storage: Some(("rbac.authorization.k8s.io", "clusterrolebindings")),
    ..RBAC
};

const ROLE: Row = Row {
    kind: "Role",
    plural: "roles",
    singular: "role",
    schema: "io.k8s.api.rbac.v1.Role",
    storage: Some(("rbac.authorization.k8s.io", "roles")),
    ..RBAC
};

const ROLE_BINDING: Row = Row {
    kind: "RoleBinding",
    plural: "rolebindings",
    singular: "rolebinding",
    schema: "io.k8s.api.rbac.v1.RoleBinding",
    storage: Some(("rbac.authorization.k8s.io", "rolebindings")),
    ..RBAC
};

/// Deployments in versions that Kubernetes has removed, for files that still have them. They differ from the
/// stored version in defaults alone, and are found under no short name or category, so that no client
/// gets one twice.
const OLD_DEPLOYMENT: Row = Row {
    kind: "Deployment",
    plural: "deployments",
    singular: "deployment",
    subresources: &[SCALE],
    schema: "io.k8s.api.apps.v1.Deployment",
    storage: Some(("apps", "deployments")),
    ..APPS
};

/// Replica sets in such versions.
const OLD_REPLICA_SET: Row = Row {
    kind: "ReplicaSet",
    plural: "replicasets",
    singular: "replicaset",
    subresources: &[SCALE],
    schema: "io.k8s.api.apps.v1.ReplicaSet",
    storage: Some(("apps", "replicasets")),
    ..APPS
};

/// Daemon sets in such versions.
const OLD_DAEMON_SET: Row = Row {
    kind: "DaemonSet",
    plural: "daemonsets",
    singular: "daemonset",
    schema: "io.k8s.api.apps.v1.DaemonSet",
    storage: Some(("apps", "daemonsets")),
    ..APPS
};

/// Stateful sets in such versions.
const OLD_STATEFUL_SET: Row = Row {
    kind: "StatefulSet",
    plural: "statefulsets",
    singular: "statefulset",
    subresources: &[SCALE],
    schema: "io.k8s.api.apps.v1.StatefulSet",
    storage: Some(("apps", "statefulsets")),
    ..APPS
};

/// Cron jobs, in every version.
const CRON_JOB: Row = Row {
    kind: "CronJob",
    plural: "cronjobs",
    singular: "cronjob",
    schema: "io.k8s.api.batch.v1.CronJob",
    storage: Some(("batch", "cronjobs")),
    ..BATCH
};

/// Autoscalers, in each version that is accepted.
const AUTOSCALER: Row = Row {
    group: "autoscaling",
    version: "v2",
    kind: "HorizontalPodAutoscaler",
    plural: "horizontalpodautoscalers",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    subresources: &[subresource("status", "HorizontalPodAutoscaler", STATUS_VERBS)],
    schema: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    storage: Some(("autoscaling", "horizontalpodautoscalers")),
    ..CORE
};

/// What something uses: measured when it is asked for, and never stored.
const USAGE: Row = Row { group: "metrics.k8s.io", verbs: &[Verb::Get, Verb::List], ..CORE };

const NODE_USAGE: Row = Row {
    kind: "NodeMetrics",
    plural: "nodes",
    singular: "nodemetrics",
    namespaced: false,
    schema: "io.k8s.metrics.pkg.apis.metrics.v1.NodeMetrics",
    ..USAGE
};

const POD_USAGE: Row = Row {
    kind: "PodMetrics",
    plural: "pods",
    singular: "podmetrics",
    schema: "io.k8s.metrics.pkg.apis.metrics.v1.PodMetrics",
    ..USAGE
};

/// Disruption budgets, in each version that is accepted.
const DISRUPTION_BUDGET: Row = Row {
    group: "policy",
    kind: "PodDisruptionBudget",
    plural: "poddisruptionbudgets",
    singular: "poddisruptionbudget",
    short_names: &["pdb"],
    subresources: &[subresource("status", "PodDisruptionBudget", STATUS_VERBS)],
    schema: "io.k8s.api.policy.v1.PodDisruptionBudget",
    storage: Some(("policy", "poddisruptionbudgets")),
    ..CORE
};

/// Ingresses, in each version that is accepted. The old ones have a shape of their own.
const INGRESS: Row = Row {
    group: "networking.k8s.io",
    kind: "Ingress",
    plural: "ingresses",
    singular: "ingress",
    short_names: &["ing"],
    subresources: &[subresource("status", "Ingress", STATUS_VERBS)],
    schema: "io.k8s.api.networking.v1.Ingress",
    storage: Some(("networking.k8s.io", "ingresses")),
    ..CORE
};

/// Ingresses of versions that Kubernetes has removed.
const OLD_INGRESS: Row =
    Row { version: "v1beta1", short_names: &[], schema: "io.k8s.api.networking.v1beta1.Ingress", ..INGRESS };

/// Classes of ingresses.
const INGRESS_CLASS: Row = Row {
    group: "networking.k8s.io",
    kind: "IngressClass",
    plural: "ingressclasses",
    singular: "ingressclass",
    namespaced: false,
    schema: "io.k8s.api.networking.v1.IngressClass",
    storage: Some(("networking.k8s.io", "ingressclasses")),
    ..CORE
};

/// Network policies.
const NETWORK_POLICY: Row = Row {
    group: "networking.k8s.io",
    kind: "NetworkPolicy",
    plural: "networkpolicies",
    singular: "networkpolicy",
    short_names: &["netpol"],
    schema: "io.k8s.api.networking.v1.NetworkPolicy",
    storage: Some(("networking.k8s.io", "networkpolicies")),
    ..CORE
};

/// Pods as every node may see them, whose policies speak of pods of other nodes: where they are, their labels,
/// and their ports' names.
const POD_ADDRESS: Row = Row {
    group: "sampan.dev",
    kind: "PodAddress",
    plural: "podaddresses",
    singular: "podaddress",
    verbs: &[Verb::Get, Verb::List, Verb::Watch],
    schema: "dev.sampan.v1.PodAddress",
    storage: Some(("core", "pods")),
    ..CORE
};

/// Every built-in resource.
pub(super) fn resources() -> Vec<Arc<Resource>> {
    let current = ROWS.iter().chain(control::ROWS).chain(parts::ROWS);
    let removed = removed::rows(current.clone()).map(|row| row.resource());
    current.map(Row::resource).chain(removed).map(Arc::new).collect()
}

static ROWS: &[Row] = &[
    Row {
        kind: "Binding",
        plural: "bindings",
        singular: "binding",
        verbs: CREATE,
        schema: "io.k8s.api.core.v1.Binding",
        ..CORE
    },
    Row {
        kind: "ComponentStatus",
        plural: "componentstatuses",
        singular: "componentstatus",
        namespaced: false,
        short_names: &["cs"],
        verbs: &[Verb::Get, Verb::List],
        schema: "io.k8s.api.core.v1.ComponentStatus",
        ..CORE
    },
    Row {
        kind: "ConfigMap",
        plural: "configmaps",
        singular: "configmap",
        short_names: &["cm"],
        schema: "io.k8s.api.core.v1.ConfigMap",
        storage: Some(("core", "configmaps")),
        ..CORE
    },
    Row {
        kind: "Endpoints",
        plural: "endpoints",
        singular: "endpoints",
        short_names: &["ep"],
        schema: "io.k8s.api.core.v1.Endpoints",
        storage: Some(("core", "endpoints")),
        ..CORE
    },
    Row {
        kind: "Event",
        plural: "events",
        singular: "event",
        short_names: &["ev"],
        schema: "io.k8s.api.core.v1.Event",
        storage: Some(("core", "events")),
        ..CORE
    },
    Row {
        kind: "LimitRange",
        plural: "limitranges",
        singular: "limitrange",
        short_names: &["limits"],
        schema: "io.k8s.api.core.v1.LimitRange",
        storage: Some(("core", "limitranges")),
        ..CORE
    },
    Row {
        kind: "Namespace",
        plural: "namespaces",
        singular: "namespace",
        namespaced: false,
        short_names: &["ns"],
        verbs: NO_COLLECTION,
        subresources: &[
            subresource("finalize", "Namespace", &[Verb::Update]),
            subresource("status", "Namespace", STATUS_VERBS),
        ],
        schema: "io.k8s.api.core.v1.Namespace",
        storage: Some(("core", "namespaces")),
        ..CORE
    },
    Row {
        kind: "Node",
        plural: "nodes",
        singular: "node",
        namespaced: false,
        short_names: &["no"],
        subresources: &[
            subresource("proxy", "NodeProxyOptions", PROXY_VERBS),
            subresource("status", "Node", STATUS_VERBS),
        ],
        schema: "io.k8s.api.core.v1.Node",
        storage: Some(("core", "nodes")),
        ..CORE
    },
    Row {
        kind: "PersistentVolume",
        plural: "persistentvolumes",
        singular: "persistentvolume",
        namespaced: false,
        short_names: &["pv"],
        subresources: &[subresource("status", "PersistentVolume", STATUS_VERBS)],
        schema: "io.k8s.api.core.v1.PersistentVolume",
        storage: Some(("core", "persistentvolumes")),
        ..CORE
    },
    Row {
        kind: "PersistentVolumeClaim",
        plural: "persistentvolumeclaims",
        singular: "persistentvolumeclaim",
        short_names: &["pvc"],
        subresources: &[subresource("status", "PersistentVolumeClaim", STATUS_VERBS)],
        schema: "io.k8s.api.core.v1.PersistentVolumeClaim",
        storage: Some(("core", "persistentvolumeclaims")),
        ..CORE
    },
    Row {
        kind: "Pod",
        plural: "pods",
        singular: "pod",
        short_names: &["po"],
        categories: &["all"],
        subresources: &[
            subresource("attach", "PodAttachOptions", &[Verb::Create, Verb::Get]),
            subresource("binding", "Binding", CREATE),
            subresource("ephemeralcontainers", "Pod", STATUS_VERBS),
            SubRow {
                name: "eviction",
                kind: "Eviction",
                group_version: Some(("policy", "v1")),
                verbs: CREATE,
            },
            subresource("exec", "PodExecOptions", &[Verb::Create, Verb::Get]),
            subresource("log", "Pod", &[Verb::Get]),
            subresource("portforward", "PodPortForwardOptions", &[Verb::Create, Verb::Get]),
            subresource("proxy", "PodProxyOptions", PROXY_VERBS),
            subresource("resize", "Pod", STATUS_VERBS),
            subresource("status", "Pod", STATUS_VERBS),
        ],
        schema: "io.k8s.api.core.v1.Pod",
        storage: Some(("core", "pods")),
        ..CORE
    },
    Row {
        kind: "PodTemplate",
        plural: "podtemplates",
        singular: "podtemplate",
        schema: "io.k8s.api.core.v1.PodTemplate",
        storage: Some(("core", "podtemplates")),
        ..CORE
    },
    Row {
        kind: "ReplicationController",
        plural: "replicationcontrollers",
        singular: "replicationcontroller",
        short_names: &["rc"],
        categories: &["all"],
        subresources: &[SCALE, subresource("status", "ReplicationController", STATUS_VERBS)],
        schema: "io.k8s.api.core.v1.ReplicationController",
        storage: Some(("core", "replicationcontrollers")),
        ..CORE
    },
    Row {
        kind: "ResourceQuota",
        plural: "resourcequotas",
        singular: "resourcequota",
        short_names: &["quota"],
        subresources: &[subresource("status", "ResourceQuota", STATUS_VERBS)],
        schema: "io.k8s.api.core.v1.ResourceQuota",
        storage: Some(("core", "resourcequotas")),
        ..CORE
    },
    Row {
        kind: "Secret",
        plural: "secrets",
        singular: "secret",
        schema: "io.k8s.api.core.v1.Secret",
        storage: Some(("core", "secrets")),
        ..CORE
    },
    Row {
        kind: "Service",
        plural: "services",
        singular: "service",
        short_names: &["svc"],
        categories: &["all"],
        subresources: &[
            subresource("proxy", "ServiceProxyOptions", PROXY_VERBS),
            subresource("status", "Service", STATUS_VERBS),
        ],
        schema: "io.k8s.api.core.v1.Service",
        storage: Some(("core", "services")),
        ..CORE
    },
    Row {
        kind: "ServiceAccount",
        plural: "serviceaccounts",
        singular: "serviceaccount",
        short_names: &["sa"],
        subresources: &[SubRow {
            name: "token",
            kind: "TokenRequest",
            group_version: Some(("authentication.k8s.io", "v1")),
            verbs: CREATE,
        }],
        schema: "io.k8s.api.core.v1.ServiceAccount",
        storage: Some(("core", "serviceaccounts")),
        ..CORE
    },
    Row {
        kind: "ControllerRevision",
        plural: "controllerrevisions",
        singular: "controllerrevision",
        schema: "io.k8s.api.apps.v1.ControllerRevision",
        storage: Some(("apps", "controllerrevisions")),
        ..APPS
    },
    Row {
        short_names: &["ds"],
        categories: &["all"],
        subresources: &[subresource("status", "DaemonSet", STATUS_VERBS)],
        ..OLD_DAEMON_SET
    },
    Row {
        kind: "Deployment",
        plural: "deployments",
        singular: "deployment",
        short_names: &["deploy"],
        categories: &["all"],
        subresources: &[SCALE, subresource("status", "Deployment", STATUS_VERBS)],
        schema: "io.k8s.api.apps.v1.Deployment",
        storage: Some(("apps", "deployments")),
        ..APPS
    },
    Row {
        kind: "ReplicaSet",
        plural: "replicasets",
        singular: "replicaset",
        short_names: &["rs"],
        categories: &["all"],
        subresources: &[SCALE, subresource("status", "ReplicaSet", STATUS_VERBS)],
        schema: "io.k8s.api.apps.v1.ReplicaSet",
        storage: Some(("apps", "replicasets")),
        ..APPS
    },
    Row {
        short_names: &["sts"],
        categories: &["all"],
        subresources: &[SCALE, subresource("status", "StatefulSet", STATUS_VERBS)],
        ..OLD_STATEFUL_SET
    },
    Row { group: "extensions", version: "v1beta1", ..OLD_DEPLOYMENT },
    Row { version: "v1beta1", ..OLD_DEPLOYMENT },
    Row { version: "v1beta2", ..OLD_DEPLOYMENT },
    Row { group: "extensions", version: "v1beta1", ..OLD_REPLICA_SET },
    Row { version: "v1beta2", ..OLD_REPLICA_SET },
    Row { group: "extensions", version: "v1beta1", ..OLD_DAEMON_SET },
    Row { version: "v1beta2", ..OLD_DAEMON_SET },
    Row { version: "v1beta1", ..OLD_STATEFUL_SET },
    Row { version: "v1beta2", ..OLD_STATEFUL_SET },
    Row {
        short_names: &["cj"],
        categories: &["all"],
        subresources: &[subresource("status", "CronJob", STATUS_VERBS)],
        ..CRON_JOB
    },
    Row { version: "v1beta1", ..CRON_JOB },
    Row {
        kind: "Job",
        plural: "jobs",
        singular: "job",
        categories: &["all"],
        subresources: &[subresource("status", "Job", STATUS_VERBS)],
        schema: "io.k8s.api.batch.v1.Job",
        storage: Some(("batch", "jobs")),
        ..BATCH
    },
    Row {
        group: "certificates.k8s.io",
        kind: "CertificateSigningRequest",
        plural: "certificatesigningrequests",
        singular: "certificatesigningrequest",
        namespaced: false,
        short_names: &["csr"],
        subresources: &[
            subresource("approval", "CertificateSigningRequest", STATUS_VERBS),
            subresource("status", "CertificateSigningRequest", STATUS_VERBS),
        ],
        schema: "io.k8s.api.certificates.v1.CertificateSigningRequest",
        storage: Some(("certificates.k8s.io", "certificatesigningrequests")),
        ..CORE
    },
    CLUSTER_ROLE,
    Row { version: "v1beta1", ..CLUSTER_ROLE },
    CLUSTER_ROLE_BINDING,
    Row { version: "v1beta1", ..CLUSTER_ROLE_BINDING },
    ROLE,
    Row { version: "v1beta1", ..ROLE },
    ROLE_BINDING,
    Row { version: "v1beta1", ..ROLE_BINDING },
    Row {
        group: "discovery.k8s.io",
        kind: "EndpointSlice",
        plural: "endpointslices",
        singular: "endpointslice",
        schema: "io.k8s.api.discovery.v1.EndpointSlice",
        storage: Some(("discovery.k8s.io", "endpointslices")),
        ..CORE
    },
    Row {
        group: "events.k8s.io",
        kind: "Event",
        plural: "events",
        singular: "event",
        short_names: &["ev"],
        schema: "io.k8s.api.events.v1.Event",
        storage: Some(("core", "events")),
        ..CORE
    },
    Row {
        kind: "CSIDriver",
        plural: "csidrivers",
        singular: "csidriver",
        schema: "io.k8s.api.storage.v1.CSIDriver",
        storage: Some(("storage.k8s.io", "csidrivers")),
        ..STORAGE
    },
    Row {
        kind: "CSINode",
        plural: "csinodes",
        singular: "csinode",
        schema: "io.k8s.api.storage.v1.CSINode",
        storage: Some(("storage.k8s.io", "csinodes")),
        ..STORAGE
    },
    Row {
        kind: "CSIStorageCapacity",
        plural: "csistoragecapacities",
        singular: "csistoragecapacity",
        namespaced: true,
        schema: "io.k8s.api.storage.v1.CSIStorageCapacity",
        storage: Some(("storage.k8s.io", "csistoragecapacities")),
        ..STORAGE
    },
    Row {
        kind: "StorageClass",
        plural: "storageclasses",
        singular: "storageclass",
        short_names: &["sc"],
        schema: "io.k8s.api.storage.v1.StorageClass",
        storage: Some(("storage.k8s.io", "storageclasses")),
        ..STORAGE
    },
    Row {
        kind: "VolumeAttachment",
        plural: "volumeattachments",
        singular: "volumeattachment",
        subresources: &[subresource("status", "VolumeAttachment", STATUS_VERBS)],
        schema: "io.k8s.api.storage.v1.VolumeAttachment",
        storage: Some(("storage.k8s.io", "volumeattachments")),
        ..STORAGE
    },
    Row {
        kind: "VolumeAttributesClass",
        plural: "volumeattributesclasses",
        singular: "volumeattributesclass",
        short_names: &["vac"],
        schema: "io.k8s.api.storage.v1.VolumeAttributesClass",
        storage: Some(("storage.k8s.io", "volumeattributesclasses")),
        ..STORAGE
    },
    DEFINITION,
    Row { version: "v1beta1", ..DEFINITION },
    Row {
        group: "coordination.k8s.io",
        kind: "Lease",
        plural: "leases",
        singular: "lease",
        schema: "io.k8s.api.coordination.v1.Lease",
        storage: Some(("coordination.k8s.io", "leases")),
        ..CORE
    },
    AUTOSCALER,
    Row { version: "v1", schema: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler", ..AUTOSCALER },
    Row { version: "v2beta2", short_names: &[], categories: &[], ..AUTOSCALER },
    Row {
        group: "node.k8s.io",
        kind: "RuntimeClass",
        plural: "runtimeclasses",
        singular: "runtimeclass",
        namespaced: false,
        schema: "io.k8s.api.node.v1.RuntimeClass",
        storage: Some(("node.k8s.io", "runtimeclasses")),
        ..CORE
    },
    Row {
        group: "admissionregistration.k8s.io",
        kind: "MutatingWebhookConfiguration",
        plural: "mutatingwebhookconfigurations",
        singular: "mutatingwebhookconfiguration",
        namespaced: false,
        categories: &["api-extensions"],
        schema: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
        storage: Some(("admissionregistration.k8s.io", "mutatingwebhookconfigurations")),
        ..CORE
    },
    Row {
        group: "admissionregistration.k8s.io",
        kind: "ValidatingWebhookConfiguration",
        plural: "validatingwebhookconfigurations",
        singular: "validatingwebhookconfiguration",
        namespaced: false,
        categories: &["api-extensions"],
        schema: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
        storage: Some(("admissionregistration.k8s.io", "validatingwebhookconfigurations")),
        ..CORE
    },
    Row {
        group: "scheduling.k8s.io",
        kind: "PriorityClass",
        plural: "priorityclasses",
        singular: "priorityclass",
        namespaced: false,
        short_names: &["pc"],
        schema: "io.k8s.api.scheduling.v1.PriorityClass",
        storage: Some(("scheduling.k8s.io", "priorityclasses")),
        ..CORE
    },
    INGRESS,
    OLD_INGRESS,
    Row { group: "extensions", ..OLD_INGRESS },
    INGRESS_CLASS,
    Row { version: "v1beta1", ..INGRESS_CLASS },
    NETWORK_POLICY,
    Row { group: "extensions", version: "v1beta1", short_names: &[], ..NETWORK_POLICY },
    POD_ADDRESS,
    DISRUPTION_BUDGET,
    Row { version: "v1beta1", short_names: &[], ..DISRUPTION_BUDGET },
    NODE_USAGE,
    Row { version: "v1beta1", ..NODE_USAGE },
    POD_USAGE,
    Row { version: "v1beta1", ..POD_USAGE },
    Row {
        kind: "SelfSubjectReview",
        plural: "selfsubjectreviews",
        singular: "selfsubjectreview",
        schema: "io.k8s.api.authentication.v1.SelfSubjectReview",
        ..AUTHENTICATION
    },
    Row {
        kind: "TokenReview",
        plural: "tokenreviews",
        singular: "tokenreview",
        schema: "io.k8s.api.authentication.v1.TokenReview",
        ..AUTHENTICATION
    },
    Row {
        kind: "LocalSubjectAccessReview",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        namespaced: true,
        schema: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        ..AUTHORIZATION
    },
    Row {
        kind: "SelfSubjectAccessReview",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        schema: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        ..AUTHORIZATION
    },
    Row {
        kind: "SelfSubjectRulesReview",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        schema: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        ..AUTHORIZATION
    },
    Row {
        kind: "SubjectAccessReview",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        schema: "io.k8s.api.authorization.v1.SubjectAccessReview",
        ..AUTHORIZATION
    },
];
