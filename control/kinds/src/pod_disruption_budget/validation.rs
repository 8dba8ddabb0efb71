//! Validation of a disruption budget.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::replicas::validation::{none_negative, not_above_100_percent, number_or_percent};
use crate::validation::checks::{Errors, one_of};
use crate::validation::conditions::conditions;
use crate::validation::selectors::label_selector;
use crate::validation::view::{member, opt_text, part};

const COUNTS: &[&str] = &["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];

/// Validates the spec, on creation and on update.
pub(super) fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    if part(spec, "minAvailable").is_some() && part(spec, "maxUnavailable").is_some() {
        let text = "minAvailable and maxUnavailable cannot be both set";
        out.push(FieldError::invalid(&path, spec.clone(), text));
    }
    for name in ["minAvailable", "maxUnavailable"] {
        if let Some(value) = part(spec, name) {
            let at = path.child(name);
            number_or_percent(value, &at, &mut out);
            not_above_100_percent(value, &at, &mut out);
        }
    }
    label_selector(member(spec, "selector"), &path.child("selector"), &mut out);
    if let Some(policy) = opt_text(spec, "unhealthyPodEvictionPolicy") {
        let known = &["AlwaysAllow", "IfHealthyBudget"];
        one_of(policy, known, &path.child("unhealthyPodEvictionPolicy"), &mut out);
    }
    out
}

/// Validates a status update.
pub(super) fn status(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (status, path) = (member(object, "status"), FieldPath::new("status"));
    conditions(status, &path, &mut out);
    none_negative(status, COUNTS, &path, &mut out);
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn a_budget_is_a_number_or_a_share_one_way_round() {
        for (given, expected) in [
            (json!({"minAvailable": 1, "selector": {}}), vec![]),
            (json!({"maxUnavailable": "100%"}), vec![]),
            (
                json!({"minAvailable": 1, "maxUnavailable": 1}),
                vec![
                    r#"spec: Invalid value: {"maxUnavailable":1,"minAvailable":1}: minAvailable and maxUnavailable cannot be both set"#,
                ],
            ),
            (
                json!({"minAvailable": -1}),
                vec!["spec.minAvailable: Invalid value: -1: must be greater than or equal to 0"],
            ),
            (
                json!({"maxUnavailable": "101%"}),
                vec![r#"spec.maxUnavailable: Invalid value: "101%": must not be greater than 100%"#],
            ),
            (
                json!({"unhealthyPodEvictionPolicy": "Never"}),
                vec![
                    r#"spec.unhealthyPodEvictionPolicy: Unsupported value: "Never": supported values: "AlwaysAllow", "IfHealthyBudget""#,
                ],
            ),
        ] {
            assert_eq!(texts(&spec(&json!({"spec": given}))), expected, "{given}");
        }
        assert_eq!(
            texts(&status(&json!({"status": {"currentHealthy": -1}}))),
            ["status.currentHealthy: Invalid value: -1: must be greater than or equal to 0"]
        );
    }
}
