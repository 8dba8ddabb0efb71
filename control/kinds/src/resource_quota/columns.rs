//! The columns that `kubectl get` shows for a quota: used and allowed, requests apart from limits.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{map, member, text};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Request", "Request represents a minimum amount of cpu/memory that a container may consume."),
    column(
        "Limit",
        "Limits control the maximum amount of cpu/memory that a container may use independent of contention on the node.",
    ),
    AGE,
];

/// The cells.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let status = member(object, "status");
    let (mut requests, mut limits) = (Vec::new(), Vec::new());
    for (name, hard) in map(status, "hard") {
        let used = Some(text(member(status, "used"), name)).filter(|used| !used.is_empty()).unwrap_or("0");
        let cell = format!("{name}: {used}/{}", hard.as_str().unwrap_or_default());
        if name.starts_with("limits.") { limits.push(cell) } else { requests.push(cell) }
    }
    vec![name(object), requests.join(", ").into(), limits.join(", ").into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_and_limits_have_cells_of_their_own() {
        let quota = json!({
            "metadata": {"name": "q", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "status": {"hard": {"pods": "5", "limits.cpu": "2", "requests.cpu": "1"}, "used": {"pods": "1"}},
        });
        let cells = cells(&quota, "2026-01-01T00:00:05Z".parse().unwrap());
        assert_eq!(
            cells,
            [json!("q"), json!("pods: 1/5, requests.cpu: 0/1"), json!("limits.cpu: 0/2"), json!("5s")]
        );
    }
}
