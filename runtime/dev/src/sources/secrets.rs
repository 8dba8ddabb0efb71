//! Prepares the Secrets of manifests, so that they follow their files and nothing else. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sampan_manifests::Manifest;
use sampan_process::live::text;
use serde_json::{Map, Value};

/// The values of a chart's object that differ each time it is rendered, as those of `randAlphaNum` and `genCA` do.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct RandomValues {
    identity: [String; 4],
    pub(crate) values: Vec<RandomValue>,
}

/// One of these values.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct RandomValue {
    /// Its JSON pointer.
    pub(crate) pointer: String,
    /// The decoded text before and after its random part, as in a URL with a password.
    prefix: String,
    suffix: String,
}

impl RandomValue {
    fn new(pointer: String, one: &Value, other: &Value) -> Self {
        let [one, other] =
            [one, other].map(|object| object.pointer(&pointer).and_then(decode).unwrap_or_default());
        let same = |(one, other): (char, char)| (one == other).then_some(one);
        let prefix: String = one.chars().zip(other.chars()).map_while(same).collect();
        let reversed: String = one.chars().rev().zip(other.chars().rev()).map_while(same).collect();
        // The outermost characters of two random parts may be equal by chance.
        let may_be_random = |letter: char| letter.is_ascii_alphanumeric() || "+/=".contains(letter);
        let prefix = prefix.trim_end_matches(may_be_random).to_owned();
        let suffix = reversed.trim_end_matches(may_be_random).chars().rev().collect();
        Self { pointer, prefix, suffix }
    }

    /// Whether it is the checksum of a Secret, by which a chart restarts its pods.
    fn is_checksum(&self) -> bool {
        self.pointer.contains("/metadata/annotations/checksum")
    }

    /// Whether an earlier value differs from this one only in its random part.
    pub(crate) fn fits(&self, earlier: &str) -> bool {
        earlier.starts_with(&self.prefix) && earlier.ends_with(&self.suffix)
    }
}

/// The text of a value in Base64.
pub(crate) fn decode(value: &Value) -> Option<String> {
    String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok()
}

impl RandomValues {
    pub(crate) fn belong_to(&self, object: &Value) -> bool {
        self.identity == identity(object)
    }
}

fn identity(object: &Value) -> [String; 4] {
    ["/apiVersion", "/kind", "/metadata/namespace", "/metadata/name"].map(|at| text(object, at).to_owned())
}

fn is_secret(object: &Value) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", "Secret")
}

/// Moves a Secret's `stringData` into its `data`. The API stores it there, where an apply would never remove a key of it.
pub(super) fn encode_strings(object: &mut Value) {
    if !is_secret(object) {
        return;
    }
    let Some(strings) = object.get("stringData").and_then(Value::as_object) else { return };
    let mut data = match object.get("data") {
        Some(Value::Object(data)) => data.clone(),
        None | Some(Value::Null) => Map::new(),
        // The API names the mistake in the manifest as it was written.
        Some(_) => return,
    };
    for (key, value) in strings {
        let Some(value) = value.as_str() else { return };
        data.insert(key.clone(), STANDARD.encode(value).into());
    }
    if let Some(members) = object.as_object_mut() {
        members.remove("stringData");
        members.insert("data".to_owned(), data.into());
    }
}

/// Compares two renderings of a chart. Only the keys of Secrets count, and the CA bundles and checksums that follow from them.
pub(super) fn random_values(first: &[Manifest], second: &[Manifest]) -> Vec<RandomValues> {
    let mut found = Vec::new();
    for manifest in first {
        let identity = identity(&manifest.object);
        let Some(other) = second.iter().find(|other| self::identity(&other.object) == identity) else {
            continue;
        };
        let mut renderings = [manifest.object.clone(), other.object.clone()];
        renderings.iter_mut().for_each(encode_strings);
        let [one, other] = &renderings;
        let mut pointers = Vec::new();
        differences("", one, other, &mut pointers);
        let counts = |value: &RandomValue| {
            let is_key = is_secret(one) && value.pointer.starts_with("/data/");
            is_key || value.pointer.ends_with("/caBundle") || value.is_checksum()
        };
        let values = pointers.into_iter().map(|pointer| RandomValue::new(pointer, one, other));
        let values: Vec<_> = values.filter(counts).collect();
        if !values.is_empty() {
            found.push(RandomValues { identity, values });
        }
    }
    found
}

/// Keeps a Secret with generated keys from being pruned: the claims that stay may need them, and no file has them.
pub(super) fn protect(object: &mut Value, random: &[RandomValues]) {
    if !is_secret(object) || !random.iter().any(|values| values.belong_to(object)) {
        return;
    }
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let annotations = metadata.entry("annotations").or_insert(Value::Null);
    if annotations.is_null() {
        *annotations = Map::new().into();
    }
    if let Some(annotations) = annotations.as_object_mut() {
        annotations.insert("helm.sh/resource-policy".to_owned(), "keep".into());
    }
}

/// Adds the JSON pointers of the strings that differ.
fn differences(pointer: &str, one: &Value, other: &Value, found: &mut Vec<String>) {
    match (one, other) {
        (Value::String(one), Value::String(other)) if one != other => found.push(pointer.to_owned()),
        (Value::Object(members), _) => {
            for (key, member) in members {
                let escaped = key.replace('~', "~0").replace('/', "~1");
                let other = other.get(key).unwrap_or(&Value::Null);
                differences(&format!("{pointer}/{escaped}"), member, other, found);
            }
        }
        (Value::Array(items), Value::Array(others)) => {
            for (index, (item, other)) in items.iter().zip(others).enumerate() {
                differences(&format!("{pointer}/{index}"), item, other, found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use sampan_manifests::Location;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_keys_of_secrets_and_what_follows_from_them_are_random() {
        let render = |random: &str| {
            let objects = [
                json!({"apiVersion": "v1", "kind": "Secret", "stringData": {"user": "a", "password": random}}),
                json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"now": random}}),
                json!({"kind": "Pod", "metadata": {"annotations": {"checksum/secret": random, "rollme": random}}}),
                json!({"kind": "ValidatingWebhookConfiguration", "webhooks": [{"clientConfig": {"caBundle": random}}]}),
            ];
            objects.map(|object| Manifest { location: Location::default(), object })
        };
        let found = random_values(&render("1"), &render("2"));
        let pointers: Vec<_> =
            found.iter().flat_map(|random| &random.values).map(|value| &value.pointer).collect();
        let checksum = "/metadata/annotations/checksum~1secret";
        assert_eq!(pointers, ["/data/password", checksum, "/webhooks/0/clientConfig/caBundle"]);
        assert!(found[0].belong_to(&render("3")[0].object));
    }

    #[test]
    fn an_edit_beside_the_random_part_of_a_value_is_noticed() {
        let url = |password: &str| json!({"url": STANDARD.encode(format!("db://alice:{password}@new/x"))});
        let value = RandomValue::new("/url".to_owned(), &url("a123z"), &url("a456z"));
        assert!(value.fits("db://alice:789@new/x"));
        assert!(!value.fits("db://alice:789@old/x") && !value.fits("db://bob:789@new/x"));
    }

    #[test]
    fn strings_replace_data_unless_one_is_invalid() {
        let secret = |strings: Value| json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "", "b": ""}, "stringData": strings});
        let mut valid = secret(json!({"a": "x"}));
        encode_strings(&mut valid);
        assert_eq!(valid, json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "eA==", "b": ""}}));
        let mut invalid = secret(json!({"a": 1}));
        encode_strings(&mut invalid);
        assert_eq!(invalid, secret(json!({"a": 1})));
    }
}
