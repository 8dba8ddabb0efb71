//! Defaults of namespaces.

use sampan_api::defaults::fill::{self, Object, child, made};
use serde_json::Value;

/// A namespace has a label with its own name, and is active unless it says otherwise.
pub(crate) fn apply(object: &mut Object) {
    let name = object.get("metadata").and_then(|m| m.get("name")).and_then(Value::as_str).unwrap_or_default();
    let name = name.to_owned();
    if !name.is_empty()
        && let Some(labels) = child(object, "metadata").and_then(|metadata| made(metadata, "labels"))
    {
        labels.insert("kubernetes.io/metadata.name".to_owned(), name.into());
    }
    if let Some(status) = made(object, "status") {
        fill::zero(status, "phase", "Active");
    }
}

/// What a namespace has from its creation on, until it is finalized: the finalizer under which its
/// contents are deleted. Not part of [`apply`], which also sees the update that takes the
/// finalizer away.
pub(super) fn new_namespace(namespace: &mut Value) {
    let Some(spec) = namespace.as_object_mut().and_then(|object| made(object, "spec")) else { return };
    fill::absent(spec, "finalizers", Value::Array(Vec::new()));
    if let Some(Value::Array(finalizers)) = spec.get_mut("finalizers")
        && !finalizers.iter().any(|f| f == "kubernetes")
    {
        finalizers.push("kubernetes".into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::new_namespace;
    use crate::testing::defaulted;

    #[test]
    fn namespaces_are_labelled_active_and_finalized() {
        let mut namespace = defaulted("namespaces", json!({"metadata": {"name": "a", "labels": {"x": "y"}}}));
        new_namespace(&mut namespace);
        assert_eq!(
            namespace,
            json!({
                "metadata": {"name": "a", "labels": {"x": "y", "kubernetes.io/metadata.name": "a"}},
                "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"},
            })
        );
        new_namespace(&mut namespace);
        assert_eq!(namespace["spec"]["finalizers"], json!(["kubernetes"]));
        let finalized = json!({"metadata": {"generateName": "a-"}, "spec": {"finalizers": []}, "status": {"phase": "Terminating"}});
        assert_eq!(defaulted("namespaces", finalized.clone()), finalized);
    }
}
