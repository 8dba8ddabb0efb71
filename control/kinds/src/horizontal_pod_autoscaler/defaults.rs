//! Defaults of autoscalers.

use sampan_api::defaults::fill::{self, Object, child, made};
use serde_json::{Value, json};

/// Sets the defaults. Metrics of `v1` come with the conversion.
pub(crate) fn apply(version: &str, object: &mut Object) {
    let Some(spec) = child(object, "spec") else { return };
    fill::absent(spec, "minReplicas", 1);
    if version == "v1" {
        return;
    }
    if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        spec.insert("metrics".to_owned(), json!([cpu(80)]));
    }
    if let Some(behavior) = child(spec, "behavior") {
        let double = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
        let four = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
        if let Some(up) = made(behavior, "scaleUp") {
            fill::absent(up, "stabilizationWindowSeconds", 0);
            rules(up, json!([four, double]));
        }
        if let Some(down) = made(behavior, "scaleDown") {
            rules(down, json!([double]));
        }
    }
}

fn rules(rules: &mut Object, policies: Value) {
    fill::absent(rules, "selectPolicy", "Max");
    fill::absent(rules, "policies", policies);
}

/// A metric that targets this percentage of the pods' CPU requests.
pub(super) fn cpu(percent: i64) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(spec: Value) -> Value {
        let mut object = Object::from_iter([("spec".to_owned(), spec)]);
        apply("v2", &mut object);
        object.remove("spec").unwrap()
    }

    #[test]
    fn an_autoscaler_keeps_cpu_at_four_fifths() {
        let spec = completed(json!({"maxReplicas": 3}));
        assert_eq!(spec["minReplicas"], 1);
        assert_eq!(spec["metrics"][0]["resource"]["target"]["averageUtilization"], 80);
        assert!(spec.get("behavior").is_none());
    }

    #[test]
    fn rules_are_completed_where_there_are_any() {
        let spec = completed(json!({"behavior": {"scaleDown": {"policies": [], "tolerance": "50m"}}}));
        assert_eq!(spec["behavior"]["scaleUp"]["policies"].as_array().unwrap().len(), 2);
        assert_eq!(
            spec["behavior"]["scaleDown"],
            json!({"policies": [], "tolerance": "50m", "selectPolicy": "Max"})
        );
    }
}
