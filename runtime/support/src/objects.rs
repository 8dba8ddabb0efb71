//! What a bundle has of an API object: its structure, its numbers, and the strings of an allow-list. No I/O.
//! The archive masks secrets in what is kept.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub(crate) use sampan_util::json::text;
use serde_json::Value;

use crate::mask::{Masker, REDACTED};

/// Fields whose strings are names or words of the API.
const IDENTIFIERS: &str = "accessModes apiGroup apiVersion clusterIP clusterIPs concurrencyPolicy containerID \
    dnsPolicy effect externalTrafficPolicy fieldPath finalizers generateName hostIP imagePullPolicy \
    internalTrafficPolicy ip ipFamilies key kind medium name namespace operator phase podCIDR podCIDRs podIP \
    policyTypes protocol qosClass reason resourceVersion restartPolicy scheme status type uid";
/// Further fields whose strings are kept.
const TEXTS: &str = "action address addresses cidr component controller group \
    holderIdentity host hostname hosts image imageID maxSurge maxUnavailable mountPath names path pathType \
    persistentVolumeReclaimPolicy plural port provisioner reportingComponent reportingInstance schedule scope \
    sizeLimit subPath targetPort timeZone topologyKey values volumeBindingMode volumeMode";
/// The ends of further such fields.
const TEXT_SUFFIXES: [&str; 4] = ["Name", "Time", "Timestamp", "At"];
/// Fields in which all strings are kept.
const MAPS: &str = "allocatable allocatedResources capacity hard labels limits matchLabels nodeInfo nodeSelector \
    requests selector used";
/// Fields whose keys are the user's: none of them makes a value safe.
const OPAQUE: &str = "annotations binaryData data options parameters stringData volumeAttributes";
/// Fields that are large and explain no fault.
const OMITTED: &str = "managedFields openAPIV3Schema";

/// Whether a list of words has this one.
pub(crate) fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonContext {
    Fields,
    Map,
    Opaque,
}

/// Whether messages can be kept. They may quote a container's output, so they need the Secrets' values to be known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Messages {
    Masked,
    Redacted,
}

pub(crate) fn redact(object: &mut Value, messages: Messages) {
    walk(object, "", JsonContext::Fields, messages);
}

fn walk(value: &mut Value, field: &str, within: JsonContext, messages: Messages) {
    match value {
        Value::Object(members) => {
            let within = match within {
                JsonContext::Fields if has(OPAQUE, field) => JsonContext::Opaque,
                JsonContext::Fields if has(MAPS, field) => JsonContext::Map,
                other => other,
            };
            members.retain(|name, _| !has(OMITTED, name));
            members.iter_mut().for_each(|(name, member)| walk(member, name, within, messages));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| walk(item, field, within, messages)),
        Value::String(text) => {
            let is_kept = match within {
                JsonContext::Fields if field == "message" => messages == Messages::Masked,
                JsonContext::Fields if has(IDENTIFIERS, field) => true,
                JsonContext::Fields => {
                    has(TEXTS, field) || TEXT_SUFFIXES.iter().any(|end| field.ends_with(*end))
                }
                JsonContext::Map => true,
                JsonContext::Opaque => false,
            };
            // The path of a probe may have a query with a key.
            let kept = text.split('?').next().filter(|_| field == "path").unwrap_or(text);
            *text = if is_kept { kept.to_owned() } else { REDACTED.to_owned() };
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Whether a pod's status tells of a container that has ended. Its message may then quote the container's output.
pub(crate) fn has_terminated_container(pod: &Value) -> bool {
    // At any depth, so that no list of containers is missed, and neither `state` nor `lastState`.
    fn has_state(value: &Value) -> bool {
        match value {
            Value::Object(members) => members.contains_key("terminated") || members.values().any(has_state),
            Value::Array(items) => items.iter().any(has_state),
            _ => false,
        }
    }
    pod.get("status").is_some_and(has_state)
}

fn strings<'a>(object: &'a Value, field: &str) -> Vec<&'a str> {
    match object.get(field) {
        Some(Value::Object(members)) => members.values().filter_map(Value::as_str).collect(),
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

pub(crate) fn learn_secret(secret: &Value, masker: &mut Masker) {
    // Helm's records are large and compressed, and no pod reads them.
    if text(secret, "/type") != "helm.sh/release.v1" {
        let values = strings(secret, "data").into_iter().filter_map(|value| STANDARD.decode(value).ok());
        // The Secret with a service account's token also has the name of its namespace.
        let is_token = text(secret, "/type") == "kubernetes.io/service-account-token";
        let values =
            values.filter(|value| !is_token || value != text(secret, "/metadata/namespace").as_bytes());
        values.for_each(|value| masker.learn_secret(&value));
    }
}

/// Of a large value, such as a script or a web page, only the credentials are learned.
pub(crate) fn learn_config_map(config_map: &Value, masker: &mut Masker) {
    for value in strings(config_map, "data") {
        if value.len() <= 4096 {
            masker.learn_private(value.as_bytes());
        } else {
            masker.learn_credentials(value.as_bytes());
        }
    }
}

/// Learns what is cut from a pod, and so must be cut from messages and logs too: the values of variables, headers and
/// annotations, its commands, and the queries of its probes and hooks. Adds the names
/// of the Secrets that the pod cannot have started without to `secrets`.
pub(crate) fn learn_pod(value: &Value, masker: &mut Masker, secrets: &mut Vec<String>) {
    let words = [strings(value, "command"), strings(value, "args")].concat();
    if !words.is_empty() {
        masker.learn_credentials(words.join(" ").as_bytes());
    }
    words.iter().for_each(|word| masker.learn_private(word.as_bytes()));
    for item in value.as_array().into_iter().flatten() {
        learn_pod(item, masker, secrets);
    }
    for (field, member) in value.as_object().into_iter().flatten() {
        match field.as_str() {
            "env" | "httpHeaders" => {
                for entry in member.as_array().into_iter().flatten() {
                    let (name, value) = (text(entry, "/name"), text(entry, "/value"));
                    masker.learn_private(value.as_bytes());
                    masker.learn_credentials(format!("{name}={value}").as_bytes());
                }
            }
            "httpGet" => {
                let query = text(member, "/path").split_once('?').map_or("", |(_, query)| query);
                masker.learn_private(query.as_bytes());
                for value in query.split('&').filter_map(|pair| pair.rsplit('=').next()) {
                    masker.learn_private(value.as_bytes());
                }
            }
            "status" | "managedFields" => {}
            "annotations" => {
                for (name, value) in member.as_object().into_iter().flatten() {
                    let value = value.as_str().unwrap_or_default().as_bytes();
                    // The cluster's own annotations repeat names and images, which the bundle has on purpose.
                    if ["kubernetes.io/", "sampan.dev/"].iter().any(|domain| name.contains(domain)) {
                        masker.learn_credentials(value);
                    } else {
                        masker.learn_private(value);
                    }
                }
            }
            "secretKeyRef" | "secretRef" | "secret" if member.get("optional") != Some(&Value::Bool(true)) => {
                let name = member.get("secretName").or_else(|| member.get("name"));
                secrets.extend(name.and_then(Value::as_str).map(str::to_owned));
            }
            _ => {}
        }
        learn_pod(member, masker, secrets);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_cut_from_a_pod_is_cut_from_messages_too() {
        let pod = json!({
            "metadata": {"annotations": {"note": "an-annotation"}},
            "spec": {"containers": [{
                "args": ["an-argument"],
                "livenessProbe": {"httpGet": {"path": "/health?k=a-probes-key"}},
            }]},
        });
        let mut masker = Masker::new().unwrap();
        learn_pod(&pod, &mut masker, &mut Vec::new());
        for cut in ["an-annotation", "an-argument", "a-probes-key"] {
            assert!(!masker.mask(format!("failed with {cut}.").as_bytes()).contains(cut), "{cut}");
        }
        // An event may outlive its pod.
        let masked = masker.mask(br#"Get "http://10.0.0.1/ready?x=1": refused"#);
        assert!(masked.contains("/ready") && !masked.contains("x=1"), "{masked}");
    }

    #[test]
    fn only_strings_of_the_allow_list_are_kept() {
        let object = |hidden: &str, path: &str| {
            json!({
                "metadata": {"name": "p", "labels": {"app": "web"}, "annotations": {"name": hidden}},
                "data": {"name": hidden},
                "spec": {"replicas": 2, "newField": hidden, "containers": [{
                    "image": "web:1", "args": [hidden], "env": [{"name": "A", "value": hidden}],
                    "livenessProbe": {"httpGet": {"path": path}},
                }]},
                "status": {"message": hidden, "startTime": "2026-01-01T00:00:00Z"},
            })
        };
        let mut given = object("x", "/health?k=x");
        redact(&mut given, Messages::Redacted);
        assert_eq!(given, object(REDACTED, "/health"));
    }

    #[test]
    fn a_terminated_container_is_found_by_its_state_and_not_by_its_name() {
        for (status, expected) in [
            (json!({"containerStatuses": [{"state": {"terminated": {}}}]}), true),
            (json!({"initContainerStatuses": [{"lastState": {"terminated": {}}}]}), true),
            (json!({"containerStatuses": [{"name": "terminated"}]}), false),
        ] {
            assert_eq!(has_terminated_container(&json!({"status": status})), expected);
        }
    }
}
