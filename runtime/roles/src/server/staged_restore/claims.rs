//! Tells a node which claims have had data, so that no pod begins with an empty directory after a restore.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolume;
use sampan_kubelet::paths::Paths;
use sampan_kubelet::volumes::claim_directories::ClaimDirectories;
use sampan_recovery::Survey;
use sampan_recovery::machine::Machine;
use sampan_volumes::volume;
use serde::{Deserialize, Serialize};

/// How many claims a sentence names.
const MAX_NAMED: usize = 20;

/// The first names, for a sentence.
#[must_use]
pub fn list(names: &[String]) -> String {
    let named = names.get(..MAX_NAMED).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// The claims that a snapshot has completely.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SavedClaims {
    /// Whether the snapshot was saved with data.
    has_data: bool,
    /// The names of those that a pod has used, and of the others.
    used: BTreeSet<String>,
    unused: BTreeSet<String>,
    /// The paths of the used ones that belong on this machine.
    own_paths: Vec<String>,
}

impl SavedClaims {
    /// The claims of a snapshot that is restored on the machine which takes the place of `node`.
    pub(super) fn of(survey: &Survey, node: &str) -> Self {
        let mut claims = Self { has_data: survey.summary.has_parts(), ..Self::default() };
        for (saved, claim) in survey.claims().filter(|(saved, _)| saved.failure.is_none()) {
            if saved.report.is_none() {
                claims.unused.insert(claim.name.to_string());
                continue;
            }
            claims.used.insert(claim.name.to_string());
            if claim.is_provisioned && claim.node == node {
                claims.own_paths.push(claim.path.clone());
            }
        }
        claims
    }

    pub(super) fn has_data(&self) -> bool {
        self.has_data
    }

    /// Makes the pods of this node's claims wait if they have no data here, given the `volumes` of the restored database. Returns
    /// sentences about the claims that the snapshot lacks.
    pub(super) fn mark(
        &self,
        machine: &Machine,
        volumes: Option<&[PersistentVolume]>,
        is_successor: bool,
    ) -> std::io::Result<Vec<String>> {
        let Machine { data_dir, storage_dir, node } = machine;
        let directories =
            ClaimDirectories::new(storage_dir, Paths::new(&data_dir.join("kubelet")).used_volumes());
        for path in &self.own_paths {
            directories.mark_restored(path)?;
        }
        let Some(volumes) = volumes else {
            return Ok(vec![
                "WARNING: the volumes are encrypted, so it is unknown which claims lack their data here"
                    .to_owned(),
            ]);
        };
        let mut lost = Vec::new();
        let mut untouched = Vec::new();
        for held in volumes {
            let claim =
                volume::claim_ref(held).and_then(|claim| claim.namespace.as_ref().zip(claim.name.as_ref()));
            let Some(name) = claim.map(|(namespace, name)| format!("{namespace}/{name}")) else { continue };
            if self.unused.contains(&name) {
                continue;
            }
            let uid = held.metadata.uid.as_deref().unwrap_or_default();
            let is_here = volume::provisioned_on(held) == Some(node);
            let is_lost = match volume::path(held) {
                Some(path) if is_here => directories.expect(&machine.own_path(path), uid)?,
                _ => false,
            };
            if is_lost {
                lost.push(name);
            } else if !self.used.contains(&name) {
                untouched.push(name);
            }
        }
        let mut lines = Vec::new();
        if !untouched.is_empty() {
            lines.push(format!(
                "The snapshot lacks the data of these claims, which keep what they have: {}",
                list(&untouched)
            ));
        }
        if !lost.is_empty() {
            lines.push(format!(
                "WARNING: these claims have no data, neither in the snapshot nor in {}: {}. Their pods wait. Copy their \
                 directories there; or, once the server runs, use 'sampan snapshot restore FILE --claim NAMESPACE/NAME' with \
                 another snapshot, or 'sampan volume recreate NAMESPACE/NAME' to begin empty.",
                storage_dir.display(), list(&lost) ));
            if is_successor && !self.has_data {
                lines.push(format!("If this machine's name is not {node}, first give it the volumes: sampan node replace {node} NAME"));
            }
        }
        Ok(lines)
    }
}
