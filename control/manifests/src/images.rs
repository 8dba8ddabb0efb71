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

/// Passes the image's name of each image volume to `visit`, wherever an object has one.
pub fn visit_image_volumes(value: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                if key == "volumes"
                    && let Some(volumes) = member.as_array_mut()
                {
                    let names =
                        volumes.iter_mut().filter_map(|volume| volume.pointer_mut("/image/reference"));
                    names.for_each(&mut *visit);
                }
                visit_image_volumes(member, visit);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| visit_image_volumes(item, visit)),
        _ => {}
    }
}
