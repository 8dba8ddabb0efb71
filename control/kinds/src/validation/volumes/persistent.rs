//! The sources of persistent volumes. Most are checked as those of pods are.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::{Check, SOURCES, Volume, storage};
use crate::validation::checks::{Errors, no_backsteps, required};
use crate::validation::view::{list, part, text};

/// Every source, in the order in which Kubernetes looks at them.
const PERSISTENT: &[&str] = &[
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

/// Those that nodes mount.
const MOUNTED: [&str; 2] = ["hostPath", "local"];

/// The names of all sources.
pub(crate) fn sources() -> impl Iterator<Item = &'static str> {
    PERSISTENT.iter().copied()
}

/// Checks that a volume has one source, and what it says.
pub(crate) fn source(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let mut found = false;
    for name in sources() {
        let Some(source) = part(spec, name) else { continue };
        if found {
            let text = "may not specify more than 1 volume type";
            out.push(FieldError::forbidden(&path.child(name), text));
        } else if let Some(check) = check(name) {
            check(&Volume { source, pod: None }, &path.child(name), out);
        }
        found = true;
    }
    if !found {
        out.push(FieldError::required(path, "must specify a volume type"));
    }
}

fn check(name: &str) -> Option<Check> {
    match name {
        "local" => Some(local),
        "csi" => Some(csi),
        _ => SOURCES.iter().find(|source| source.0 == name).map(|source| source.3),
    }
}

fn local(volume: &Volume<'_>, path: &FieldPath, out: &mut Errors) {
    required(volume.source, "path", path, out);
    no_backsteps(text(volume.source, "path"), &path.child("path"), out);
}

fn csi(volume: &Volume<'_>, path: &FieldPath, out: &mut Errors) {
    storage::csi(volume, path, out);
    required(volume.source, "volumeHandle", path, out);
}

/// Warnings about a volume's fields without effect.
pub(crate) fn warnings(spec: &Value) -> Vec<String> {
    let mut out: Vec<String> = sources()
        .filter(|source| part(spec, source).is_some() && !MOUNTED.contains(source))
        .map(|source| {
            format!("spec.{source}: volumes of this type are not supported: pods that use it do not start")
        })
        .collect();
    if !list(spec, "mountOptions").is_empty() {
        out.push("spec.mountOptions: have no effect on node-local directories".to_owned());
    }
    out
}
