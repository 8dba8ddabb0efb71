//! Validation of persistent volume claims.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::quantity::Quantity;
use serde_json::Value;

use crate::storage_parts::CLASS_ANNOTATION;
use crate::validation::checks::{Errors, immutable};
use crate::validation::resources::{quantity_of, quantity_value};
use crate::validation::view::{map, member, restore, same, set, text, walk};
use crate::validation::volumes::claim::claim_spec;

const IMMUTABLE: &str = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";

/// Validates a claim.
pub(super) fn spec(claim: &Value) -> Vec<FieldError> {
    let mut out = Errors::new();
    claim_spec(member(claim, "spec"), &FieldPath::new("spec"), &mut out);
    out
}

/// Validates an updated claim: it may be given its volume and a class once, and a bound one may
/// grow.
pub(super) fn change(claim: &Value, old: &Value) -> Vec<FieldError> {
    let mut out = spec(claim);
    let path = FieldPath::new("spec");
    let (mut new, before) = (member(claim, "spec").clone(), member(old, "spec"));
    if text(before, "volumeName").is_empty() {
        restore(&mut new, before, "volumeName");
    }
    let annotation = |claim| text(walk(claim, &["metadata", "annotations"]), CLASS_ANNOTATION).to_owned();
    if member(before, "storageClassName").is_null() && annotation(old).is_empty() {
        restore(&mut new, before, "storageClassName");
    }
    if annotation(claim) != annotation(old) {
        let path = FieldPath::new("metadata").child("annotations").key(CLASS_ANNOTATION);
        immutable(&annotation(claim).into(), &annotation(old).into(), &path, &mut out);
    }
    if text(member(claim, "status"), "phase") == "Bound" {
        let asked = walk(before, &["resources", "requests", "storage"]).clone();
        set(&mut new, &["resources", "requests", "storage"], asked);
        restore(&mut new, before, "volumeAttributesClassName");
    }
    if !same(&new, before) {
        out.push(FieldError::forbidden(&path, IMMUTABLE));
    }
    size(claim, old, &path.child("resources").child("requests").child("storage"), &mut out);
    out
}

/// Checks that a request is lowered only while it stays above the claim's capacity.
fn size(claim: &Value, old: &Value, path: &FieldPath, out: &mut Errors) {
    let asked = |claim| quantity_of(walk(claim, &["spec", "resources", "requests"]), "storage");
    let (Some(now), Some(before)) = (asked(claim), asked(old)) else { return };
    let has = quantity_of(walk(old, &["status", "capacity"]), "storage").unwrap_or(Quantity::ZERO);
    if now < before && (now <= has || has.is_zero()) {
        out.push(FieldError::forbidden(path, "field can not be less than status.capacity"));
    }
}

/// Validates the status of a claim.
pub(super) fn status(claim: &Value) -> Vec<FieldError> {
    let mut out = Errors::new();
    let path = FieldPath::new("status").child("capacity");
    for (name, value) in map(member(claim, "status"), "capacity") {
        quantity_value(name, value, &path.key(name), &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    fn claim(spec: Value, phase: &str) -> Value {
        let mut base =
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
        for (name, value) in spec.as_object().unwrap() {
            base[name] = value.clone();
        }
        json!({"spec": base, "status": {"phase": phase, "capacity": {"storage": "2Gi"}}})
    }

    #[test]
    fn a_claim_is_given_its_volume_once_and_may_grow() {
        let size = |size: &str| json!({"resources": {"requests": {"storage": size}}});
        let forbidden = format!("spec: Forbidden: {IMMUTABLE}");
        for (new, old, phase, expected) in [
            (json!({"volumeName": "v"}), json!({}), "Pending", vec![]),
            (json!({"volumeName": "w"}), json!({"volumeName": "v"}), "Bound", vec![forbidden.clone()]),
            (json!({"storageClassName": "a"}), json!({}), "Pending", vec![]),
            (
                json!({"storageClassName": "a"}),
                json!({"storageClassName": ""}),
                "Pending",
                vec![forbidden.clone()],
            ),
            (json!({"accessModes": ["ReadOnlyMany"]}), json!({}), "Bound", vec![forbidden.clone()]),
            (size("3Gi"), json!({}), "Bound", vec![]),
            (size("3Gi"), json!({}), "Pending", vec![forbidden]),
            (
                size("1Gi"),
                json!({}),
                "Bound",
                vec![
                    "spec.resources.requests.storage: Forbidden: field can not be less than status.capacity"
                        .to_owned(),
                ],
            ),
            (size("3Gi"), size("4Gi"), "Bound", vec![]),
        ] {
            let found = texts(&change(&claim(new.clone(), phase), &claim(old.clone(), phase)));
            assert_eq!(found, expected, "{old} -> {new} {phase}");
        }
    }
}
