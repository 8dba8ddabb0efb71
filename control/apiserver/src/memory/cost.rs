//! Estimates of the memory that requests need. Pure.

use sampan_api::codec::footprint::Footprint;

use super::outgoing::WATCH_BACKLOG;
use crate::cacher::Object;

/// An object up to this size is not measured.
const SMALL_OBJECT: usize = 16 << 10;
/// The bytes of nodes for a byte of text in a typical object, such as a pod.
const TYPICAL_NODES: u64 = 8;

/// A connection that is forwarded to a pod's port.
pub(crate) const FORWARDED: u64 = 64 << 10;

/// A long-running request, by its subresource.
pub(crate) fn stream(subresource: &str) -> u64 {
    match subresource {
        "attach" | "exec" => 128 << 10,
        "log" | "portforward" | "proxy" => 64 << 10,
        _ => (6 << 10) + WATCH_BACKLOG as u64,
    }
}

/// The footprint of a cached object.
pub(crate) fn of_object(object: &Object) -> Footprint {
    if object.size() <= SMALL_OBJECT {
        return Footprint { text: object.size() as u64, nodes: object.size() as u64 * TYPICAL_NODES };
    }
    object.footprint()
}

/// The footprint of a request's body, and for a JSON patch that of its result.
pub(crate) fn of_body(media_type: &str, body: &[u8], current: Footprint) -> Footprint {
    let is_json = || serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok();
    if media_type.ends_with("protobuf") {
        return Footprint::of_protobuf(body);
    }
    if media_type.ends_with("yaml") && !is_json() {
        return sampan_util::text::decode(body).map(|text| Footprint::of_yaml(&text)).unwrap_or_default();
    }
    let footprint = Footprint::of_json(body);
    let is_patch = media_type == "application/json-patch+json";
    match if is_patch { body.windows(6).filter(|word| word == br#""copy""#).count() } else { 0 } {
        0 => footprint,
        copies => footprint.plus(current).after_copies(copies),
    }
}

/// Reading an object: its stored text, its tree, and the response.
pub(crate) fn read(object: Footprint) -> u64 {
    object.tree() + 2 * object.text
}

/// A write: the trees of body, current object and result, and the texts for request, store, cache and response.
pub(crate) fn write(body: Footprint, current: Footprint) -> u64 {
    let trees = body.tree().saturating_add(current.tree()).saturating_add(body.tree().max(current.tree()));
    trees.saturating_add(body.text.max(current.text).saturating_mul(3))
}

/// What recording the owners of a body's fields adds to a write. A definition's schema has one owner as a whole.
pub(crate) fn managed_fields(resource: &str, body: Footprint) -> u64 {
    if resource == "customresourcedefinitions" { 0 } else { body.nodes.saturating_mul(2) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_measured_in_its_own_format() {
        let current = Footprint { text: 1000, nodes: 1000 };
        let nodes = |media, body: &str| of_body(media, body.as_bytes(), current).nodes;
        assert_eq!(
            nodes("application/apply-patch+yaml", r#"{"a":1}"#),
            nodes("application/json", r#"{"a":1}"#)
        );
        assert!(nodes("application/yaml", &"- a: 1\n".repeat(100)) > 64_000);
        let copies = format!("[{}]", [r#"{"op":"copy"}"#; 10].join(","));
        assert!(nodes("application/json-patch+json", &copies) > 1_000_000);
        assert!(nodes("application/json", &copies) < 10_000);
    }
}
