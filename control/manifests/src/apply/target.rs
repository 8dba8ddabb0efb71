//! The address of an object in the API.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// An object by its address in the API.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// The object's API group and version.
    pub api_version: String,
    /// The object's kind.
    pub kind: String,
    /// `None` for objects of the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The object's name.
    pub name: String,
    /// The resource's plural name, as used in URLs.
    pub plural: String,
}

/// Percent-encodes a segment of a URL's path, or a value of its query.
pub(super) fn escape(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED)
}

impl Target {
    /// The object's API group; empty for the core group.
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// Whether the object has this group and kind.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group() == group && self.kind == kind
    }

    /// Whether the object runs once and can hardly be changed, so that it is deleted and created again instead.
    pub fn runs_once(&self) -> bool {
        self.is("", "Pod") || self.is("batch", "Job")
    }

    /// Its path in the API.
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection(), escape(&self.name))
    }

    pub(super) fn collection(&self) -> String {
        let root = if self.api_version.contains('/') { "/apis" } else { "/api" };
        let version = &self.api_version;
        let namespace = self.namespace.as_ref().map(|namespace| format!("/namespaces/{}", escape(namespace)));
        format!("{root}/{version}{}/{}", namespace.unwrap_or_default(), self.plural)
    }
}

/// `deployment.apps/web`, as kubectl calls it.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.kind.to_lowercase())?;
        if let Some((group, _)) = self.api_version.split_once('/') {
            write!(f, ".{group}")?;
        }
        write!(f, "/{}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_in_paths() {
        let target = Target {
            api_version: "rbac.authorization.k8s.io/v1".into(),
            kind: "Role".into(),
            namespace: Some("a/b".into()),
            name: "on-call team?#".into(),
            plural: "roles".into(),
        };
        assert_eq!(
            target.path(),
            "/apis/rbac.authorization.k8s.io/v1/namespaces/a%2Fb/roles/on-call%20team%3F%23"
        );
    }

    #[test]
    fn targets_have_the_paths_and_names_of_kubernetes() {
        let target = |api_version: &str, namespace: Option<&str>| Target {
            api_version: api_version.into(),
            kind: "Deployment".into(),
            namespace: namespace.map(Into::into),
            name: "web".into(),
            plural: "deployments".into(),
        };
        let apps = target("apps/v1", Some("shop"));
        assert_eq!(apps.path(), "/apis/apps/v1/namespaces/shop/deployments/web");
        assert_eq!(apps.to_string(), "deployment.apps/web");
        assert_eq!(target("v1", None).path(), "/api/v1/deployments/web");
        assert_eq!(target("v1", None).to_string(), "deployment/web");
    }
}
