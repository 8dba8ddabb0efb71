//! The columns that `kubectl get` shows for a claim.

use jiff::Timestamp;
use serde_json::Value;

use crate::storage_parts::{access_modes, class_of, or_unset, phase};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::validation::view::{member, text};

/// The columns of claims.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Status", "Whether the claim waits for a volume, has one, or has lost it."),
    column("Volume", "The volume that the claim is bound to."),
    column("Capacity", "How much the volume holds."),
    column("Access Modes", "The ways in which the volume can be mounted."),
    column("StorageClass", "Name of the StorageClass required by the claim."),
    column("VolumeAttributesClass", "Name of the VolumeAttributesClass that the claim asks for."),
    AGE,
    wide("VolumeMode", "Whether the volume has a file system or is a raw device."),
];

/// The cells of a claim. What a claim has is known once it has a volume.
pub(super) fn cells(claim: &Value, now: Timestamp) -> Vec<Value> {
    let (spec, status) = (member(claim, "spec"), member(claim, "status"));
    let volume = text(spec, "volumeName");
    let (capacity, modes) = if volume.is_empty() {
        (String::new(), String::new())
    } else {
        let capacity = text(member(status, "capacity"), "storage");
        // Kubernetes shows a missing capacity as zero.
        (if capacity.is_empty() { "0" } else { capacity }.to_owned(), access_modes(status))
    };
    vec![
        name(claim),
        phase(claim),
        volume.into(),
        capacity.into(),
        modes.into(),
        class_of(claim).into(),
        or_unset(spec, "volumeAttributesClassName"),
        age(claim, now),
        or_unset(spec, "volumeMode"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_before_and_after_it_has_a_volume() {
        let mut claim = json!({
            "metadata": {"name": "c", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "fast", "volumeMode": "Filesystem"},
            "status": {"phase": "Pending"},
        });
        let shown = |claim: &Value| {
            let cells = cells(claim, "2026-01-01T00:01:00Z".parse().unwrap());
            cells.iter().map(|cell| cell.as_str().unwrap().to_owned()).collect::<Vec<_>>().join("|")
        };
        assert_eq!(shown(&claim), "c|Pending||||fast|<unset>|60s|Filesystem");
        claim["spec"]["volumeName"] = json!("v");
        claim["status"] =
            json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]});
        assert_eq!(shown(&claim), "c|Bound|v|1Gi|RWO|fast|<unset>|60s|Filesystem");
        claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:01:00Z");
        assert!(shown(&claim).starts_with("c|Terminating|"));
    }
}
