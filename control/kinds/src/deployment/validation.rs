//! Validation of a deployment.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::{Value, json};

use crate::replicas::validation::{
    counts, none_negative, not_above_100_percent, number_or_percent, selected_template, value_of,
};
use crate::validation::checks::Errors;
use crate::validation::view::{int, member, part, text};

const STRATEGIES: &[&str] = &["Recreate", "RollingUpdate"];

/// Validates the spec, on creation and on update.
pub(super) fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    none_negative(spec, &["replicas"], &path, &mut out);
    selected_template(spec, &path, ["deployment", "ReplicaSet"], &mut out);
    strategy(member(spec, "strategy"), &path.child("strategy"), &mut out);
    none_negative(
        spec,
        &["minReadySeconds", "revisionHistoryLimit", "progressDeadlineSeconds"],
        &path,
        &mut out,
    );
    if let Some(deadline) = int(spec, "progressDeadlineSeconds")
        && deadline <= int(spec, "minReadySeconds").unwrap_or_default()
    {
        let text = "must be greater than minReadySeconds";
        out.push(FieldError::invalid(&path.child("progressDeadlineSeconds"), deadline, text));
    }
    out
}

/// Validates a status update.
pub(super) fn status(object: &Value, old: &Value) -> Errors {
    let mut out = Errors::new();
    let status = member(object, "status");
    counts(status, &["updatedReplicas", "readyReplicas", "availableReplicas"], &mut out);
    let path = FieldPath::new("status");
    none_negative(status, &["unavailableReplicas", "collisionCount"], &path, &mut out);
    let collisions = |object: &Value| int(member(object, "status"), "collisionCount");
    if collisions(old).is_some_and(|before| collisions(object).is_none_or(|now| now < before)) {
        let now = collisions(object).unwrap_or_default();
        out.push(FieldError::invalid(&path.child("collisionCount"), now, "cannot be decremented"));
    }
    out
}

fn strategy(strategy: &Value, path: &FieldPath, out: &mut Errors) {
    let rolling = part(strategy, "rollingUpdate");
    let at = path.child("rollingUpdate");
    match (text(strategy, "type"), rolling) {
        ("Recreate", None) => {}
        ("Recreate", Some(_)) => {
            out.push(FieldError::forbidden(&at, "may not be specified when strategy `type` is 'Recreate'"));
        }
        ("RollingUpdate", Some(rolling)) => rolling_update(rolling, &at, out),
        ("RollingUpdate", None) => {
            out.push(FieldError::required(&at, "this should be defaulted and never be nil"));
        }
        (kind, _) => {
            let value = json!({"Type": kind, "RollingUpdate": rolling});
            out.push(FieldError::not_supported(path, value, STRATEGIES));
        }
    }
}

fn rolling_update(rolling: &Value, path: &FieldPath, out: &mut Errors) {
    let (missing, surplus) = (member(rolling, "maxUnavailable"), member(rolling, "maxSurge"));
    let at = path.child("maxUnavailable");
    number_or_percent(missing, &at, out);
    number_or_percent(surplus, &path.child("maxSurge"), out);
    if value_of(missing) == 0 && value_of(surplus) == 0 {
        out.push(FieldError::invalid(&at, missing.clone(), "may not be 0 when `maxSurge` is 0"));
    }
    not_above_100_percent(missing, &at, out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::deployment;
    use crate::validation::testing::texts;

    #[test]
    fn a_sound_deployment_is_accepted() {
        assert_eq!(texts(&spec(&deployment(&json!({})))), [""; 0]);
        for (unavailable, surge) in
            [(json!(0), json!(1)), (json!("100%"), json!(0)), (json!(3), json!("150%"))]
        {
            let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
            let object =
                deployment(&json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}));
            assert_eq!(texts(&spec(&object)), [""; 0], "{object}");
        }
    }

    #[test]
    fn what_is_wrong_is_named_in_kubernetes_words() {
        let rolling = |unavailable: Value, surge: Value| {
            json!({"strategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}}})
        };
        for (change, expected) in [
            (json!({"replicas": -1}), "spec.replicas: Invalid value: -1: must be greater than or equal to 0"),
            (
                json!({"selector": {}}),
                "spec.selector: Invalid value: {}: empty selector is invalid for deployment",
            ),
            (
                json!({"selector": {"matchLabels": {"app": "other"}}}),
                r#"spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`"#,
            ),
            (
                rolling(json!(0), json!("0%")),
                "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0",
            ),
            (
                rolling(json!("101%"), json!(1)),
                r#"spec.strategy.rollingUpdate.maxUnavailable: Invalid value: "101%": must not be greater than 100%"#,
            ),
            (
                rolling(json!("half"), json!(1)),
                r#"spec.strategy.rollingUpdate.maxUnavailable: Invalid value: "half": a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%', or '93%', regex used for validation is '[0-9]+%')"#,
            ),
            (
                json!({"strategy": {"type": "Recreate", "rollingUpdate": {}}}),
                "spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'",
            ),
            (
                json!({"progressDeadlineSeconds": 5, "minReadySeconds": 5}),
                "spec.progressDeadlineSeconds: Invalid value: 5: must be greater than minReadySeconds",
            ),
        ] {
            assert_eq!(texts(&spec(&deployment(&change))), [expected], "{change}");
        }
        assert_eq!(
            texts(&spec(&deployment(&json!({"selector": null})))),
            [
                "spec.selector: Required value",
                r#"spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`"#,
            ]
        );
    }

    #[test]
    fn collisions_are_only_counted_up() {
        let with = |count: i64| json!({"status": {"collisionCount": count}});
        assert!(status(&with(2), &with(1)).is_empty());
        assert_eq!(
            texts(&status(&with(1), &with(2))),
            ["status.collisionCount: Invalid value: 1: cannot be decremented"]
        );
    }
}
