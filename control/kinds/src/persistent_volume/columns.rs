//! The columns that `kubectl get` shows for a persistent volume.

use jiff::Timestamp;
use serde_json::Value;

use crate::storage_parts::{access_modes, class_of, or_unset, phase};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::validation::view::{member, part, text, walk};

/// The columns of persistent volumes.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Capacity", "How much the volume holds."),
    column("Access Modes", "The ways in which the volume can be mounted."),
    column("Reclaim Policy", "What becomes of the volume when its claim is deleted."),
    column("Status", "Whether the volume is available, bound to a claim, or released by a claim."),
    column("Claim", "The claim that the volume is bound to, or is kept for."),
    column("StorageClass", "Name of StorageClass to which this persistent volume belongs."),
    column(
        "VolumeAttributesClass",
        "Name of the VolumeAttributesClass to which this persistent volume belongs.",
    ),
    column("Reason", "Why the volume has failed, where it has."),
    AGE,
    wide("VolumeMode", "Whether the volume has a file system or is a raw device."),
];

/// The cells of a persistent volume.
pub(super) fn cells(volume: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(volume, "spec");
    let claim = part(spec, "claimRef");
    let claim = claim.map(|claim| format!("{}/{}", text(claim, "namespace"), text(claim, "name")));
    vec![
        name(volume),
        text(walk(spec, &["capacity"]), "storage").into(),
        access_modes(spec).into(),
        text(spec, "persistentVolumeReclaimPolicy").into(),
        phase(volume),
        claim.unwrap_or_default().into(),
        class_of(volume).into(),
        or_unset(spec, "volumeAttributesClassName"),
        text(member(volume, "status"), "reason").into(),
        age(volume, now),
        or_unset(spec, "volumeMode"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bound_volume() {
        let volume = json!({
            "metadata": {"name": "v", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadOnlyMany", "ReadWriteOnce"],
                "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "n", "name": "c"},
                "storageClassName": "fast", "volumeMode": "Filesystem"},
            "status": {"phase": "Bound"},
        });
        let shown = cells(&volume, "2026-01-01T00:01:00Z".parse().unwrap());
        let shown: Vec<&str> = shown.iter().map(|cell| cell.as_str().unwrap()).collect();
        assert_eq!(
            shown,
            ["v", "1Gi", "RWO,ROX", "Delete", "Bound", "n/c", "fast", "<unset>", "", "60s", "Filesystem"]
        );
    }
}
