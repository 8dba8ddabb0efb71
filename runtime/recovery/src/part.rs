//! The descriptions of a backup's parts. Their JSON is part of the format of backups.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use k8s_openapi::api::core::v1::PersistentVolumeClaimSpec;
use sampan_bundle::Digest;
use serde::{Deserialize, Serialize};

use crate::shared::Reference;

/// The server's images, with the paths in their directory that count. A small machine may be unable to compile its code again, and
/// the bundle that has brought it may be gone.
pub(crate) const IMAGES: (&str, &[&str]) =
    ("images", &["index.json", "index.copy.json", "blobs", "volumes", "compiled/key", "compiled/code"]);

/// The directories of a server that a backup has, each with the paths in it that count. No paths stand for all.
pub(crate) const DIRECTORIES: [(&str, &[&str]); 3] = [
    IMAGES,
    // Without its files, a server would prune the objects of these manifests.
    (sampan_manifests::DIRECTORY, &[]),
    ("static-pods", &[]),
];

/// What a part of a backup is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Part {
    /// A claim's directory, as a stream of `sampan-archive`; without bytes if no pod has used it yet.
    Claim(Box<SavedClaim>),
    /// A bundle as its file.
    Bundle {
        /// The name of its Release.
        release: String,
        /// Its digest.
        digest: Digest,
    },
    /// One of the server's own directories, as a stream of `sampan-archive`.
    Directory(String),
    /// The beginning of the parts, which has failed if they could not be chosen.
    Listing,
}

/// A claim as it was at a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedClaim {
    /// Its namespace and name.
    pub name: ClaimName,
    /// The node of its directory; empty if it has none.
    pub node: String,
    /// The path of its volume.
    pub path: String,
    /// Whether sampan has provisioned that directory.
    pub is_provisioned: bool,
    /// Its labels, to create it again.
    pub labels: BTreeMap<String, String>,
    /// Its spec, for the same purpose.
    pub spec: PersistentVolumeClaimSpec,
}

/// The namespace and the name of a claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClaimName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl FromStr for ClaimName {
    type Err = String;

    /// Parses `NAMESPACE/NAME`, or `NAME` in the namespace `default`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        let is_valid = sampan_api::names::is_dns1123_label(namespace).is_empty()
            && sampan_api::names::is_dns1123_subdomain(name).is_empty();
        if !is_valid {
            return Err(format!("{text:?} is not a claim: expected NAMESPACE/NAME"));
        }
        Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() })
    }
}

impl fmt::Display for ClaimName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl Part {
    /// Its description in a backup: a line with its name, one with the reference to its shared file if it has one, and its JSON.
    pub(crate) fn describe(&self, shared: Option<&Reference>) -> String {
        let reference = shared.map(|reference| format!("{}\n", serde_json::json!(reference)));
        format!("{self}\n{}{}", reference.unwrap_or_default(), serde_json::json!(self))
    }

    /// The reverse of [`Self::describe`].
    pub(crate) fn parse(description: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(description.rsplit(|byte| *byte == b'\n').next().unwrap_or_default())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(claim) => write!(f, "claim {}", claim.name),
            Self::Bundle { release, digest } => {
                write!(f, "bundle {} of release {release}", digest.hex().get(..12).unwrap_or_default())
            }
            Self::Directory(name) => write!(f, "directory {name}"),
            Self::Listing => f.write_str("the list of claims and bundles"),
        }
    }
}
