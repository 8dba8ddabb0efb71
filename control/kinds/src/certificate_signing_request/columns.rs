//! The columns that `kubectl get` shows for a request for a certificate.

use jiff::{SignedDuration, Timestamp};
use sampan_api::time::duration;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or};
use crate::validation::view::{int, list, member, text};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    AGE,
    column("SignerName", "SignerName indicates the requested signer."),
    column("Requestor", "Username contains the name of the user that created the request."),
    column("RequestedDuration", "How long the certificate was asked to be valid."),
    column("Condition", "Conditions applied to the request, and whether it has its certificate."),
];

/// The cells.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let (spec, status) = (member(object, "spec"), member(object, "status"));
    let duration = int(spec, "expirationSeconds").map(SignedDuration::from_secs).map(duration::human);
    vec![
        name(object),
        age(object, now),
        or(text(spec, "signerName"), "<none>"),
        or(text(spec, "username"), "<none>"),
        or(&duration.unwrap_or_default(), "<none>"),
        condition(status).into(),
    ]
}

fn condition(status: &Value) -> String {
    let has = |kind: &str| list(status, "conditions").iter().any(|condition| text(condition, "type") == kind);
    let mut words = match (has("Denied"), has("Approved")) {
        (true, _) => vec!["Denied"],
        (_, true) => vec!["Approved"],
        _ => vec!["Pending"],
    };
    if has("Failed") {
        words.push("Failed");
    }
    if !text(status, "certificate").is_empty() {
        words.push("Issued");
    }
    words.join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_is_pending_until_it_is_decided_and_signed() {
        for (status, expected) in [
            (json!({}), "Pending"),
            (json!({"conditions": [{"type": "Approved"}]}), "Approved"),
            (json!({"conditions": [{"type": "Approved"}], "certificate": "YQ=="}), "Approved,Issued"),
            (json!({"conditions": [{"type": "Denied"}]}), "Denied"),
        ] {
            assert_eq!(condition(&status), expected);
        }
    }
}
