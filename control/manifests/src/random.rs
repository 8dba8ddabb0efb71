//! Keeps the values that a chart generates anew each time it is rendered, as those of `randAlphaNum` and `genCA` are.
//! Otherwise each save or update would give a database another password.
//!
//! Whoever renders the chart [marks](mark) these values, and whoever applies the objects [keeps](keep_present) the cluster's.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sampan_api::meta::{self, ObjectMeta};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::prune::text;
use crate::{Applier, ApplyError, Manifest};

/// The annotation of a manifest with its [`RandomValue`]s in JSON. It is not applied.
const MARK: &str = "sampan.dev/random-values";
/// A shorter value could occur in other texts by chance.
const MIN_COPY_BYTES: usize = 8;

/// A value of an object that differs between two renderings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RandomValue {
    /// Its JSON pointer.
    pointer: String,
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
    fn fits(&self, earlier: &str) -> bool {
        earlier.starts_with(&self.prefix) && earlier.ends_with(&self.suffix)
    }
}

/// The text of a value in Base64.
fn decode(value: &Value) -> Option<String> {
    String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok()
}

fn identity(object: &Value) -> [String; 4] {
    ["/apiVersion", "/kind", "/metadata/namespace", "/metadata/name"].map(|at| text(object, at).to_owned())
}

fn is_secret(object: &Value) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", "Secret")
}

/// Moves a Secret's `stringData` into its `data`. The API stores it there, where an apply would never remove a key of it.
pub fn encode_strings(object: &mut Value) {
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

/// Marks the values in which a second rendering of a chart differs. Only the keys of Secrets count, and the CA bundles and
/// checksums that follow from them.
pub fn mark(manifests: &mut [Manifest], second: &[Manifest]) {
    // Of several objects with one identity, the first counts.
    let second: HashMap<_, _> =
        second.iter().rev().map(|other| (identity(&other.object), &other.object)).collect();
    for Manifest { object, .. } in manifests {
        let Some(&other) = second.get(&identity(object)) else { continue };
        let values = random_values([object.clone(), other.clone()]);
        if values.is_empty() {
            continue;
        }
        // A bundle must find no variable in it.
        let annotation = serde_json::to_string(&values).unwrap_or_default().replace('$', "\\u0024");
        meta::set_annotation(object, MARK, &annotation);
        if is_secret(object) {
            // The claims that stay may need its values, and no file has them.
            meta::set_annotation(object, "helm.sh/resource-policy", "keep");
        }
    }
}

fn random_values(mut renderings: [Value; 2]) -> Vec<RandomValue> {
    renderings.iter_mut().for_each(encode_strings);
    let [one, other] = &renderings;
    let mut pointers = Vec::new();
    differences("", one, other, &mut pointers);
    let counts = |value: &RandomValue| {
        let is_key = is_secret(one) && value.pointer.starts_with("/data/");
        is_key || value.pointer.ends_with("/caBundle") || value.is_checksum()
    };
    pointers.into_iter().map(|pointer| RandomValue::new(pointer, one, other)).filter(counts).collect()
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

/// Gives the marked values, and their copies in all objects, the values that the cluster has. Returns a warning for each
/// edit that is left out with them.
///
/// # Errors
/// When a live object cannot be read.
pub async fn keep_present(
    applier: &Applier,
    mut objects: Vec<&mut Value>,
) -> Result<Vec<String>, ApplyError> {
    let mut replacements = Vec::new();
    let mut warnings = Vec::new();
    for object in &mut objects {
        let Some(values) = take_mark(object) else { continue };
        encode_strings(object);
        let target = match applier.target(object).await {
            // The chart has yet to define the kind.
            Err(error) if error.is_unknown_kind() => continue,
            target => target?,
        };
        let Some(live) = applier.get(&target).await? else { continue };
        for value in values {
            let Some(present) = live.pointer(&value.pointer) else { continue };
            let Some(generated) = object.pointer_mut(&value.pointer) else { continue };
            if let Some((generated, present)) = decode(generated).zip(decode(present)) {
                if !value.fits(&present) {
                    let key = value.pointer.rsplit('/').next().unwrap_or_default();
                    warnings.push(format!(
                        "{target}: the edit of {key} is not applied, because it has a generated part; \
                         remove that key from the cluster's object, and apply the chart again"
                    ));
                }
                replacements.push((generated, present));
            }
            generated.clone_from(present);
        }
    }
    replacements.retain(|(generated, present)| generated.len() >= MIN_COPY_BYTES && generated != present);
    if !replacements.is_empty() {
        objects.into_iter().for_each(|object| replace_copies(object, &replacements));
    }
    Ok(warnings)
}

/// The objects that are `wanted`, without the marked values and their copies, and null for the others. They are the same for
/// each rendering of a chart, and at each device. `None` if nothing is marked.
pub fn without_generated(objects: &[Value], wanted: &dyn Fn(&Value) -> bool) -> Option<Vec<Value>> {
    let mut blanks = Vec::new();
    for marked in objects.iter().filter(|object| ObjectMeta::of(object).annotation(MARK).is_some()) {
        let mut object = marked.clone();
        encode_strings(&mut object);
        for value in take_mark(&mut object).unwrap_or_default() {
            let generated = object.pointer(&value.pointer);
            let text = generated.and_then(|it| decode(it).or_else(|| it.as_str().map(str::to_owned)));
            blanks.extend(text.filter(|text| text.len() >= MIN_COPY_BYTES).map(|text| (text, String::new())));
        }
    }
    if blanks.is_empty() {
        return None;
    }
    let blank = |object: &Value| {
        let mut copy = if wanted(object) { object.clone() } else { Value::Null };
        replace_copies(&mut copy, &blanks);
        copy
    };
    Some(objects.iter().map(blank).collect())
}

fn take_mark(object: &mut Value) -> Option<Vec<RandomValue>> {
    let values = serde_json::from_str(ObjectMeta::of(object).annotation(MARK)?).ok();
    object.pointer_mut("/metadata/annotations")?.as_object_mut()?.remove(MARK);
    values
}

/// Replaces the copies of generated values, such as a password in a ConfigMap's URL.
fn replace_copies(value: &mut Value, replacements: &[(String, String)]) {
    let replace = |text: &str| {
        replacements
            .iter()
            .fold(text.to_owned(), |text, (generated, present)| text.replace(generated, present))
    };
    // A Secret's values and a CA bundle are in Base64.
    if let Some(decoded) = decode(value) {
        let replaced = replace(&decoded);
        if replaced != decoded {
            *value = STANDARD.encode(replaced).into();
            return;
        }
    }
    match value {
        Value::String(text) => *text = replace(text),
        Value::Array(items) => items.iter_mut().for_each(|item| replace_copies(item, replacements)),
        Value::Object(members) => {
            members.values_mut().for_each(|member| replace_copies(member, replacements))
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Location;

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
        let mut first = render("1");
        mark(&mut first, &render("2"));
        let found = first.iter_mut().filter_map(|manifest| take_mark(&mut manifest.object)).flatten();
        let pointers: Vec<_> = found.map(|value| value.pointer).collect();
        let checksum = "/metadata/annotations/checksum~1secret";
        assert_eq!(pointers, ["/data/password", checksum, "/webhooks/0/clientConfig/caBundle"]);
    }

    #[test]
    fn two_bundles_of_a_chart_are_the_same_without_their_generated_values() {
        let render = |password: &str| {
            let objects = [
                json!({"apiVersion": "v1", "kind": "Secret", "stringData": {"password": password}}),
                json!({"kind": "Job", "args": [format!("db://alice:{password}@db")]}),
            ];
            objects.map(|object| Manifest { location: Location::default(), object })
        };
        let bundle = |password: &str| {
            let mut first = render(password);
            mark(&mut first, &render("secondrendering"));
            without_generated(&first.map(|manifest| manifest.object), &|_| true).unwrap()
        };
        assert_eq!(bundle("onepassword"), bundle("anotherpassword"));
        assert_eq!(bundle("onepassword")[1]["args"][0], "db://alice:@db");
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

    #[test]
    fn copies_are_replaced_in_texts_and_in_base64() {
        let object = |password: &str| {
            let url = format!("db://user:{password}@db");
            json!({"data": {"url": STANDARD.encode(&url), "other": "YWJj"}, "env": [{"value": url}]})
        };
        let mut rendered = object("generated");
        replace_copies(&mut rendered, &[("generated".to_owned(), "present".to_owned())]);
        assert_eq!(rendered, object("present"));
    }
}
