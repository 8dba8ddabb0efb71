//! Defaults of limit ranges: for containers, missing values are derived from the given ones.

use serde_json::{Map, Value};

/// Fills in the defaults of each range of containers.
pub(crate) fn apply(object: &mut Map<String, Value>) {
    let limits = object.get_mut("spec").and_then(|spec| spec.get_mut("limits")).and_then(Value::as_array_mut);
    for limit in limits.into_iter().flatten().filter_map(Value::as_object_mut) {
        if limit.get("type").and_then(Value::as_str) == Some("Container") {
            inherit(limit, "max", "default");
            inherit(limit, "default", "defaultRequest");
            inherit(limit, "min", "defaultRequest");
        }
    }
}

/// Copies the quantities of one list into another that lacks them.
fn inherit(limit: &mut Map<String, Value>, from: &str, to: &str) {
    let Some(Value::Object(amounts)) = limit.get(from).cloned() else { return };
    let into = limit.entry(to.to_owned()).or_insert(Value::Null);
    if into.is_null() {
        *into = Value::Object(Map::new());
    }
    let Some(into) = into.as_object_mut() else { return };
    for (name, amount) in amounts {
        into.entry(name).or_insert(amount);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_not_said_of_containers_follows_from_what_is() {
        let mut range = json!({"spec": {"limits": [
            {"type": "Container", "max": {"cpu": "2", "memory": "1Gi"}, "min": {"storage": "1"}, "default": {"cpu": "1"}},
            {"type": "Pod", "max": {"cpu": "2"}},
        ]}});
        apply(range.as_object_mut().unwrap());
        let limits = &range["spec"]["limits"];
        assert_eq!(limits[0]["default"], json!({"cpu": "1", "memory": "1Gi"}));
        assert_eq!(limits[0]["defaultRequest"], json!({"cpu": "1", "memory": "1Gi", "storage": "1"}));
        assert!(limits[1]["default"].is_null());
    }
}
