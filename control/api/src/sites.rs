//! Sites: a label of nodes, and the namespaces that are bound to it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::names::is_dns1123_label;

/// The label of a Node that names its site, and of a Namespace that binds it to a site. No node may set it.
pub const LABEL: &str = "sampan.dev/site";
/// With the value `true`, the label that makes an object available to every site.
pub const SHARED_LABEL: &str = "sampan.dev/shared";
/// What precedes a site's name in the name of its own namespace.
pub const NAMESPACE_PREFIX: &str = "site-";
/// The ConfigMap in a site's own namespace that holds the site's variables.
pub const VARIABLES: &str = "site";
/// The annotation of a site's own namespace that holds all its updates, with any value but `false`.
pub const HOLD: &str = "sampan.dev/hold-updates";
/// The annotation of a site's namespace with the time at which its nodes were admitted again after a restore.
pub const CAUGHT_UP: &str = "sampan.dev/caught-up-at";
/// What precedes a Release's name in the annotation of that namespace that pins the site to a version.
pub const PIN_PREFIX: &str = "pin.sampan.dev/";
/// The same for the annotation with the version by which a site is ahead of a restored database.
pub const AHEAD_PREFIX: &str = "ahead.sampan.dev/";

/// The site that the labels of a Node or a Namespace name.
pub fn site_of(labels: Option<&BTreeMap<String, String>>) -> Option<&str> {
    labels?.get(LABEL).map(String::as_str).filter(|site| !site.is_empty())
}

/// Whether an object's labels declare it shared.
pub fn is_shared(labels: Option<&BTreeMap<String, String>>) -> bool {
    labels.and_then(|labels| labels.get(SHARED_LABEL)).is_some_and(|value| value == "true")
}

/// The name of a site's own namespace.
pub fn namespace(site: &str) -> String {
    format!("{NAMESPACE_PREFIX}{site}")
}

/// Why a string cannot be the name of a site; `None` if it can.
pub fn invalid_name(site: &str) -> Option<String> {
    let most = 63 - NAMESPACE_PREFIX.len();
    (site.len() > most || !is_dns1123_label(site).is_empty()).then(|| {
        format!(
            "a site's name has at most {most} lower-case letters, digits and '-', and begins and ends with a letter or digit"
        )
    })
}

/// The sites for which a pod asks: by a toleration, a node selector or a required node affinity with the key [`LABEL`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection(Vec<Sites>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Sites {
    Only(Vec<String>),
    AllExcept(Vec<String>),
}

impl Selection {
    /// Reads a pod's spec. A toleration without a key asks for no site.
    pub fn of(spec: &Value) -> Self {
        fn list<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
            object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
        }
        fn text<'a>(object: &'a Value, name: &str) -> &'a str {
            object.get(name).and_then(Value::as_str).unwrap_or_default()
        }
        let selected = spec.get("nodeSelector").and_then(|labels| labels.get(LABEL)?.as_str());
        let mut all = Vec::from_iter(selected.map(|site| Sites::Only(vec![site.to_owned()])));
        for toleration in list(spec, "/tolerations").iter().filter(|one| text(one, "key") == LABEL) {
            all.push(match text(toleration, "operator") {
                "Exists" => Sites::AllExcept(Vec::new()),
                _ => Sites::Only(vec![text(toleration, "value").to_owned()]),
            });
        }
        let terms = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
        let expressions = list(spec, terms).iter().flat_map(|term| list(term, "/matchExpressions"));
        for expression in expressions.filter(|one| text(one, "key") == LABEL) {
            let values = list(expression, "/values").iter().filter_map(Value::as_str).map(str::to_owned);
            match text(expression, "operator") {
                "In" => all.push(Sites::Only(values.collect())),
                "NotIn" | "Exists" => all.push(Sites::AllExcept(values.collect())),
                _ => {}
            }
        }
        Self(all)
    }

    /// Whether the pod asks for this site.
    pub fn includes(&self, site: &str) -> bool {
        self.0.iter().any(|sites| match sites {
            Sites::Only(names) => names.iter().any(|name| name == site),
            Sites::AllExcept(names) => names.iter().all(|name| name != site),
        })
    }
}

/// Why a pod may not run on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misplaced<'a> {
    /// Its namespace is bound to this site, and the node is elsewhere.
    #[error("the pod's namespace is bound to the site {0:?}, and the node is not at that site")]
    OutsideSite(&'a str),
    /// The node is at this site, and the pod does not ask for it.
    #[error(
        "the node is at the site {0:?}, and the pod is neither in a namespace of that site nor asks for it with a toleration or node selector for {LABEL}"
    )]
    NotSelected(&'a str),
}

/// Checks whether a pod may run on a node, given the sites of its namespace and of the node.
///
/// # Errors
/// Why it may not.
pub fn check_placement<'a>(
    namespace_site: Option<&'a str>,
    node_site: Option<&'a str>,
    selection: &Selection,
) -> Result<(), Misplaced<'a>> {
    match (namespace_site, node_site) {
        (Some(bound), _) if node_site != Some(bound) => Err(Misplaced::OutsideSite(bound)),
        (None, Some(site)) if !selection.includes(site) => Err(Misplaced::NotSelected(site)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod placement_tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_runs_at_its_namespaces_site_or_at_those_that_it_asks_for() {
        let affinity = |operator: &str, values: Value| {
            let term = json!({"matchExpressions": [{"key": LABEL, "operator": operator, "values": values}]});
            let required = json!({"nodeSelectorTerms": [term]});
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
        };
        // On a central node, at the site a, at the site b.
        for (bound, spec, expected) in [
            (None, json!({}), [true, false, false]),
            (None, json!({"tolerations": [{"operator": "Exists"}]}), [true, false, false]),
            (None, json!({"tolerations": [{"key": LABEL, "operator": "Exists"}]}), [true, true, true]),
            (None, json!({"tolerations": [{"key": LABEL, "value": "b"}]}), [true, false, true]),
            (None, json!({"nodeSelector": {LABEL: "a"}}), [true, true, false]),
            (None, affinity("In", json!(["b"])), [true, false, true]),
            (None, affinity("NotIn", json!(["b"])), [true, true, false]),
            (None, affinity("Exists", Value::Null), [true, true, true]),
            (None, affinity("DoesNotExist", Value::Null), [true, false, false]),
            (Some("a"), json!({}), [false, true, false]),
            (Some("a"), json!({"nodeSelector": {LABEL: "b"}}), [false, true, false]),
        ] {
            let allowed = |node| check_placement(bound, node, &Selection::of(&spec)).is_ok();
            assert_eq!([None, Some("a"), Some("b")].map(allowed), expected, "{bound:?} {spec}");
        }
    }

    #[test]
    fn a_sites_name_fits_into_that_of_its_namespace() {
        assert_eq!(invalid_name(&"a".repeat(58)), None);
        for name in ["", "Shop", "a.b", "a-", &"a".repeat(59)] {
            assert!(invalid_name(name).is_some(), "{name}");
        }
    }
}
