//! Defaults of persistent volume claims.

use sampan_api::defaults::fill::{self, Object, child};

/// A claim wants a file system unless it says otherwise.
pub(crate) fn apply(object: &mut Object) {
    if let Some(spec) = child(object, "spec") {
        spec_defaults(spec);
    }
}

fn spec_defaults(spec: &mut Object) {
    fill::absent(spec, "volumeMode", "Filesystem");
    // The newer field of the two may name a namespace; without one they say the same.
    let reference = spec.get("dataSourceRef").filter(|value| !value.is_null()).cloned();
    let source = spec.get("dataSource").filter(|value| !value.is_null()).cloned();
    match (source, reference) {
        (Some(source), None) => fill::absent(spec, "dataSourceRef", source),
        (None, Some(reference)) if reference.get("namespace").is_none_or(serde_json::Value::is_null) => {
            fill::absent(spec, "dataSource", reference);
        }
        _ => {}
    }
}
