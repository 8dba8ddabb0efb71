//! The hash of a pod template: controllers name revisions by it, and readiness tells by it which pods are the newest.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;

/// Letters and digits that form no words.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// Maximum length of an object's name.
const MAX_NAME_LENGTH: usize = 253;

/// A short name for a template. `collisions` makes another one when it is taken.
///
/// Stored objects are named by it, so the computation must stay the same.
pub fn template_hash(template: &PodTemplateSpec, collisions: Option<i32>) -> String {
    let mut bytes = serde_json::to_vec(template).unwrap_or_default();
    bytes.extend(collisions.into_iter().flat_map(i32::to_le_bytes));
    // FNV-1a.
    let sum =
        bytes.iter().fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    let letter =
        |digit: u8| ALPHABET.get(usize::from(digit) % ALPHABET.len()).copied().map_or('b', char::from);
    sum.to_string().bytes().map(letter).collect()
}

/// The name of a Deployment's ReplicaSet. A long name is cut to leave room for the hash.
pub fn replica_set_name(deployment: &str, hash: &str) -> String {
    let room = MAX_NAME_LENGTH.saturating_sub(hash.len() + 1);
    let prefix = deployment.get(..room).unwrap_or(deployment);
    // A dot before a dash is not valid.
    format!("{}-{hash}", prefix.trim_end_matches('.'))
}

/// The `pod-template-hash` of the pods that a Deployment rolls out. Its status does not name their ReplicaSet.
pub fn newest_hash(deployment: &Value) -> Option<String> {
    let template = sampan_client::from_json(deployment.pointer("/spec/template")?).ok()?;
    let collisions = deployment.pointer("/status/collisionCount").and_then(Value::as_i64);
    Some(template_hash(&template, collisions.and_then(|count| count.try_into().ok())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_depend_on_the_template_and_on_collisions() {
        let hash = |image: &str, collisions: Option<i32>| {
            let template = json!({"spec": {"containers": [{"name": "c", "image": image}]}});
            newest_hash(&json!({"spec": {"template": template}, "status": {"collisionCount": collisions}}))
                .unwrap()
        };
        assert_eq!(hash("a", None), hash("a", None));
        assert_ne!(hash("a", None), hash("b", None));
        assert_ne!(hash("a", None), hash("a", Some(1)));
        assert!(hash("a", None).bytes().all(|letter| ALPHABET.contains(&letter)));
    }
}
