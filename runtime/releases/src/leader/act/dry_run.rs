//! Checks a release's objects without changing anything, also those that need a namespace or a definition which the
//! release itself brings.

use std::borrow::Cow;
use std::collections::BTreeSet;

use sampan_api::cause::Cause;
use sampan_api::custom::Definition;
use sampan_api::quantity::Quantity;
use sampan_manifests::{Applier, ApplyError};
use serde_json::Value;

use crate::api::inventory::object_error;
use crate::leader::plan::{Fault, FaultKind, displaced, exclusive};
use crate::model::package::Rendering;
use crate::model::workloads::{describe, text};

/// The kinds that the API looks up when it admits a pod, each with the cause of the refusal if the object is missing.
const NEEDED_BY_PODS: [(&str, Cause); 3] = [
    ("ServiceAccount", Cause::ServiceAccountNotFound),
    ("PriorityClass", Cause::PriorityClassNotFound),
    ("RuntimeClass", Cause::RuntimeClassNotFound),
];

/// Checks the objects and the hooks of a version that replaces `previous`.
pub(super) async fn check(applier: &Applier, version: &Rendering, previous: &Rendering) -> Result<(), Fault> {
    let objects: Vec<&Value> = version.objects.iter().chain(&version.hooks).collect();
    // Definitions are large, so only those that have objects here are read.
    let kinds: BTreeSet<&str> = objects.iter().map(|object| text(object, "/kind")).collect();
    let definitions: Vec<Definition> = objects
        .iter()
        .filter(|object| text(object, "/kind") == "CustomResourceDefinition")
        .filter(|definition| kinds.contains(text(definition, "/spec/names/kind")))
        .filter_map(|definition| Definition::read(definition))
        .collect();
    let freed: BTreeSet<String> = displaced(version, previous).into_iter().flat_map(exclusive).collect();
    let mut new_namespaces = Vec::new();
    for namespace in objects.iter().copied() {
        if text(namespace, "/kind") == "Namespace" {
            let target = applier.target(namespace).await.map_err(|error| object_error(namespace, error))?;
            let live = applier.get(&target).await.map_err(|error| object_error(namespace, error))?;
            if live.is_none_or(|live| live.pointer("/metadata/deletionTimestamp").is_some()) {
                new_namespaces.push(target.name);
            }
        }
    }
    for object in objects.iter().copied() {
        if let Some(mistakes) = validate_custom(&definitions, object) {
            if !mistakes.is_empty() {
                let message = format!("{}: {}", describe(object), mistakes.join("; "));
                return Err(Fault { kind: FaultKind::Permanent, message });
            }
            continue;
        }
        let object = &*without_freed(object, &freed);
        let checked = if new_namespaces.iter().any(|name| name == text(object, "/metadata/namespace")) {
            check_in_default_namespace(applier, object).await
        } else if sampan_bundle::Hook::of(object).is_some() {
            applier.dry_run_as_new(object).await
        } else {
            applier.dry_run(object).await.map(drop)
        };
        if let Err(error) = checked
            && !is_premature(&objects, object, &error)
        {
            return Err(name_quantity(object_error(object, error).into(), object));
        }
    }
    Ok(())
}

/// A Service that takes over node ports or an address is checked without any, since another one still has them.
fn without_freed<'a>(object: &'a Value, freed: &BTreeSet<String>) -> Cow<'a, Value> {
    let mut object = Cow::Borrowed(object);
    if text(&object, "/kind") != "Service" || exclusive(&object).is_disjoint(freed) {
        return object;
    }
    if let Some(spec) = object.to_mut().get_mut("spec").and_then(Value::as_object_mut) {
        spec.remove("clusterIP");
        spec.remove("clusterIPs");
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
        ports.filter_map(Value::as_object_mut).for_each(|port| drop(port.remove("nodePort")));
    }
    object
}

/// Adds the field and its value to the refusal of a quantity, for which Kubernetes' words name neither.
fn name_quantity(mut fault: Fault, object: &Value) -> Fault {
    if let Fault { kind: FaultKind::Permanent, message: why } = &mut fault
        && why.contains("quantit")
        && let Some(mistake) = invalid_quantity(object)
    {
        why.push_str("; ");
        why.push_str(&mistake);
    }
    fault
}

/// The first amount of a resource that is no quantity, such as `limits.memory is "lots"`.
fn invalid_quantity(value: &Value) -> Option<String> {
    let of_list = |list: &str| {
        let is_invalid = |amount: &Value| amount.as_str().is_some_and(|text| Quantity::parse(text).is_err());
        let (name, amount) = value.get(list)?.as_object()?.iter().find(|(_, amount)| is_invalid(amount))?;
        Some(format!("{list}.{name} is {amount}"))
    };
    let own = ["limits", "requests", "hard"].into_iter().find_map(of_list);
    own.or_else(|| match value {
        Value::Object(members) => members.values().find_map(invalid_quantity),
        Value::Array(items) => items.iter().find_map(invalid_quantity),
        _ => None,
    })
}

/// Validates an object against a definition of the release, if one is for its kind; returns the mistakes.
fn validate_custom(definitions: &[Definition], object: &Value) -> Option<Vec<String>> {
    let mut served = definitions.iter().flat_map(|definition| &definition.served);
    let resource = served.find(|resource| {
        resource.kind == text(object, "/kind") && resource.api_version() == text(object, "/apiVersion")
    })?;
    let schema = &resource.custom.as_ref()?.schema;
    let mut object = object.clone();
    let mut mistakes: Vec<String> = match sampan_api::structural::conform(schema, &mut object) {
        Ok(unknown) => unknown.iter().map(|field| format!("unknown field {field}")).collect(),
        Err(error) => vec![error.to_string()],
    };
    mistakes
        .extend(sampan_kinds::custom_resource::validate_new(schema, &object).iter().map(ToString::to_string));
    Some(mistakes)
}

/// Validates an object of a namespace that does not exist yet in one that does, whose policies do not count.
async fn check_in_default_namespace(applier: &Applier, object: &Value) -> Result<(), ApplyError> {
    let mut moved = object.clone();
    if let Some(namespace) = moved.pointer_mut("/metadata/namespace") {
        *namespace = "default".into();
    }
    match applier.dry_run_as_new(&moved).await {
        Err(error) if error.code() == 403 => Ok(()),
        checked => checked,
    }
}

/// Whether a pod was refused only for what applying the release will change.
fn is_premature(objects: &[&Value], object: &Value, error: &ApplyError) -> bool {
    let is_missing = |other: &&Value| {
        NEEDED_BY_PODS.iter().any(|(kind, cause)| {
            *kind == text(other, "/kind") && error.find_cause(*cause) == Some(text(other, "/metadata/name"))
        })
    };
    // A pod that replaces another one is counted beside it.
    let exceeds_quota = error.find_cause(Cause::ResourceQuotaExceeded).is_some();
    text(object, "/kind") == "Pod" && (exceeds_quota || objects.iter().any(is_missing))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_refusal_of_a_quantity_names_its_field_and_value() {
        let resources = json!({"requests": {"cpu": 1}, "limits": {"cpu": "1", "memory": "lots"}});
        let pod = json!({"spec": {"containers": [{"resources": resources}]}});
        for (why, expected) in [
            ("quantities must match", r#"quantities must match; limits.memory is "lots""#),
            ("it is forbidden", "it is forbidden"),
        ] {
            let fault = Fault { kind: FaultKind::Permanent, message: why.into() };
            assert_eq!(name_quantity(fault, &pod).message, expected);
        }
    }

    #[test]
    fn custom_resources_are_checked_against_the_definitions_of_their_release() {
        let spec = json!({"type": "object", "properties": {"masts": {"type": "integer", "maximum": 3}}});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        let definition = json!({"spec": {
            "group": "a.example",
            "scope": "Cluster",
            "names": {"kind": "Boat", "plural": "boats"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }});
        let definitions = [Definition::read(&definition).unwrap()];
        let check = |kind: &str, spec: Value| {
            let object =
                json!({"apiVersion": "a.example/v1", "kind": kind, "metadata": {"name": "b"}, "spec": spec});
            validate_custom(&definitions, &object)
        };
        assert_eq!(check("Boat", json!({"masts": 2})), Some(Vec::new()));
        assert!(check("Boat", json!({"masts": 4})).unwrap().join("; ").contains("spec.masts"));
        assert!(check("Boat", json!({"sails": 1})).unwrap().join("; ").contains("unknown field"));
        assert_eq!(check("Car", json!({})), None);
    }
}
