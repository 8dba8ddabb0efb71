//! Validation of a limit range.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::quantity::Quantity;
use serde_json::Value;

use crate::validation::checks::Errors;
use crate::validation::resources::{container_resource_name, quantity_of, quantity_value, resource_name};
use crate::validation::view::{list, map, member, text};

const LISTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

const TYPES: [&str; 3] = ["Container", "PersistentVolumeClaim", "Pod"];

/// Checks all ranges.
pub(super) fn validate(object: &Value) -> Errors {
    let mut out = Errors::new();
    let path = FieldPath::new("spec.limits");
    let mut types = BTreeSet::new();
    for (index, limit) in list(member(object, "spec"), "limits").iter().enumerate() {
        let path = path.index(index);
        let kind = text(limit, "type");
        if !kind.is_empty() && !kind.contains('/') && !TYPES.contains(&kind) {
            let why = "must be a standard limit type or fully qualified";
            out.push(FieldError::invalid(&path.child("type"), kind, why));
        }
        if !types.insert(kind) {
            out.push(FieldError::duplicate(&path.child("type"), kind));
        }
        check_amounts(limit, kind, &path, &mut out);
        match kind {
            "Pod" => {
                for name in ["default", "defaultRequest"] {
                    if !map(limit, name).is_empty() {
                        let why = "may not be specified when `type` is 'Pod'";
                        out.push(FieldError::forbidden(&path.child(name), why));
                    }
                }
            }
            "PersistentVolumeClaim" => {
                let said = |name: &str| map(limit, name).contains_key("storage");
                if !said("min") && !said("max") {
                    let why = "either minimum or maximum storage value is required, but neither was provided";
                    out.push(FieldError::required(&path.child("limits"), why));
                }
            }
            _ => {}
        }
        let names: BTreeSet<&String> = LISTS.iter().flat_map(|name| map(limit, name).keys()).collect();
        names.into_iter().for_each(|name| check_order(limit, name, &path, &mut out));
    }
    out
}

fn check_amounts(limit: &Value, kind: &str, path: &FieldPath, out: &mut Errors) {
    for list in LISTS {
        for (name, amount) in map(limit, list) {
            let path = path.child(list).key(name);
            if matches!(kind, "Pod" | "Container") {
                container_resource_name(name, &path, out);
            } else {
                resource_name(name, &path, out);
            }
            quantity_value(name, amount, &path, out);
        }
    }
}

/// Checks that a resource's minimum, default request, default limit and maximum are in this order.
fn check_order(limit: &Value, name: &str, path: &FieldPath, out: &mut Errors) {
    let amount = |list: &str| quantity_of(member(limit, list), name);
    let mut check = |low: &str, high: &str, at: &str, shown: &str, words: (&str, &str)| {
        if let (Some(less), Some(more)) = (amount(low), amount(high))
            && less > more
        {
            let why = format!("{} {less} is greater than {} {more}", words.0, words.1);
            let shown = if shown == low { less } else { more };
            out.push(FieldError::invalid(&path.child(at).key(name), shown.to_string(), why));
        }
    };
    check("min", "max", "min", "min", ("min value", "max value"));
    check(
        "min",
        "defaultRequest",
        "defaultRequest",
        "defaultRequest",
        ("min value", "default request value"),
    );
    check(
        "defaultRequest",
        "max",
        "defaultRequest",
        "defaultRequest",
        ("default request value", "max value"),
    );
    check(
        "defaultRequest",
        "default",
        "defaultRequest",
        "defaultRequest",
        ("default request value", "default limit value"),
    );
    check("min", "default", "default", "min", ("min value", "default value"));
    check("default", "max", "default", "max", ("default value", "max value"));
    if let Some(ratio) = amount("maxLimitRequestRatio")
        && ratio < Quantity::from_units(1)
    {
        let path = path.child("maxLimitRequestRatio").key(name);
        out.push(FieldError::invalid(&path, ratio.to_string(), format!("ratio {ratio} is less than 1")));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn amounts_are_in_order() {
        let range = |limit: Value| json!({"spec": {"limits": [limit]}});
        for (limit, expected) in [
            (json!({"type": "Container", "max": {"cpu": "1"}, "min": {"cpu": "100m"}}), vec![]),
            (
                json!({"type": "Container", "max": {"cpu": "1"}, "min": {"cpu": "2"}}),
                vec![
                    "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
                ],
            ),
            (
                json!({"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "2"}}),
                vec![
                    "spec.limits[0].defaultRequest[cpu]: Invalid value: \"2\": default request value 2 is greater than default limit value 1",
                ],
            ),
            (
                json!({"type": "Pod", "default": {"cpu": "1"}}),
                vec!["spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'"],
            ),
            (
                json!({"type": "Container", "max": {"pods": "1"}}),
                vec![
                    "spec.limits[0].max[pods]: Invalid value: \"pods\": must be a standard resource for containers",
                ],
            ),
            (
                json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "500m"}}),
                vec![
                    "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"500m\": ratio 500m is less than 1",
                ],
            ),
        ] {
            assert_eq!(texts(&validate(&range(limit.clone()))), expected, "{limit}");
        }
    }
}
