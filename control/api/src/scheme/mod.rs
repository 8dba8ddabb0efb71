//! The scheme: every resource that the API serves, and the ways to find one.
//!
//! Discovery, routing, OpenAPI and storage keys are all derived from it. The built-in resources are
//! rows (`rows.rs`); a server may know more, which come and go while it runs: a [`Scheme`] is a value,
//! and a change makes another one. Nothing here knows how objects are stored or checked.

mod rows;

use std::fmt;
use std::sync::{Arc, LazyLock};

use crate::custom::Custom;

/// The operations on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Make one.
    Create,
    /// Delete one.
    Delete,
    /// Delete many.
    DeleteCollection,
    /// Read one.
    Get,
    /// Read many.
    List,
    /// Change part of one.
    Patch,
    /// Replace one.
    Update,
    /// Follow changes.
    Watch,
}

impl Verb {
    /// The verb as discovery and RBAC spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Get => "get",
            Self::List => "list",
            Self::Patch => "patch",
            Self::Update => "update",
            Self::Watch => "watch",
        }
    }

    /// The verb spelled so, if it is one.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.as_str() == text)
    }

    /// Every verb, in the order in which discovery lists them.
    pub const ALL: [Self; 8] = [
        Self::Create,
        Self::Delete,
        Self::DeleteCollection,
        Self::Get,
        Self::List,
        Self::Patch,
        Self::Update,
        Self::Watch,
    ];
}

/// A resource's subresource: `pods/log`, `pods/binding`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subresource {
    /// Its name: `log`.
    pub name: String,
    /// The kind that it takes and gives.
    pub kind: String,
    /// That kind's group and version, where they differ from the resource's (`policy`, `v1`).
    pub group_version: Option<GroupVersion>,
    /// The verbs that it serves.
    pub verbs: Vec<Verb>,
}

/// One kind of object that the API serves, in one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resource {
    /// API group; empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Kind.
    pub kind: String,
    /// Plural name: the path segment.
    pub plural: String,
    /// Singular name.
    pub singular: String,
    /// Whether objects live in namespaces.
    pub namespaced: bool,
    /// Short names for command lines.
    pub short_names: Vec<String>,
    /// Categories, such as `all`.
    pub categories: Vec<String>,
    /// The verbs that it serves. Review kinds can only be created and are not stored.
    pub verbs: Vec<Verb>,
    /// Its subresources.
    pub subresources: Vec<Subresource>,
    /// The full name of its type in the schema table: `io.k8s.api.core.v1.Pod`.
    pub schema: String,
    /// Where objects are stored below `/registry`: the group (`core` for the core group) and the plural,
    /// `core/pods`. Several versions of one kind share a place, as the two Event APIs do.
    pub storage: Option<String>,
    /// What the definition of a custom resource specifies.
    pub custom: Option<Arc<Custom>>,
}

impl Resource {
    /// `v1` or `group/version`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// `pods` or `deployments.apps`: the name in messages.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }

    /// The kind of its lists: `PodList`, or what the definition of a custom resource says.
    pub fn list_kind(&self) -> String {
        let named =
            self.custom.as_ref().map(|custom| custom.list_kind.clone()).filter(|kind| !kind.is_empty());
        named.unwrap_or_else(|| format!("{}List", self.kind))
    }

    /// Whether the verb is served.
    pub fn serves(&self, verb: Verb) -> bool {
        self.verbs.contains(&verb)
    }

    /// A subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// Its group and version.
    pub fn group_version(&self) -> GroupVersion {
        GroupVersion { group: self.group.clone(), version: self.version.clone() }
    }

    /// Whether it is this one of the core group.
    pub fn is_core(&self, plural: &str) -> bool {
        self.group.is_empty() && self.plural == plural
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.api_version(), self.plural)
    }
}

/// One version of one API group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupVersion {
    /// API group; empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
}

impl GroupVersion {
    fn is(&self, group: &str, version: &str) -> bool {
        self.group == group && self.version == version
    }
}

impl fmt::Display for GroupVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&api_version(&self.group, &self.version))
    }
}

fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// `apps/v1` as `("apps", "v1")`, `v1` as `("", "v1")`.
pub fn split_api_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

/// The resources that are served at one moment. Never changed: a server that gets or loses a resource
/// has another scheme from then on, and requests under way keep the one that they began with.
#[derive(Clone, Debug, Default)]
pub struct Scheme {
    resources: Vec<Arc<Resource>>,
    group_versions: Vec<GroupVersion>,
}

impl Scheme {
    /// The resources that every server has.
    pub fn built_in() -> &'static Self {
        static BUILT_IN: LazyLock<Scheme> = LazyLock::new(|| Scheme::new(rows::resources()));
        &BUILT_IN
    }

    fn new(resources: Vec<Arc<Resource>>) -> Self {
        let mut group_versions: Vec<GroupVersion> = Vec::new();
        for resource in &resources {
            if !group_versions.iter().any(|gv| gv.is(&resource.group, &resource.version)) {
                group_versions.push(resource.group_version());
            }
        }
        group_versions.sort_by_cached_key(|gv| {
            (rows::group_rank(&gv.group), gv.group.clone(), version_rank(&gv.version))
        });
        Self { resources, group_versions }
    }

    /// This scheme without the resources for which `goes` is true, and with those of `come` whose path
    /// and kind are free.
    #[must_use]
    pub fn replaced(&self, goes: impl Fn(&Resource) -> bool, come: &[Arc<Resource>]) -> Self {
        let mut resources: Vec<Arc<Resource>> = self.resources.iter().filter(|r| !goes(r)).cloned().collect();
        for new in come {
            let same = |r: &&Arc<Resource>| r.version == new.version && r.group == new.group;
            if !resources.iter().filter(same).any(|r| r.plural == new.plural || r.kind == new.kind) {
                resources.push(Arc::clone(new));
            }
        }
        Self::new(resources)
    }

    /// Every resource.
    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// The resource at a path: `by_gvr("", "v1", "pods")`.
    pub fn by_gvr(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.resources.iter().find(|r| r.plural == plural && r.version == version && r.group == group)
    }

    /// The resource of a kind: `by_gvk("coordination.k8s.io", "v1", "Lease")`.
    pub fn by_gvk(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Resource>> {
        self.resources.iter().find(|r| r.kind == kind && r.version == version && r.group == group)
    }

    /// The resource of an object's `apiVersion` and `kind`.
    pub fn by_api_version(&self, api_version: &str, kind: &str) -> Option<&Arc<Resource>> {
        let (group, version) = split_api_version(api_version);
        self.by_gvk(group, version, kind)
    }

    /// Every group and version served, the core group first and then in the order in which Kubernetes'
    /// discovery prefers them; within a group the preferred version comes first.
    pub fn group_versions(&self) -> &[GroupVersion] {
        &self.group_versions
    }

    /// A group and version, if it is served.
    pub fn group_version(&self, group: &str, version: &str) -> Option<&GroupVersion> {
        self.group_versions.iter().find(|gv| gv.is(group, version))
    }

    /// The resources of a group and version, by plural name.
    pub fn resources_of(&self, gv: &GroupVersion) -> Vec<&Resource> {
        let of = self.resources.iter().filter(|r| gv.is(&r.group, &r.version));
        let mut found: Vec<&Resource> = of.map(|r| &**r).collect();
        found.sort_by(|a, b| a.plural.cmp(&b.plural));
        found
    }
}

/// The built-in resources.
pub fn resources() -> &'static [Arc<Resource>] {
    Scheme::built_in().resources()
}

/// The built-in resource at a path.
pub fn by_gvr(group: &str, version: &str, plural: &str) -> Option<&'static Arc<Resource>> {
    Scheme::built_in().by_gvr(group, version, plural)
}

/// The built-in resource of a kind.
pub fn by_gvk(group: &str, version: &str, kind: &str) -> Option<&'static Arc<Resource>> {
    Scheme::built_in().by_gvk(group, version, kind)
}

/// The built-in resource of an object's `apiVersion` and `kind`.
pub fn by_api_version(api_version: &str, kind: &str) -> Option<&'static Arc<Resource>> {
    Scheme::built_in().by_api_version(api_version, kind)
}

/// Where a version stands among those of its group: stable ones first, then beta, then alpha, the
/// higher number first in each, and at last versions with names of another form.
fn version_rank(version: &str) -> (u8, std::cmp::Reverse<u32>, std::cmp::Reverse<u32>) {
    let text = version.strip_prefix('v').unwrap_or(version);
    let (major, stage, minor) = if let Some((major, minor)) = text.split_once("beta") {
        (major, 1, minor)
    } else if let Some((major, minor)) = text.split_once("alpha") {
        (major, 2, minor)
    } else {
        (text, 0, "")
    };
    let number = |digits: &str| std::cmp::Reverse(digits.parse().unwrap_or(0));
    let is_usual = version.starts_with('v') && major.parse::<u32>().is_ok();
    (if is_usual { stage } else { 3 }, number(major), number(minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_by_path_and_by_kind() {
        assert_eq!(by_gvr("", "v1", "pods").unwrap().kind, "Pod");
        assert_eq!(by_gvk("events.k8s.io", "v1", "Event").unwrap().storage.as_deref(), Some("core/events"));
        assert_eq!(by_api_version("coordination.k8s.io/v1", "Lease").unwrap().plural, "leases");
        assert!(by_gvr("apps", "v1", "pods").is_none());
    }

    #[test]
    fn the_core_group_comes_first_and_the_rest_in_discovery_order() {
        let order = [
            "v1",
            "apps/v1",
            "apps/v1beta2",
            "apps/v1beta1",
            "events.k8s.io/v1",
            "authentication.k8s.io/v1",
            "coordination.k8s.io/v1",
            "discovery.k8s.io/v1",
            "extensions/v1beta1",
        ];
        let served = Scheme::built_in().group_versions().iter().map(ToString::to_string);
        assert_eq!(served.filter(|name| order.contains(&name.as_str())).collect::<Vec<_>>(), order);
    }

    #[test]
    fn stable_versions_come_before_beta_and_alpha_ones() {
        let mut versions = ["v1alpha1", "first", "v1", "v2beta1", "v10", "v2", "v2beta2"];
        versions.sort_by_key(|v| version_rank(v));
        assert_eq!(versions, ["v10", "v2", "v1", "v2beta2", "v2beta1", "v1alpha1", "first"]);
    }

    #[test]
    fn no_two_rows_share_a_path_or_a_kind() {
        let rows = resources();
        for (i, a) in rows.iter().enumerate() {
            for b in &rows[i + 1..] {
                assert_ne!((&a.group, &a.version, &a.plural), (&b.group, &b.version, &b.plural));
                assert_ne!((&a.group, &a.version, &a.kind), (&b.group, &b.version, &b.kind));
            }
        }
    }

    #[test]
    fn every_kind_that_is_served_has_a_schema() {
        // What is only measured is of no type that Kubernetes itself has.
        for row in resources().iter().filter(|row| row.group != "metrics.k8s.io") {
            let message = crate::schema::message(&row.schema).unwrap();
            let (group, version, kind) = message.kind.unwrap();
            assert_eq!(kind, row.kind, "{row}");
            // Versions that Kubernetes has removed have the type of the one that is stored.
            assert!(
                row.version.contains("beta") || (group, version) == (&*row.group, &*row.version),
                "{row}"
            );
            for sub in &row.subresources {
                let gv = sub.group_version.clone().unwrap_or(row.group_version());
                let own = (sub.kind == row.kind).then_some(message);
                let message = own.or_else(|| crate::schema::kind(&gv.group, &gv.version, &sub.kind));
                // Options of a connection travel in the query; no object is read or written.
                let connects = sub.kind.ends_with("Options");
                assert!(message.is_some() || connects, "{row}/{}", sub.name);
            }
        }
    }

    #[test]
    fn a_scheme_grows_and_shrinks_without_touching_the_one_before() {
        let widget = Arc::new(Resource {
            group: "example.com".into(),
            version: "v1".into(),
            kind: "Widget".into(),
            plural: "widgets".into(),
            ..Resource::default()
        });
        let before = Scheme::built_in();
        let never = |_: &Resource| false;
        let grown = before.replaced(never, &[Arc::clone(&widget)]);
        assert_eq!(grown.by_api_version("example.com/v1", "Widget"), Some(&widget));
        let gv = grown.group_version("example.com", "v1").unwrap();
        assert_eq!(grown.resources_of(gv), [&*widget]);
        assert!(before.group_version("example.com", "v1").is_none());
        let kind = Resource { plural: "others".into(), ..(*widget).clone() };
        let same = grown.replaced(never, &[Arc::new(kind), widget]);
        assert_eq!(same.resources().len(), grown.resources().len(), "the path and the kind are taken");
        let shrunk = grown.replaced(|resource| resource.group == "example.com", &[]);
        assert_eq!(shrunk.group_versions(), before.group_versions());
    }

    #[test]
    fn verbs_are_read_as_they_are_written() {
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(verb.as_str()), Some(verb));
        }
        assert_eq!(Verb::parse("GET"), None);
    }

    #[test]
    fn every_row_is_named_consistently() {
        for row in resources() {
            assert_eq!(row.singular, row.kind.to_lowercase(), "{row}");
            assert!(row.schema.ends_with(&format!(".{}", row.kind)), "{row}");
            // Our own are views of what others write.
            let is_written = row.storage.is_some() && row.group != "sampan.dev";
            assert_eq!(is_written, row.serves(Verb::Update), "{row}");
            let verbs: Vec<_> = row.verbs.iter().map(|v| v.as_str()).collect();
            assert!(verbs.is_sorted(), "{row}");
            let names: Vec<_> = row.subresources.iter().map(|s| &s.name).collect();
            assert!(names.is_sorted(), "{row}");
        }
    }
}
