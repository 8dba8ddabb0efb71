//! The columns that `kubectl get horizontalpodautoscalers` shows.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{int, list, member, part, text, walk};

/// More metrics than this are only counted.
const SHOWN: usize = 2;
const UNKNOWN: &str = "<unknown>";

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Reference",
        "scaleTargetRef points to the target resource to scale, and is used to the pods for which metrics should be collected, as well as to actually change the replica count.",
    ),
    column("Targets", "The metrics by which the replica count is calculated: current and desired values."),
    column("MinPods", "The lower limit for the number of replicas to which the autoscaler can scale down."),
    column("MaxPods", "The upper limit for the number of replicas to which the autoscaler can scale up."),
    column("Replicas", "The current number of replicas of pods managed by this autoscaler."),
    AGE,
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let (spec, status) = (member(object, "spec"), member(object, "status"));
    let target = member(spec, "scaleTargetRef");
    let number = |at: &Value, name: &str| int(at, name).unwrap_or_default().to_string();
    let least = int(spec, "minReplicas").map_or_else(|| "<unset>".to_owned(), |least| least.to_string());
    vec![
        name(object),
        format!("{}/{}", text(target, "kind"), text(target, "name")).into(),
        targets(list(spec, "metrics"), list(status, "currentMetrics")).into(),
        least.into(),
        number(spec, "maxReplicas").into(),
        number(status, "currentReplicas").into(),
        age(object, now),
    ]
}

/// The first metrics, each as it is and as it should be.
fn targets(metrics: &[Value], current: &[Value]) -> String {
    if metrics.is_empty() {
        return "<none>".to_owned();
    }
    let shown = metrics.iter().take(SHOWN).enumerate();
    let shown = shown.map(|(index, metric)| target(metric, current.get(index).unwrap_or(&Value::Null)));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match metrics.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} + {more} more..."),
    }
}

fn target(metric: &Value, current: &Value) -> String {
    let (source, resource) = match text(metric, "type") {
        "Resource" => ("resource", true),
        "ContainerResource" => ("containerResource", true),
        "Pods" => ("pods", false),
        "Object" => ("object", false),
        "External" => ("external", false),
        _ => return "<unknown type>".to_owned(),
    };
    let wanted = walk(metric, &[source, "target"]);
    let is = walk(current, &[source, "current"]);
    let percent = |at: &Value| int(at, "averageUtilization").map(|percent| format!("{percent}%"));
    let amount = |at: &Value, name| part(at, name).and_then(Value::as_str).map(str::to_owned);
    let (is, wanted, mark) = if resource && part(wanted, "averageValue").is_none() {
        (percent(is), percent(wanted).unwrap_or_else(|| "<auto>".to_owned()), "")
    } else {
        let average = part(wanted, "averageValue").is_some();
        let name = if average { "averageValue" } else { "value" };
        let mark = if average && matches!(source, "object" | "external") { " (avg)" } else { "" };
        (amount(is, name), amount(wanted, name).unwrap_or_default(), mark)
    };
    let label = if resource { format!("{}: ", text(member(metric, source), "name")) } else { String::new() };
    format!("{label}{}/{wanted}{mark}", is.as_deref().unwrap_or(UNKNOWN))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn targets_say_what_is_and_what_should_be() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
        let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "10Mi"}}});
        let queue = json!({"type": "External", "external": {"metric": {"name": "q"}, "target": {"type": "AverageValue", "averageValue": "5"}}});
        let hits = json!({"type": "Object", "object": {"metric": {"name": "h"}, "target": {"type": "Value", "value": "2k"}}});
        let is =
            json!([{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 12}}}]);
        for (metrics, expected) in [
            (vec![], "<none>"),
            (vec![cpu.clone()], "cpu: 12%/50%"),
            (
                vec![cpu.clone(), memory.clone(), hits.clone()],
                "cpu: 12%/50%, memory: <unknown>/10Mi + 1 more...",
            ),
            (vec![queue, hits], "<unknown>/5 (avg), <unknown>/2k"),
        ] {
            assert_eq!(targets(&metrics, is.as_array().unwrap()), expected);
        }
        let object = json!({
            "metadata": {"name": "web", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"maxReplicas": 5, "scaleTargetRef": {"kind": "Deployment", "name": "web"}, "metrics": [cpu]},
            "status": {"currentReplicas": 2},
        });
        let cells = cells(&object, "2026-01-01T00:00:05Z".parse().unwrap());
        let expected = json!(["web", "Deployment/web", "cpu: <unknown>/50%", "<unset>", "5", "2", "5s"]);
        assert_eq!(Value::from(cells), expected);
    }
}
