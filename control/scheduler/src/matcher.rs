//! Which pods a rule between pods is about: affinity, anti-affinity and spreading all pick other
//! pods by namespace and labels.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::PodAffinityTerm;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as SelectorObject;
use sampan_api::selector::LabelSelector;
use sampan_api::selector::labels::{Operator, Requirement};
use sampan_client::CachedPod;

/// The labels of all namespaces, by name.
pub type Namespaces = HashMap<String, BTreeMap<String, String>>;

/// The namespaces that a rule looks into.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Scope {
    named: BTreeSet<String>,
    selected: LabelSelector,
}

impl Scope {
    fn of_one(namespace: &str) -> Self {
        Self { named: BTreeSet::from([namespace.to_owned()]), selected: LabelSelector::nothing() }
    }

    fn contains(&self, namespace: &str, namespaces: &Namespaces) -> bool {
        self.named.contains(namespace)
            || self.selected.is_everything()
            || (self.selected != LabelSelector::nothing()
                && self.selected.matches(&namespaces.get(namespace)))
    }
}

/// Picks pods. Equal matchers pick the same pods, so that what one found serves the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodMatcher {
    /// A pod must be in the scope and satisfy the selector of every one.
    terms: Vec<(Scope, LabelSelector)>,
    /// The pods must have this controller (a UID).
    controller: Option<String>,
    /// Whether pods count that are being deleted.
    terminating: bool,
}

impl PodMatcher {
    /// The pods that one affinity term of `pod` is about.
    pub fn of_term(pod: &CachedPod, term: &PodAffinityTerm) -> Self {
        Self::of_terms(pod, std::slice::from_ref(term))
    }

    /// The pods that satisfy all of these terms of `pod`.
    pub fn of_terms(pod: &CachedPod, terms: &[PodAffinityTerm]) -> Self {
        let terms = terms.iter().map(|term| (scope(pod, term), affinity_selector(pod, term))).collect();
        Self { terms, controller: None, terminating: true }
    }

    /// Pods beside `pod` in its namespace that a spread constraint counts.
    pub fn of_spread(pod: &CachedPod, selector: Option<&SelectorObject>, label_keys: &[String]) -> Self {
        let scope = Scope::of_one(pod.metadata.namespace.as_deref().unwrap_or_default());
        let selector = with_keys(pod, read(selector), label_keys, Operator::In);
        Self { terms: vec![(scope, selector)], controller: None, terminating: false }
    }

    /// Pods of the same controller as `pod`: what is spread by default.
    pub fn of_siblings(pod: &CachedPod) -> Option<Self> {
        let owners = pod.metadata.owner_references.iter().flatten();
        let controller = owners.into_iter().find(|owner| owner.controller == Some(true))?;
        Some(Self { terms: Vec::new(), controller: Some(controller.uid.clone()), terminating: false })
    }

    /// Whether it picks a pod.
    pub fn matches(&self, pod: &CachedPod, namespaces: &Namespaces) -> bool {
        if !self.terminating && pod.metadata.deletion_timestamp.is_some() {
            return false;
        }
        if let Some(uid) = &self.controller {
            let mut owners = pod.metadata.owner_references.iter().flatten();
            if !owners.any(|owner| owner.controller == Some(true) && owner.uid == *uid) {
                return false;
            }
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let labels = pod.metadata.labels.as_ref();
        self.terms
            .iter()
            .all(|(scope, selector)| selector.matches(&labels) && scope.contains(namespace, namespaces))
    }

    /// Whether labels of namespaces decide about it.
    pub fn selects_namespaces(&self) -> bool {
        let plain = |scope: &Scope| scope.selected.requirements().is_empty();
        !self.terms.iter().all(|(scope, _)| plain(scope))
    }
}

/// The term's own namespaces, or the pod's where it names and selects none.
fn scope(pod: &CachedPod, term: &PodAffinityTerm) -> Scope {
    let named: BTreeSet<String> = term.namespaces.iter().flatten().cloned().collect();
    if named.is_empty() && term.namespace_selector.is_none() {
        return Scope::of_one(pod.metadata.namespace.as_deref().unwrap_or_default());
    }
    Scope { named, selected: read(term.namespace_selector.as_ref()) }
}

fn affinity_selector(pod: &CachedPod, term: &PodAffinityTerm) -> LabelSelector {
    let selector = read(term.label_selector.as_ref());
    let selector =
        with_keys(pod, selector, term.match_label_keys.as_deref().unwrap_or_default(), Operator::In);
    with_keys(pod, selector, term.mismatch_label_keys.as_deref().unwrap_or_default(), Operator::NotIn)
}

/// The selector that also compares these labels with the pod's own; keys that it does not have are left out.
fn with_keys(pod: &CachedPod, selector: LabelSelector, keys: &[String], operator: Operator) -> LabelSelector {
    if keys.is_empty() || selector == LabelSelector::nothing() {
        return selector;
    }
    let labels = pod.metadata.labels.as_ref();
    let own = keys.iter().filter_map(|key| {
        let value = labels?.get(key)?;
        Requirement::new(key.as_str(), operator, vec![value.clone()]).ok()
    });
    LabelSelector::all_of(selector.requirements().iter().cloned().chain(own).collect())
}

/// A missing selector picks nothing, an empty one everything.
fn read(selector: Option<&SelectorObject>) -> LabelSelector {
    let json = selector.and_then(|selector| serde_json::to_value(selector).ok());
    LabelSelector::from_json(json.as_ref()).unwrap_or_else(|_| LabelSelector::nothing())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(namespace: &str, labels: Value) -> CachedPod {
        serde_json::from_value(json!({"metadata": {"namespace": namespace, "labels": labels}})).unwrap()
    }

    #[test]
    fn terms_pick_pods_by_namespace_and_labels() {
        let own = pod("default", json!({"app": "web", "hash": "1"}));
        let namespaces: Namespaces =
            serde_json::from_value(json!({"default": {}, "prod": {"stage": "prod"}})).unwrap();
        let selector = json!({"matchLabels": {"app": "web"}});
        let cases = [
            (json!({"labelSelector": selector}), "default", true),
            (json!({"labelSelector": selector}), "prod", false),
            (json!({}), "default", false),
            (json!({"labelSelector": {}}), "default", true),
            (json!({"labelSelector": selector, "namespaces": ["prod"]}), "prod", true),
            (json!({"labelSelector": selector, "namespaces": ["prod"]}), "default", false),
            (json!({"labelSelector": selector, "namespaceSelector": {}}), "prod", true),
            (
                json!({"labelSelector": selector, "namespaceSelector": {"matchLabels": {"stage": "prod"}}}),
                "prod",
                true,
            ),
            (
                json!({"labelSelector": selector, "namespaceSelector": {"matchLabels": {"stage": "prod"}}}),
                "default",
                false,
            ),
            (json!({"labelSelector": selector, "matchLabelKeys": ["hash", "absent"]}), "default", false),
            (json!({"labelSelector": selector, "mismatchLabelKeys": ["hash"]}), "default", true),
        ];
        for (mut term, namespace, expected) in cases {
            term["topologyKey"] = json!("zone");
            let matcher = PodMatcher::of_term(&own, &serde_json::from_value(term.clone()).unwrap());
            let other = pod(namespace, json!({"app": "web", "hash": "2"}));
            assert_eq!(matcher.matches(&other, &namespaces), expected, "{term} {namespace}");
        }
    }

    #[test]
    fn siblings_have_the_same_controller_and_are_not_being_deleted() {
        let of = |uid: &str, deleted: Option<&str>| -> CachedPod {
            serde_json::from_value(json!({"metadata": {
                "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": uid,
                    "controller": true}],
                "deletionTimestamp": deleted,
            }}))
            .unwrap()
        };
        let matcher = PodMatcher::of_siblings(&of("a", None)).unwrap();
        let none = Namespaces::new();
        assert!(matcher.matches(&of("a", None), &none));
        assert!(!matcher.matches(&of("b", None), &none));
        assert!(!matcher.matches(&of("a", Some("2026-01-01T00:00:00Z")), &none));
        assert_eq!(PodMatcher::of_siblings(&pod("default", json!({}))), None);
    }
}
