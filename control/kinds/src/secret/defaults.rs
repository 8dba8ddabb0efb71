//! Defaults of Secrets.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sampan_api::defaults::fill::{self, Object, made};
use serde_json::Value;

/// A secret is opaque unless it says otherwise; plain text given in `stringData` goes to `data`.
pub(crate) fn apply(object: &mut Object) {
    fill::zero(object, "type", "Opaque");
    let Some(Value::Object(plain)) = object.remove("stringData") else { return };
    if plain.is_empty() {
        return;
    }
    if let Some(data) = made(object, "data") {
        for (key, value) in plain {
            let encoded = STANDARD.encode(value.as_str().unwrap_or_default());
            data.insert(key, encoded.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::defaulted;

    #[test]
    fn secrets_are_opaque_and_keep_no_plain_text() {
        assert_eq!(
            defaulted("secrets", json!({"data": {"a": "b2xk", "b": "Yg=="}, "stringData": {"a": "new"}})),
            json!({"type": "Opaque", "data": {"a": "bmV3", "b": "Yg=="}})
        );
        assert_eq!(
            defaulted("secrets", json!({"type": "x/y", "stringData": {"a": ""}})),
            json!({"type": "x/y", "data": {"a": ""}})
        );
        assert_eq!(defaulted("secrets", json!({"stringData": {}})), json!({"type": "Opaque"}));
    }
}
