//! Finds objects that are defined more than once.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{Manifest, ManifestError};

/// A message for each definition that replaces an earlier one when the manifests are applied in this order. A file
/// that is read twice does not count.
pub fn duplicates(manifests: &[Manifest]) -> Vec<ManifestError> {
    let (mut defined, mut found) = (BTreeMap::new(), Vec::new());
    for manifest in manifests {
        let text =
            |pointer: &str| manifest.object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let group = text("/apiVersion").split_once('/').map_or("", |(group, _)| group);
        let namespace =
            Some(text("/metadata/namespace")).filter(|name| !name.is_empty()).unwrap_or("default");
        let name = text("/metadata/name");
        if let Some(earlier) = defined.insert((group, manifest.kind(), namespace, name), manifest)
            && !name.is_empty()
            && earlier != manifest
        {
            let effect =
                if earlier.object == manifest.object { "both are equal" } else { "this one replaces it" };
            found.push(
                manifest.error(format!("the same object is also defined in {}; {effect}", earlier.location)),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Location;

    #[test]
    fn an_object_is_its_group_kind_namespace_and_name() {
        let manifest = |file: &str, version: &str, kind: &str, namespace: &str| Manifest {
            location: Location { file: file.into(), ..Location::default() },
            object: json!({"apiVersion": version, "kind": kind, "metadata": {"name": "x", "namespace": namespace}}),
        };
        let first = manifest("a.yaml", "g/v1", "K", "");
        let both = |second: Manifest| duplicates(&[first.clone(), second]);
        assert_eq!(
            both(manifest("b.yaml", "g/v2", "K", "default"))[0].to_string(),
            "b.yaml: the same object is also defined in a.yaml; this one replaces it"
        );
        for (version, kind, namespace) in [("h/v1", "K", ""), ("g/v1", "L", ""), ("g/v1", "K", "other")] {
            assert!(both(manifest("b.yaml", version, kind, namespace)).is_empty());
        }
        assert!(both(first.clone()).is_empty());
    }
}
