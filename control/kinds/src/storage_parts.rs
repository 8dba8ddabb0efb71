//! What volumes, claims and storage classes have in common when they are shown and checked.

use serde_json::Value;

use crate::validation::view::{member, text, texts, walk};

/// The annotation that named a storage class before there was a field for it.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Access modes and how they are abbreviated, in the order in which they are shown.
const ACCESS_MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

/// `RWO,ROX`: the access modes of a spec or a status.
pub(super) fn access_modes(at: &Value) -> String {
    let has = |mode: &str| texts(at, "accessModes").any(|found| found == mode);
    let found: Vec<&str> =
        ACCESS_MODES.iter().filter(|(mode, _)| has(mode)).map(|(_, short)| *short).collect();
    found.join(",")
}

/// The storage class of a volume or claim; empty where it has none.
pub fn class_of(object: &Value) -> &str {
    match text(walk(object, &["metadata", "annotations"]), CLASS_ANNOTATION) {
        "" => text(member(object, "spec"), "storageClassName"),
        annotated => annotated,
    }
}

/// A string, or what kubectl shows of a field that is not set.
pub(super) fn or_unset(at: &Value, name: &str) -> Value {
    crate::strategy::columns::or(text(at, name), "<unset>")
}

/// The phase, but for an object that is being deleted.
pub(super) fn phase(object: &Value) -> Value {
    if member(member(object, "metadata"), "deletionTimestamp").is_null() {
        text(member(object, "status"), "phase").into()
    } else {
        "Terminating".into()
    }
}
