//! Versions and kinds that Kubernetes has removed and that old Helm charts use, beside those of workloads.

use super::{CORE, Row};

/// Kinds whose `v1beta1` had the fields of `v1`.
const BETAS: [&str; 6] = [
    "APIService",
    "CSIDriver",
    "MutatingWebhookConfiguration",
    "PriorityClass",
    "StorageClass",
    "ValidatingWebhookConfiguration",
];

const POD_SECURITY_POLICY: Row = Row {
    group: "policy",
    version: "v1beta1",
    kind: "PodSecurityPolicy",
    plural: "podsecuritypolicies",
    singular: "podsecuritypolicy",
    namespaced: false,
    schema: "io.k8s.api.policy.v1beta1.PodSecurityPolicy",
    storage: Some(("policy", "podsecuritypolicies")),
    ..CORE
};

/// The rows that are served beside the `current` ones.
pub(super) fn rows(current: impl Iterator<Item = &'static Row>) -> impl Iterator<Item = Row> {
    let betas = current.filter(|row| BETAS.contains(&row.kind));
    betas.map(|row| Row { version: "v1beta1", short_names: &[], categories: &[], ..*row }).chain([
        Row { short_names: &["psp"], ..POD_SECURITY_POLICY },
        Row { group: "extensions", ..POD_SECURITY_POLICY },
    ])
}
