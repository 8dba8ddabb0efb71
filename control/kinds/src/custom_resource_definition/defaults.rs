//! Defaults of definitions.

use sampan_api::defaults::fill::{self, Object};
use serde_json::{Value, json};

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    let Some(Value::Object(spec)) = object.get_mut("spec") else { return };
    if let Some(Value::Object(names)) = spec.get_mut("names") {
        let kind = names.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
        if !kind.is_empty() {
            fill::zero(names, "singular", kind.to_lowercase());
            fill::zero(names, "listKind", format!("{kind}List"));
        }
    }
    fill::absent(spec, "conversion", json!({"strategy": "None"}));
    if let Some(service) =
        ["conversion", "webhook", "clientConfig", "service"].into_iter().try_fold(spec, fill::child)
    {
        fill::absent(service, "port", 443);
    }
}
