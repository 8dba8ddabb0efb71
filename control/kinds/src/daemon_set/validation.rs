//! Validation of a daemon set.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::replicas::validation::{
    none_negative, not_above_100_percent, number_or_percent, selected_template, value_of,
};
use crate::validation::checks::Errors;
use crate::validation::view::{member, part, text};

/// Validates the spec, on creation and on update.
pub(super) fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    selected_template(spec, &path, ["daemonset", "DaemonSet"], &mut out);
    none_negative(spec, &["minReadySeconds"], &path, &mut out);
    strategy(member(spec, "updateStrategy"), &path.child("updateStrategy"), &mut out);
    none_negative(spec, &["revisionHistoryLimit"], &path, &mut out);
    out
}

fn strategy(strategy: &Value, path: &FieldPath, out: &mut Errors) {
    let at = path.child("rollingUpdate");
    match (text(strategy, "type"), part(strategy, "rollingUpdate")) {
        ("OnDelete", _) => {}
        ("RollingUpdate", Some(rolling)) => rolling_update(rolling, &at, out),
        ("RollingUpdate", None) => out.push(FieldError::required(&at, "")),
        _ => out.push(FieldError::not_supported(path, strategy.clone(), &["RollingUpdate", "OnDelete"])),
    }
}

fn rolling_update(rolling: &Value, path: &FieldPath, out: &mut Errors) {
    for name in ["maxUnavailable", "maxSurge"] {
        number_or_percent(member(rolling, name), &path.child(name), out);
        not_above_100_percent(member(rolling, name), &path.child(name), out);
    }
    let value = |name: &str| value_of(member(rolling, name));
    match (value("maxUnavailable"), value("maxSurge")) {
        (0, 0) => {
            let text = "cannot be 0 when maxSurge is 0";
            out.push(FieldError::required(&path.child("maxUnavailable"), text));
        }
        (0, _) | (_, 0) => {}
        _ => {
            let text = "may not be set when maxUnavailable is non-zero";
            out.push(FieldError::invalid(&path.child("maxSurge"), member(rolling, "maxSurge").clone(), text));
        }
    }
}

/// Validates a status update.
pub(super) fn status(object: &Value) -> Errors {
    let mut out = Errors::new();
    let counts = [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ];
    none_negative(member(object, "status"), &counts, &FieldPath::new("status"), &mut out);
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{made, web};
    use crate::validation::testing::texts;

    #[test]
    fn what_is_wrong_is_named_in_kubernetes_words() {
        let rolling = |unavailable: Value, surge: Value| {
            json!({"updateStrategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}}})
        };
        for (change, expected) in [
            (json!({}), None),
            (rolling(json!(0), json!("20%")), None),
            (json!({"updateStrategy": {"type": "OnDelete"}}), None),
            (
                rolling(json!(1), json!(1)),
                Some(
                    "spec.updateStrategy.rollingUpdate.maxSurge: Invalid value: 1: may not be set when maxUnavailable is non-zero",
                ),
            ),
            (
                rolling(json!(0), json!(0)),
                Some(
                    "spec.updateStrategy.rollingUpdate.maxUnavailable: Required value: cannot be 0 when maxSurge is 0",
                ),
            ),
            (
                json!({"selector": {}}),
                Some("spec.selector: Invalid value: {}: empty selector is invalid for daemonset"),
            ),
        ] {
            let object = made("apps", "daemonsets", "DaemonSet", &web(), &change);
            assert_eq!(texts(&spec(&object)), expected.into_iter().collect::<Vec<_>>(), "{change}");
        }
    }
}
