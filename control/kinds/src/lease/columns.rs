//! The columns that `kubectl get` shows for a lease.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{member, text};

/// The columns of leases.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Holder",
        "holderIdentity contains the identity of the holder of a current lease. If Coordinated Leader Election is used, the holder identity must be equal to the elected LeaseCandidate.metadata.name field.",
    ),
    AGE,
];

/// The cells of a lease.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![name(object), text(member(object, "spec"), "holderIdentity").into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lease_shows_its_holder() {
        let now = "2025-01-03T00:00:00Z".parse().unwrap();
        let object = json!({
            "metadata": {"name": "n", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "spec": {"holderIdentity": "h"},
        });
        assert_eq!(cells(&object, now), [json!("n"), json!("h"), json!("2d")]);
    }
}
