//! Sites: a label of nodes, and the namespaces that are bound to it.

use std::collections::BTreeMap;

/// The label of a Node that names its site, and of a Namespace that binds it to a site. No node may set it.
pub const LABEL: &str = "sampan.dev/site";
/// With the value `true`, the label that makes an object available to every site.
pub const SHARED_LABEL: &str = "sampan.dev/shared";
/// What precedes a site's name in the name of its own namespace.
pub const NAMESPACE_PREFIX: &str = "site-";
/// The ConfigMap in a site's own namespace that holds the site's variables.
pub const VARIABLES: &str = "site";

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
