//! Reads from the API what [`sampan_readiness`] needs beside an object, for `sampan dev` and the dashboard.

use sampan_manifests::{Applier, ApplyError};
pub use sampan_util::json::text;
use serde_json::Value;

pub use sampan_readiness::references::is_path_segment;

/// The pods of a workload or a Job; none for other objects.
pub async fn pods_of(api: &Applier, object: &Value) -> Result<Vec<Value>, ApplyError> {
    let Some(selector) = sampan_readiness::pod_selector(object) else { return Ok(Vec::new()) };
    let mut pods = api.list(text(object, "/metadata/namespace"), "pods", "labelSelector", &selector).await?;
    pods.retain(|pod| sampan_readiness::owns(object, pod));
    Ok(pods)
}

/// The items of a list, each with the `apiVersion` and `kind` that those of built-in kinds lack.
pub fn typed_items(mut list: Value) -> Vec<Value> {
    let kind = text(&list, "/kind");
    let kind = kind.strip_suffix("List").unwrap_or(kind).to_owned();
    let api_version = text(&list, "/apiVersion").to_owned();
    let Some(Value::Array(mut items)) = list.get_mut("items").map(Value::take) else { return Vec::new() };
    for item in items.iter_mut().filter_map(Value::as_object_mut) {
        item.entry("apiVersion").or_insert_with(|| api_version.as_str().into());
        item.entry("kind").or_insert_with(|| kind.as_str().into());
    }
    items
}

/// The elements of the array at a JSON pointer.
pub fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}
