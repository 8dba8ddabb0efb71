//! Pods that a node has from a file and not from the API. The rules for them are the API's own.

use sampan_api::{refs, schema, scheme, strict};
use serde_json::{Value, json};

use super::validation;
use super::warnings;
use crate::newer_fields;
use crate::priority_class::critical_priority;
use crate::validation::view::{member, part, text};

/// A pod from a file, as the API would keep it.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalPod {
    /// What the file says, in the API's own form.
    pub written: Value,
    /// The same with all defaults.
    pub complete: Value,
    /// Warnings about fields without effect.
    pub warnings: Vec<String>,
}

/// Completes and checks a pod from a file. It may not refer to anything that only the API has.
///
/// # Errors
/// The validation errors, each with its field.
pub fn examine(mut written: Value) -> Result<LocalPod, Vec<String>> {
    let resource = scheme::by_gvr("", "v1", "pods")
        .ok_or_else(|| vec!["the pods resource is not registered".to_owned()])?;
    let mut warnings = Vec::new();
    if let Some(message) = schema::message(&resource.schema) {
        strict::conform(message, &mut written).map_err(|error| vec![error.to_string()])?;
        warnings = newer_fields::warnings(message, &written, None);
    }
    let mut complete = written.clone();
    crate::complete(resource, &mut complete);
    if let Some(spec) = complete.get_mut("spec").and_then(Value::as_object_mut) {
        let class = spec.get("priorityClassName").and_then(Value::as_str).unwrap_or_default();
        if let Some(priority) = critical_priority(class) {
            spec.insert("priority".into(), json!(priority));
        }
    }
    let mut mistakes: Vec<String> = validation::create(&complete).iter().map(ToString::to_string).collect();
    let name = text(member(&complete, "metadata"), "name");
    mistakes.extend(
        sampan_api::names::is_dns1123_subdomain(name).iter().map(|what| format!("metadata.name: {what}")),
    );
    // The deprecated field `serviceAccount` refers to a service account too.
    let accounts = part(member(&complete, "spec"), "serviceAccount").map(|_| "serviceaccounts");
    let named = refs::of_pod(&complete).into_iter().map(|(plural, ..)| plural).chain(accounts);
    if let Some(plural) = named.into_iter().find(|plural| *plural != "namespaces") {
        mistakes.push(format!("static pods may not reference {plural}"));
    }
    if mistakes.is_empty() {
        warnings.extend(warnings::of_pod(&complete));
        Ok(LocalPod { written, complete, warnings })
    } else {
        Err(mistakes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: &Value) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec})
    }

    #[test]
    fn a_pod_from_a_file_gets_the_apis_defaults() {
        let spec = json!({"containers": [{"name": "c", "image": "x", "resources": {"limits": {"cpu": 1}}}],
            "priorityClassName": "system-node-critical"});
        let found = examine(pod(&spec)).unwrap();
        let complete = &found.complete["spec"];
        assert_eq!(
            (&complete["restartPolicy"], &complete["priority"]),
            (&json!("Always"), &json!(2_000_001_000))
        );
        assert_eq!(complete["containers"][0]["terminationMessagePath"], "/dev/termination-log");
        assert_eq!(found.written["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");
        assert!(found.written["spec"].get("restartPolicy").is_none());
    }

    #[test]
    fn what_it_may_not_have_is_named() {
        let container = json!([{"name": "c", "image": "x"}]);
        for (spec, part) in [
            (json!({}), "spec.containers: Required value"),
            (json!({"containers": "x"}), "containers"),
            (
                json!({"containers": container, "serviceAccountName": "a"}),
                "static pods may not reference serviceaccounts",
            ),
            (
                json!({"containers": container, "volumes": [{"name": "v", "configMap": {"name": "m"}}]}),
                "static pods may not reference configmaps",
            ),
        ] {
            let mistakes = examine(pod(&spec)).unwrap_err();
            assert!(mistakes.iter().any(|mistake| mistake.contains(part)), "{part}: {mistakes:?}");
        }
    }

    #[test]
    fn newer_fields_are_named() {
        let spec =
            json!({"containers": [{"name": "c", "image": "i"}], "schedulingGroup": {"podGroupName": "g"}});
        let pod = examine(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap();
        assert_eq!(
            pod.warnings,
            ["spec.schedulingGroup: has no effect: sampan does not implement this field"]
        );
    }
}
