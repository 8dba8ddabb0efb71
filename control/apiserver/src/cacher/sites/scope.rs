//! The names by which it is decided what a site sees. Plain data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sampan_api::selector::labels::LabelSelector;

use crate::cacher::Object;

/// The Services, by namespace and name, that every pod expects.
const ESSENTIAL: [(&str, &str); 2] = [("default", "kubernetes"), ("kube-system", "kube-dns")];

/// The `site` of the central nodes' scope. No label can have this value.
pub(super) const CENTRAL: &str = "*";

/// What one site sees, as of a revision. The default is for a machine that has no Node yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Scope {
    pub(crate) site: String,
    /// The revision at which it last changed.
    pub(super) since: u64,
    pub(super) nodes: BTreeSet<String>,
    /// The namespaces that are bound to the site; for central nodes, those that are bound to any site.
    pub(super) bound: BTreeSet<String>,
    /// The unbound namespaces with pods at the site, each with the Services that select such a pod.
    pub(super) fleet: BTreeMap<String, BTreeSet<String>>,
    pub(super) shared: Arc<Shared>,
}

/// The shared Services.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Shared {
    /// Their selectors, by namespace and name.
    pub(super) services: BTreeMap<String, BTreeMap<String, LabelSelector>>,
    /// The nodes of their endpoints.
    pub(super) nodes: BTreeSet<String>,
}

impl Shared {
    pub(super) fn has(&self, namespace: &str, service: &str) -> bool {
        self.services.get(namespace).is_some_and(|names| names.contains_key(service))
    }

    /// Whether one of them selects a pod.
    pub(super) fn selects(&self, pod: &Object) -> bool {
        let mut selectors = self.services.get(pod.namespace()).into_iter().flat_map(BTreeMap::values);
        selectors.any(|selector| selector.matches_by(|name| pod.label(name)))
    }
}

pub(super) fn is_essential(namespace: &str, service: &str) -> bool {
    ESSENTIAL.contains(&(namespace, service))
}

impl Scope {
    /// Whether it is that of central nodes, which applies only to the kinds that nodes publish.
    pub(super) fn is_central(&self) -> bool {
        self.site == CENTRAL
    }

    /// Whether a namespace is bound to the site.
    pub(crate) fn owns(&self, namespace: &str) -> bool {
        self.bound.contains(namespace)
    }

    /// Whether the site runs pods of a namespace, or may run them.
    pub(crate) fn runs_pods_of(&self, namespace: &str) -> bool {
        self.owns(namespace) || self.fleet.contains_key(namespace)
    }

    /// Whether the site sees a Namespace and its network policies, which nodes enforce where a connection begins.
    pub(crate) fn sees_namespace(&self, namespace: &str) -> bool {
        self.runs_pods_of(namespace) || self.shared.services.contains_key(namespace)
    }

    /// Whether the site's nodes serve an Ingress.
    pub(crate) fn sees_ingress(&self, ingress: &Object) -> bool {
        let is_bound = self.bound.contains(ingress.namespace());
        let is_own = if self.is_central() { !is_bound } else { is_bound };
        is_own || super::is_shared(ingress)
    }

    /// Whether a Service of an unbound namespace selects a pod at the site.
    pub(super) fn has_fleet_service(&self, namespace: &str, service: &str) -> bool {
        self.fleet.get(namespace).is_some_and(|names| names.contains(service))
    }

    /// The namespaces that two scopes treat differently.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let mut names: BTreeSet<&String> = self.bound.symmetric_difference(&other.bound).collect();
        let fleet = self.fleet.keys().chain(other.fleet.keys());
        names.extend(fleet.filter(|name| self.fleet.get(*name) != other.fleet.get(*name)));
        let (own, others) = (&self.shared.services, &other.shared.services);
        names.extend(own.keys().chain(others.keys()).filter(|name| own.get(*name) != others.get(*name)));
        names.into_iter().map(String::as_str).collect()
    }
}
