//! Versions that Kubernetes itself no longer serves and that courses and old repositories still use:
//! deployments and replica sets of `extensions/v1beta1` and the betas of `apps`, cron jobs of
//! `batch/v1beta1`, disruption budgets of `policy/v1beta1`, autoscalers of `autoscaling/v2beta2`, roles and
//! their bindings of `rbac.authorization.k8s.io/v1beta1`, definitions of `apiextensions.k8s.io/v1beta1`, ingresses
//! of `networking.k8s.io/v1beta1`, policies and webhooks of `admissionregistration.k8s.io/v1beta1`, and the betas of
//! API services, priority classes, storage classes and CSI drivers. The betas of mutating policies and trust bundles,
//! which Kubernetes has only deprecated, are here too.
//!
//! They are accepted with a warning, completed as their version was, and stored as the stable version,
//! from which they differ in nothing but defaults (definitions and ingresses are rewritten).

use sampan_api::scheme::Resource;

use super::plain::{PLAIN, Plain};
use crate::strategy::Dependents;

/// Pod security policies have no successor to be stored as: they are kept as they are, and restrict nothing.
pub(super) const POD_SECURITY_POLICIES: Plain = Plain {
    warnings: |_, _| {
        vec![
            "spec: has no effect: Kubernetes removed PodSecurityPolicy in v1.25; label namespaces with \
             pod-security.kubernetes.io/enforce instead"
                .to_owned(),
        ]
    },
    ..PLAIN
};

/// Which version of a kind an object is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The one that is stored.
    Stable,
    /// `apps/v1beta2`.
    AppsBeta2,
    /// `apps/v1beta1`.
    AppsBeta1,
    /// `extensions/v1beta1`.
    Extensions,
    /// `batch/v1beta1`.
    BatchBeta1,
    /// `policy/v1beta1`.
    PolicyBeta1,
    /// `autoscaling/v2beta2`.
    AutoscalingBeta2,
    /// `rbac.authorization.k8s.io/v1beta1`.
    RbacBeta1,
    /// `apiextensions.k8s.io/v1beta1`.
    DefinitionsBeta1,
    /// `networking.k8s.io/v1beta1`.
    NetworkingBeta1,
    /// `admissionregistration.k8s.io/v1beta1`.
    AdmissionBeta1,
    /// `certificates.k8s.io/v1beta1`.
    CertificatesBeta1,
    /// The `v1beta1` of another group, with its successor.
    OtherBeta1(&'static str),
}

impl Version {
    /// The version in which a resource is requested.
    pub fn of(resource: &Resource) -> Self {
        match (resource.group.as_str(), resource.version.as_str()) {
            ("extensions", "v1beta1") => Self::Extensions,
            ("apps", "v1beta1") => Self::AppsBeta1,
            ("apps", "v1beta2") => Self::AppsBeta2,
            ("batch", "v1beta1") => Self::BatchBeta1,
            ("policy", "v1beta1") if resource.plural != "podsecuritypolicies" => Self::PolicyBeta1,
            ("autoscaling", "v2beta2") => Self::AutoscalingBeta2,
            ("rbac.authorization.k8s.io", "v1beta1") => Self::RbacBeta1,
            ("apiextensions.k8s.io", "v1beta1") => Self::DefinitionsBeta1,
            ("networking.k8s.io", "v1beta1") => Self::NetworkingBeta1,
            ("admissionregistration.k8s.io", "v1beta1") => Self::AdmissionBeta1,
            ("certificates.k8s.io", "v1beta1") => Self::CertificatesBeta1,
            ("apiregistration.k8s.io", "v1beta1") => Self::OtherBeta1("apiregistration.k8s.io/v1"),
            ("scheduling.k8s.io", "v1beta1") => Self::OtherBeta1("scheduling.k8s.io/v1"),
            ("storage.k8s.io", "v1beta1") => Self::OtherBeta1("storage.k8s.io/v1"),
            _ => Self::Stable,
        }
    }

    /// The Kubernetes releases that began to warn about it and that no longer had it, and its successor.
    fn end(self, plural: &str) -> Option<[&'static str; 3]> {
        match self {
            Self::Stable => None,
            Self::OtherBeta1(successor) if plural == "priorityclasses" => Some(["v1.14", "v1.22", successor]),
            Self::OtherBeta1(successor) => Some(["v1.19", "v1.22", successor]),
            Self::AdmissionBeta1 if plural.ends_with("webhookconfigurations") => {
                Some(["v1.16", "v1.22", "admissionregistration.k8s.io/v1"])
            }
            Self::Extensions if plural == "podsecuritypolicies" => Some(["v1.11", "v1.16", "policy/v1beta1"]),
            Self::Extensions if plural == "ingresses" => Some(["v1.14", "v1.22", "networking.k8s.io/v1"]),
            Self::Extensions if plural == "networkpolicies" => {
                Some(["v1.9", "v1.16", "networking.k8s.io/v1"])
            }
            Self::NetworkingBeta1 => Some(["v1.19", "v1.22", "networking.k8s.io/v1"]),
            Self::AdmissionBeta1 if plural.starts_with("validating") => {
                Some(["v1.31", "v1.34", "admissionregistration.k8s.io/v1"])
            }
            Self::AdmissionBeta1 => Some(["v1.37", "v1.40", "admissionregistration.k8s.io/v1"]),
            Self::CertificatesBeta1 => Some(["v1.37", "v1.40", "certificates.k8s.io/v1"]),
            Self::AppsBeta2 => Some(["v1.9", "v1.16", "apps/v1"]),
            Self::AppsBeta1 | Self::Extensions => Some(["v1.8", "v1.16", "apps/v1"]),
            Self::BatchBeta1 => Some(["v1.21", "v1.25", "batch/v1"]),
            Self::PolicyBeta1 => Some(["v1.21", "v1.25", "policy/v1"]),
            Self::AutoscalingBeta2 => Some(["v1.23", "v1.26", "autoscaling/v2"]),
            Self::RbacBeta1 => Some(["v1.17", "v1.22", "rbac.authorization.k8s.io/v1"]),
            Self::DefinitionsBeta1 => Some(["v1.16", "v1.22", "apiextensions.k8s.io/v1"]),
        }
    }

    /// How dependents were handled in it by default.
    pub fn dependents(self) -> Dependents {
        if matches!(self, Self::Stable | Self::AdmissionBeta1 | Self::CertificatesBeta1) {
            Dependents::Deleted
        } else {
            Dependents::Orphaned
        }
    }

    /// Whether selectors could be changed in it.
    pub(crate) fn may_change_selector(self) -> bool {
        matches!(self, Self::AppsBeta1 | Self::Extensions)
    }
}

/// The warning for clients that use such a version.
pub fn warning(resource: &Resource) -> Option<String> {
    if let Some(custom) = &resource.custom {
        return custom.deprecation.clone();
    }
    let [since, until, successor] = Version::of(resource).end(&resource.plural)?;
    let (version, kind) = (resource.api_version(), &resource.kind);
    Some(format!(
        "{version} {kind} is deprecated in {since}+, unavailable in {until}+; use {successor} {kind}"
    ))
}

#[cfg(test)]
mod tests {
    use sampan_api::scheme::by_gvr;

    use super::*;

    #[test]
    fn old_versions_are_warned_about_as_kubernetes_did() {
        for (group, version, plural, expected) in [
            (
                "extensions",
                "v1beta1",
                "deployments",
                Some(
                    "extensions/v1beta1 Deployment is deprecated in v1.8+, unavailable in v1.16+; use apps/v1 Deployment",
                ),
            ),
            (
                "apps",
                "v1beta2",
                "replicasets",
                Some(
                    "apps/v1beta2 ReplicaSet is deprecated in v1.9+, unavailable in v1.16+; use apps/v1 ReplicaSet",
                ),
            ),
            (
                "batch",
                "v1beta1",
                "cronjobs",
                Some(
                    "batch/v1beta1 CronJob is deprecated in v1.21+, unavailable in v1.25+; use batch/v1 CronJob",
                ),
            ),
            (
                "policy",
                "v1beta1",
                "poddisruptionbudgets",
                Some(
                    "policy/v1beta1 PodDisruptionBudget is deprecated in v1.21+, unavailable in v1.25+; use policy/v1 PodDisruptionBudget",
                ),
            ),
            (
                "rbac.authorization.k8s.io",
                "v1beta1",
                "clusterroles",
                Some(
                    "rbac.authorization.k8s.io/v1beta1 ClusterRole is deprecated in v1.17+, unavailable in v1.22+; use rbac.authorization.k8s.io/v1 ClusterRole",
                ),
            ),
            (
                "extensions",
                "v1beta1",
                "ingresses",
                Some(
                    "extensions/v1beta1 Ingress is deprecated in v1.14+, unavailable in v1.22+; use networking.k8s.io/v1 Ingress",
                ),
            ),
            (
                "admissionregistration.k8s.io",
                "v1beta1",
                "mutatingadmissionpolicies",
                Some(
                    "admissionregistration.k8s.io/v1beta1 MutatingAdmissionPolicy is deprecated in v1.37+, unavailable in v1.40+; use admissionregistration.k8s.io/v1 MutatingAdmissionPolicy",
                ),
            ),
            ("apps", "v1", "deployments", None),
            ("", "v1", "pods", None),
        ] {
            let resource = by_gvr(group, version, plural).unwrap();
            assert_eq!(warning(resource).as_deref(), expected, "{resource}");
        }
    }
}
