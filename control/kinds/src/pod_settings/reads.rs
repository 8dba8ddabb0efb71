//! Which keys of which ConfigMaps and Secrets a pod reads, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use crate::validation::view::{is_set, list, map, member, opt_text, part, text};

/// Settings that reach a pod in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Files that running containers mount by `subPath`.
    SubPaths,
    /// Variables, and the files of init containers.
    Start,
    /// Whole volumes, which the node updates while containers run.
    Volumes,
}

/// The kind of a [`Source`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceKind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
}

/// A ConfigMap or Secret in the pod's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    /// Its kind.
    pub kind: SourceKind,
    /// Its name.
    pub name: String,
}

/// What must exist for the pod to work. In place of a file whose key is missing, the node mounts an empty directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Required {
    Nothing,
    Object,
    Key,
}

/// A pod's use of a source. Stored hashes depend on the order of these values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Read {
    /// The object that is read.
    pub source: Source,
    /// How the values reach the pod.
    pub group: Group,
    /// `None` stands for all keys.
    key: Option<String>,
    required: Required,
}

impl Group {
    /// All groups.
    pub const ALL: [Self; 3] = [Self::SubPaths, Self::Start, Self::Volumes];

    /// Its name in annotations.
    pub fn name(self) -> &'static str {
        match self {
            Self::SubPaths => "sub-paths",
            Self::Start => "start",
            Self::Volumes => "volumes",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|group| group.name() == name)
    }
}

impl SourceKind {
    /// The kind's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
        }
    }
}

impl Read {
    /// The read of a reference, such as a `configMapKeyRef` or the `secret` of a volume.
    fn new(group: Group, kind: SourceKind, reference: &Value, key: Option<&str>) -> Self {
        let name = opt_text(reference, "secretName").unwrap_or_else(|| text(reference, "name"));
        let required = match key {
            _ if is_set(reference, "optional") => Required::Nothing,
            None => Required::Object,
            Some(_) => Required::Key,
        };
        Self { source: Source { kind, name: name.to_owned() }, group, key: key.map(str::to_owned), required }
    }

    /// The key that is read; `None` stands for all keys.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The keys and values that the pod gets, given the source if it exists; `None` if it lacks one that it requires.
    pub fn values<'a>(&self, found: Option<&'a Value>) -> Option<BTreeMap<&'a str, &'a str>> {
        let Some(found) = found else {
            return (self.required == Required::Nothing).then(BTreeMap::new);
        };
        let entries = map(found, "data").iter().chain(map(found, "binaryData"));
        let values: BTreeMap<_, _> = entries
            .filter(|(key, _)| self.key.as_ref().is_none_or(|wanted| wanted == *key))
            .map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()))
            .collect();
        let lacks_key = self.required == Required::Key && values.is_empty();
        (!lacks_key).then_some(values)
    }
}

/// All that a pod, or the pods of a template, read.
pub fn reads(pod: &Value) -> BTreeSet<Read> {
    let spec = member(pod, "spec");
    let mut found = BTreeSet::new();
    for field in ["initContainers", "containers"] {
        for container in list(spec, field) {
            add_variables(container, &mut found);
            let keeps_running = field == "containers" || text(container, "restartPolicy") == "Always";
            for mount in list(container, "volumeMounts") {
                let is_whole = text(mount, "subPath").is_empty() && text(mount, "subPathExpr").is_empty();
                let group = match (keeps_running, is_whole) {
                    (false, _) => Group::Start,
                    (true, false) => Group::SubPaths,
                    (true, true) => Group::Volumes,
                };
                let is_mounted = |volume: &&Value| text(volume, "name") == text(mount, "name");
                if let Some(volume) = list(spec, "volumes").iter().find(is_mounted) {
                    // A `subPathExpr` may differ between pods, so all of its volume counts.
                    add_files(group, volume, text(mount, "subPath"), &mut found);
                }
            }
        }
    }
    found
}

/// The references to a ConfigMap and to a Secret in the two fields with these names.
fn references<'a>(parent: &'a Value, fields: [&'a str; 2]) -> impl Iterator<Item = (SourceKind, &'a Value)> {
    let kinds = [SourceKind::ConfigMap, SourceKind::Secret].into_iter();
    kinds.zip(fields).filter_map(move |(kind, field)| Some((kind, part(parent, field)?)))
}

fn add_variables(container: &Value, found: &mut BTreeSet<Read>) {
    for variable in list(container, "env") {
        for (kind, reference) in
            references(member(variable, "valueFrom"), ["configMapKeyRef", "secretKeyRef"])
        {
            found.insert(Read::new(Group::Start, kind, reference, Some(text(reference, "key"))));
        }
    }
    for source in list(container, "envFrom") {
        for (kind, reference) in references(source, ["configMapRef", "secretRef"]) {
            found.insert(Read::new(Group::Start, kind, reference, None));
        }
    }
}

/// Adds the keys whose files are at or below a path of a volume.
fn add_files(group: Group, volume: &Value, sub_path: &str, found: &mut BTreeSet<Read>) {
    let mounted = Path::new("/").join(sub_path);
    let projected = list(member(volume, "projected"), "sources");
    let parents = std::iter::once(volume).chain(projected);
    for (kind, reference) in parents.flat_map(|parent| references(parent, ["configMap", "secret"])) {
        let items = list(reference, "items");
        for item in items {
            if Path::new("/").join(text(item, "path")).starts_with(&mounted) {
                found.insert(Read::new(group, kind, reference, Some(text(item, "key"))));
            }
        }
        if items.is_empty() {
            let key = mounted.file_name().and_then(|name| name.to_str());
            let mut read = Read::new(group, kind, reference, key);
            if !projected.is_empty() {
                // Another source may have the key.
                read.required = read.required.min(Required::Object);
            }
            found.insert(read);
        }
    }
}
