//! The kinds that are served: a directory each, with the [`strategy::Strategy`] in `mod.rs` and beside it defaults,
//! validation and columns. Nothing here does I/O; the API server's registry calls the strategies.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod addresses;
mod admission_policy;
pub mod api_service;
mod certificate_signing_request;
mod config_map;
mod controller_revision;
mod cron_job;
mod csi;
pub mod custom_resource;
mod custom_resource_definition;
mod daemon_set;
mod deployment;
mod devices;
mod endpoint_slice;
mod endpoints;
mod event;
pub mod flow_control;
pub mod horizontal_pod_autoscaler;
pub mod ingress;
mod ingress_class;
mod job;
mod lease;
mod limit_range;
mod namespace;
mod network_policy;
pub mod newer_fields;
mod node;
pub mod old;
pub(crate) mod parts;
mod persistent_volume;
mod persistent_volume_claim;
mod plain;
pub mod pod;
mod pod_disruption_budget;
pub mod pod_settings;
mod pod_template;
pub mod priority_class;
mod rbac;
mod replica_set;
mod replicas;
mod replication_controller;
mod resource_quota;
pub mod runtime_class;
mod secret;
mod service;
mod service_account;
pub mod service_range;
mod stateful_set;
pub mod storage_class;
pub mod storage_parts;
pub mod strategy;
mod structural;
#[cfg(test)]
mod testing;
mod trust_bundle;
pub mod validation;
mod webhook_configuration;
pub mod window;

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use sampan_api::defaults;
use sampan_api::scheme::{self, Resource};
use serde_json::Value;

use crate::strategy::Strategy;
use old::Version;
use service_range::ServiceRanges;

pub use custom_resource_definition::CLEANUP;
pub use custom_resource_definition::beta::to_stable as definition_to_stable;

/// The cluster's settings that strategies need.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The ranges from which cluster IPs are allocated.
    pub service_ranges: ServiceRanges,
}

impl Default for Settings {
    fn default() -> Self {
        let usual = Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 16);
        Self { service_ranges: ServiceRanges::new(vec![usual.into()]) }
    }
}

/// Every stored built-in resource, in the API in which it is stored, with its strategy.
pub fn all(settings: &Settings) -> Vec<(Arc<Resource>, Arc<dyn Strategy>)> {
    let stored = scheme::resources().iter().filter(|resource| resource.storage.is_some());
    stored.filter_map(|resource| Some((Arc::clone(resource), strategy(resource, settings)?))).collect()
}

/// The strategy of a stored resource.
fn strategy(resource: &Resource, settings: &Settings) -> Option<Arc<dyn Strategy>> {
    if Version::of(resource) != Version::Stable {
        return None;
    }
    Some(match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "configmaps") => Arc::new(config_map::ConfigMaps),
        ("", "endpoints") => Arc::new(endpoints::EndpointsLists),
        ("", "limitranges") => Arc::new(limit_range::LimitRanges),
        ("", "resourcequotas") => Arc::new(resource_quota::ResourceQuotas),
        ("", "replicationcontrollers") => Arc::new(replication_controller::ReplicationControllers),
        ("", "services") => Arc::new(service::Services { ranges: settings.service_ranges.clone() }),
        ("", "podtemplates") => Arc::new(pod_template::PodTemplates),
        ("", "events") => Arc::new(event::Events),
        ("", "namespaces") => Arc::new(namespace::Namespaces),
        ("", "nodes") => Arc::new(node::Nodes),
        ("", "persistentvolumeclaims") => Arc::new(persistent_volume_claim::PersistentVolumeClaims),
        ("", "persistentvolumes") => Arc::new(persistent_volume::PersistentVolumes),
        ("", "pods") => Arc::new(pod::Pods),
        ("", "secrets") => Arc::new(secret::Secrets),
        ("", "serviceaccounts") => Arc::new(service_account::ServiceAccounts),
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            Arc::new(custom_resource_definition::Definitions)
        }
        ("apiregistration.k8s.io", _) => Arc::new(api_service::SERVICES),
        ("certificates.k8s.io", "clustertrustbundles") => Arc::new(trust_bundle::TRUST_BUNDLES),
        ("certificates.k8s.io", "certificatesigningrequests") => {
            Arc::new(certificate_signing_request::CertificateSigningRequests)
        }
        ("rbac.authorization.k8s.io", "roles") => Arc::new(rbac::Roles { namespaced: true }),
        ("rbac.authorization.k8s.io", "clusterroles") => Arc::new(rbac::Roles { namespaced: false }),
        ("rbac.authorization.k8s.io", "rolebindings") => Arc::new(rbac::Bindings { namespaced: true }),
        ("rbac.authorization.k8s.io", "clusterrolebindings") => {
            Arc::new(rbac::Bindings { namespaced: false })
        }
        ("coordination.k8s.io", "leases") => Arc::new(lease::Leases),
        ("apps", "controllerrevisions") => Arc::new(controller_revision::ControllerRevisions),
        ("apps", "daemonsets") => Arc::new(daemon_set::DaemonSets),
        ("apps", "deployments") => Arc::new(deployment::Deployments),
        ("apps", "replicasets") => Arc::new(replica_set::ReplicaSets),
        ("apps", "statefulsets") => Arc::new(stateful_set::StatefulSets),
        ("batch", "cronjobs") => Arc::new(cron_job::CronJobs),
        ("batch", "jobs") => Arc::new(job::Jobs),
        ("discovery.k8s.io", "endpointslices") => Arc::new(endpoint_slice::EndpointSlices),
        ("autoscaling", "horizontalpodautoscalers") if resource.version == "v2" => {
            Arc::new(horizontal_pod_autoscaler::HorizontalPodAutoscalers)
        }
        ("networking.k8s.io", "ingresses") => Arc::new(ingress::Ingresses),
        ("networking.k8s.io", "ingressclasses") => Arc::new(ingress_class::IngressClasses),
        ("networking.k8s.io", "servicecidrs") => Arc::new(service_range::RANGES),
        ("networking.k8s.io", "ipaddresses") => Arc::new(service_range::ADDRESSES),
        ("flowcontrol.apiserver.k8s.io", "flowschemas") => Arc::new(flow_control::SCHEMAS),
        ("flowcontrol.apiserver.k8s.io", _) => Arc::new(flow_control::LEVELS),
        ("resource.k8s.io", "deviceclasses") => Arc::new(devices::CLASSES),
        ("resource.k8s.io", "resourceclaims") => Arc::new(devices::CLAIMS),
        ("resource.k8s.io", "resourceclaimtemplates") => Arc::new(devices::TEMPLATES),
        ("resource.k8s.io", _) => Arc::new(devices::SLICES),
        ("networking.k8s.io", "networkpolicies") => Arc::new(network_policy::NetworkPolicies),
        ("node.k8s.io", "runtimeclasses") => Arc::new(runtime_class::RuntimeClasses),
        ("scheduling.k8s.io", "priorityclasses") => Arc::new(priority_class::PriorityClasses),
        ("policy", "podsecuritypolicies") => Arc::new(old::POD_SECURITY_POLICIES),
        ("policy", "poddisruptionbudgets") => Arc::new(pod_disruption_budget::PodDisruptionBudgets),
        ("admissionregistration.k8s.io", _) => {
            match admission_policy::AdmissionPolicies::of(&resource.kind) {
                Some(policies) => Arc::new(policies),
                None => Arc::new(webhook_configuration::WebhookConfigurations),
            }
        }
        ("storage.k8s.io", "csidrivers") => Arc::new(csi::DRIVERS),
        ("storage.k8s.io", "csinodes") => Arc::new(csi::NODES),
        ("storage.k8s.io", "csistoragecapacities") => Arc::new(csi::CAPACITIES),
        ("storage.k8s.io", "storageclasses") => Arc::new(storage_class::StorageClasses),
        ("storage.k8s.io", "volumeattachments") => Arc::new(csi::ATTACHMENTS),
        ("storage.k8s.io", "volumeattributesclasses") => Arc::new(csi::ATTRIBUTES),
        _ => return None,
    })
}

/// Sets the defaults of an object, according to the version in which it is given.
pub fn complete(resource: &Resource, object: &mut Value) {
    if resource.custom.is_some() {
        // The defaults of its schema were applied when it was decoded.
        return;
    }
    if let Value::Object(members) = &mut *object {
        let version = Version::of(resource);
        match (resource.group.as_str(), resource.plural.as_str()) {
            ("", "endpoints") => endpoints::defaults::apply(members),
            ("apiextensions.k8s.io", "customresourcedefinitions") => {
                custom_resource_definition::defaults::apply(members);
            }
            ("", "limitranges") => limit_range::defaults::apply(members),
            ("", "namespaces") => namespace::defaults::apply(members),
            ("", "nodes") => node::defaults::apply(members),
            ("", "pods") => pod::complete(members),
            ("", "podtemplates") => pod_template::complete(members),
            ("apiregistration.k8s.io", _) => api_service::complete(members),
            ("flowcontrol.apiserver.k8s.io", _) => flow_control::complete(members),
            ("resource.k8s.io", _) => devices::complete(members),
            ("", "persistentvolumeclaims") => persistent_volume_claim::defaults::apply(members),
            ("", "persistentvolumes") => persistent_volume::defaults::apply(members),
            ("", "secrets") => secret::defaults::apply(members),
            ("", "services") => service::defaults::apply(members),
            ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => {
                rbac::defaults::binding(members);
            }
            ("discovery.k8s.io", "endpointslices") => endpoint_slice::defaults::apply(members),
            ("admissionregistration.k8s.io", _) => {
                match admission_policy::AdmissionPolicies::of(&resource.kind) {
                    Some(policies) => policies.complete(members),
                    None => webhook_configuration::complete(version, &resource.kind, members),
                }
            }
            ("storage.k8s.io", "csidrivers") => csi::complete_driver(members),
            ("storage.k8s.io", "storageclasses") => storage_class::complete(members),
            ("", "replicationcontrollers") => replication_controller::defaults::apply(members),
            ("apps" | "extensions", "daemonsets") => daemon_set::defaults::apply(version, members),
            ("autoscaling", "horizontalpodautoscalers") => {
                horizontal_pod_autoscaler::defaults::apply(&resource.version, members);
            }
            ("scheduling.k8s.io", "priorityclasses") => priority_class::complete(members),
            ("policy", "poddisruptionbudgets") => pod_disruption_budget::defaults::apply(version, members),
            ("apps" | "extensions", "deployments") => deployment::defaults::apply(version, members),
            ("apps" | "extensions", "replicasets") => replica_set::defaults::apply(version, members),
            ("apps", "statefulsets") => stateful_set::defaults::apply(version, members),
            ("networking.k8s.io" | "extensions", "ingresses") => ingress::complete(version, members),
            ("networking.k8s.io", "ingressclasses") => ingress_class::complete(members),
            ("networking.k8s.io" | "extensions", "networkpolicies") => network_policy::complete(members),
            ("batch", "cronjobs") => cron_job::defaults::apply(members),
            ("batch", "jobs") => job::defaults::apply(members),
            _ => {}
        }
    }
    defaults::apply(resource, object);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    #[test]
    fn every_stored_resource_has_one_strategy() {
        let stored: BTreeSet<_> =
            scheme::resources().iter().filter_map(|resource| resource.storage.clone()).collect();
        let strategies = all(&Settings::default());
        let kept: BTreeSet<_> =
            strategies.iter().filter_map(|(resource, _)| resource.storage.clone()).collect();
        assert_eq!(kept, stored);
        assert_eq!(strategies.len(), stored.len());
    }

    #[test]
    fn every_strategy_prints_a_cell_for_each_column_of_any_object() {
        let now = "2025-01-01T00:00:00Z".parse().unwrap();
        for (resource, strategy) in all(&Settings::default()) {
            for object in [json!({}), json!({"metadata": {"name": "n"}, "spec": {}, "status": {}})] {
                let kind = &resource.kind;
                assert_eq!(strategy.cells(&object, now).len(), strategy.columns().len(), "{kind}");
                for label in strategy.field_labels() {
                    strategy.field_value(&object, label);
                }
            }
        }
    }

    #[test]
    fn the_rule_for_names_depends_on_the_kind() {
        let strategies = all(&Settings::default());
        for (plural, name, is_valid) in [
            ("poddisruptionbudgets", "My_Budget", true),
            ("poddisruptionbudgets", "a/b", false),
            ("certificatesigningrequests", "node-csr-Ab_1", true),
            ("statefulsets", "a.b", false),
            ("deployments", "a.b", true),
        ] {
            let (_, strategy) = strategies.iter().find(|(resource, _)| resource.plural == plural).unwrap();
            assert_eq!(strategy.validate_name(name).is_empty(), is_valid, "{plural} {name}");
        }
    }

    #[test]
    fn a_negative_grace_period_becomes_one_second_in_pods_but_not_in_templates() {
        let grace = "terminationGracePeriodSeconds";
        for (given, stored) in [(-5, 1), (0, 0), (7, 7)] {
            let pod = json!({"spec": {grace: given}});
            let template = testing::defaulted("podtemplates", json!({"template": pod}));
            assert_eq!(template["template"]["spec"][grace], given);
            assert_eq!(testing::defaulted("pods", pod)["spec"][grace], stored);
        }
    }
}
