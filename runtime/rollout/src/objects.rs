//! Objects of the API without their types: addressing them, and reading their fields.

use kube::api::{Api, ApiResource, DynamicObject};
pub use sampan_util::json::text;
use serde_json::Value;

/// The objects of a resource, for watches.
#[must_use]
pub fn resource(
    client: &kube::Client,
    (group, kind, plural): (&str, &str, &str),
    namespace: Option<&str>,
) -> Api<DynamicObject> {
    let gvk = kube::core::GroupVersionKind::gvk(group, "v1", kind);
    let resource = ApiResource::from_gvk_with_plural(&gvk, plural);
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

/// Percent-encodes a segment of a path, or a value of a query.
#[must_use]
pub fn escape(text: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    percent_encoding::utf8_percent_encode(text, RESERVED).to_string()
}

/// The elements of the array at a JSON pointer.
#[must_use]
pub fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// An object's condition of this type.
#[must_use]
pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(object, "/status/conditions").iter().find(|condition| text(condition, "/type") == kind)
}
