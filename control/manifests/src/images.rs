//! Finds the images in an object.

use std::collections::BTreeSet;

use serde_json::Value;

/// Adds the images that an object's containers name to `found`.
pub fn container_images(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let containers = ["containers", "initContainers"].contains(&key.as_str());
                for container in member.as_array().filter(|_| containers).into_iter().flatten() {
                    found.extend(container.get("image").and_then(Value::as_str).map(str::to_owned));
                }
                container_images(member, found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| container_images(item, found)),
        _ => {}
    }
}
