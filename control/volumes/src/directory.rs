//! The directories that nodes keep for claims: their names, `VOLUME_NAMESPACE_CLAIM`, and the nodes' lists of them.

use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use crate::{names, volume};

/// The prefix of the names of provisioned volumes, and so of their directories.
pub const PREFIX: &str = "pvc-";
/// The longest name of a directory, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// A directory in a node's response to `GET /claimFolders`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Directory {
    /// Its path on the node.
    pub path: String,
    /// When it or one of its entries last changed, in seconds since 1970.
    pub modified: i64,
    /// Whether it has no entries.
    pub is_empty: bool,
    /// Whether it is the directory of a volume, or one of [`crate::data`].
    #[serde(skip_serializing_if = "Role::is_volume")]
    pub role: Role,
    /// The size of its files. Only a request with the query [`WITH_KEPT`] has it, and not for volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// What a directory is for. Only a request with a query lists others than those of volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is a volume's, or has been.
    #[default]
    Volume,
    /// A rollback may put it back.
    Copy,
    /// A rollback or a restore has replaced it.
    Replaced,
    /// It is a database that a restore has moved aside.
    Database,
    /// It has the keys that a restore has replaced.
    Keys,
    /// It has the stored MQTT messages of a workload that has left the node.
    Messages,
}

/// The query for the roles `Copy` and `Replaced`, without the sizes, which take time.
pub const WITH_COPIES: &str = "copies=true";
/// The query for all roles.
pub const WITH_KEPT: &str = "kept=true";

impl Role {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    fn is_volume(&self) -> bool {
        *self == Self::Volume
    }
}

/// The name of a new volume's directory.
pub fn name(volume: &str, namespace: &str, claim: &str) -> String {
    let mut name = format!("{volume}_{namespace}_{claim}");
    name.truncate(MAX_NAME_BYTES);
    name
}

/// The namespace and name of the claim for which a directory was created, unless its name was cut.
pub fn claim_of(path: &Path) -> Option<(&str, &str)> {
    let name = path.file_name()?.to_str().filter(|name| name.len() < MAX_NAME_BYTES)?;
    name.strip_prefix(PREFIX)?.split_once('_')?.1.split_once('_')
}

/// The API path of a node's list.
pub fn list_path(node: &str) -> String {
    format!("/api/v1/nodes/{node}/proxy/claimFolders")
}

impl Directory {
    /// See [`claim_of`].
    pub fn claim(&self) -> Option<(&str, &str)> {
        claim_of(Path::new(&self.path))
    }

    /// Whether a volume has this very path, or one below it.
    pub fn contains(&self, held: &PersistentVolume) -> bool {
        let Some(spec) = &held.spec else { return false };
        let path = spec.host_path.as_ref().map(|it| &it.path).or(spec.local.as_ref().map(|it| &it.path));
        path.is_some_and(|path| Path::new(path).starts_with(&self.path))
    }

    /// Whether a volume names this directory of a node, or something in it. Only the directory's own name is compared,
    /// because it moves with the node's storage directory.
    pub fn is_named_by(&self, node: &str, held: &PersistentVolume) -> bool {
        let Some((spec, name)) = held.spec.as_ref().zip(Path::new(&self.path).file_name()) else {
            return false;
        };
        let path = spec.host_path.as_ref().map(|it| &it.path).or(spec.local.as_ref().map(|it| &it.path));
        path.is_some_and(|path| Path::new(path).iter().any(|part| part == name))
            && volume::annotation(held, names::VOLUME_NODE).is_none_or(|own| own == node)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_tells_its_claim_unless_its_name_was_cut() {
        let long = name("pvc-1", "ns", &"c".repeat(253));
        for (name, claim) in
            [("pvc-1_ns_c", Some(("ns", "c"))), ("pvc-1", None), ("x_ns_c", None), (&long, None)]
        {
            assert_eq!(claim_of(&Path::new("/s").join(name)), claim, "{name}");
        }
    }

    #[test]
    fn a_directory_is_named_by_any_volume_that_leads_into_it() {
        let directory = Directory { path: "/new/pvc-1_ns_c".to_owned(), ..Directory::default() };
        for (source, path, node, expected) in [
            ("hostPath", "/old/pvc-1_ns_c", Some("n1"), true),
            ("hostPath", "/new/pvc-1_ns_c", Some("n2"), false),
            ("hostPath", "/new/pvc-1_ns_c2", Some("n1"), false),
            ("local", "/new/pvc-1_ns_c/part", None, true),
        ] {
            let annotations = node.map(|node| json!({names::VOLUME_NODE: node}));
            let held = json!({"metadata": {"annotations": annotations}, "spec": {source: {"path": path}}});
            assert_eq!(
                directory.is_named_by("n1", &serde_json::from_value(held).unwrap()),
                expected,
                "{path}"
            );
        }
    }
}
