//! Which claims the pods of an object can write: those that they mount, and those of the servers that they name. Pure.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sampan_readiness::references::refers_to;
use serde_json::Value;

use super::claims::{ClaimName, ordinal};
use crate::model::workloads::{items, namespace_of, pod_specs, text};

/// How an object reaches a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Mount,
    Network,
}

/// What an object can write.
pub(super) struct Reach<'a> {
    object: &'a Value,
    /// The workloads behind the Services that it names.
    servers: Vec<&'a Value>,
}

fn specs_of(object: &Value) -> Vec<&Value> {
    let mut specs = Vec::new();
    pod_specs(object, &mut specs);
    specs
}

fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(spec, "/containers").iter().chain(items(spec, "/initContainers"))
}

pub(super) fn has_pods(object: &Value) -> bool {
    !specs_of(object).is_empty()
}

/// The volumes that a container of an object mounts, and not read-only.
fn writable_volumes(object: &Value) -> Vec<&Value> {
    let is_read_only = |value: &Value, pointer| value.pointer(pointer) == Some(&Value::Bool(true));
    let mut found = Vec::new();
    for spec in specs_of(object) {
        for volume in items(spec, "/volumes") {
            let mut mounts = containers(spec).flat_map(|container| items(container, "/volumeMounts"));
            let is_written =
                mounts.any(|it| text(it, "/name") == text(volume, "/name") && !is_read_only(it, "/readOnly"));
            if is_written && !is_read_only(volume, "/persistentVolumeClaim/readOnly") {
                found.push(volume);
            }
        }
    }
    found
}

fn writes(object: &Value, (namespace, claim): ClaimName<'_>) -> bool {
    let is_claim = |volume: &&Value| text(volume, "/persistentVolumeClaim/claimName") == claim;
    namespace_of(object) == namespace
        && (ordinal(object, claim).is_some() || writable_volumes(object).iter().any(is_claim))
}

/// The values of a ConfigMap or a Secret.
fn values(settings: &Value) -> Vec<String> {
    let of =
        |member| settings.get(member).and_then(Value::as_object).into_iter().flat_map(|all| all.values());
    let decode = |value: &str| match text(settings, "/kind") {
        "Secret" => String::from_utf8_lossy(&STANDARD.decode(value).unwrap_or_default()).into_owned(),
        _ => value.to_owned(),
    };
    let plain = of("stringData").filter_map(Value::as_str).map(str::to_owned);
    of("data").filter_map(Value::as_str).map(decode).chain(plain).collect()
}

/// The words in the commands, variables and settings of an object's pods that could be the names of Services.
fn words(object: &Value, release: &[&Value]) -> BTreeSet<String> {
    let mut strings = Vec::new();
    for spec in specs_of(object) {
        for container in containers(spec) {
            let line = items(container, "/command").iter().chain(items(container, "/args"));
            let variables = items(container, "/env").iter().filter_map(|variable| variable.get("value"));
            strings.extend(line.chain(variables).filter_map(Value::as_str).map(str::to_owned));
        }
        let is_read = |other: &&&Value| {
            matches!(text(other, "/kind"), "ConfigMap" | "Secret")
                && namespace_of(other) == namespace_of(object)
                && refers_to(spec, text(other, "/metadata/name"))
        };
        strings.extend(release.iter().filter(is_read).flat_map(|settings| values(settings)));
    }
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && character != '-';
    strings.iter().flat_map(|string| string.split(is_separator)).map(str::to_owned).collect()
}

fn selects(service: &Value, workload: &Value) -> bool {
    let Some(selector) = service.pointer("/spec/selector").and_then(Value::as_object) else { return false };
    let pointer =
        if text(workload, "/kind") == "Pod" { "/metadata/labels" } else { "/spec/template/metadata/labels" };
    let has_label = |(key, value): (&String, &Value)| {
        workload.pointer(pointer).and_then(|all| all.get(key)) == Some(value)
    };
    namespace_of(service) == namespace_of(workload) && !selector.is_empty() && selector.iter().all(has_label)
}

impl<'a> Reach<'a> {
    /// `release` are the objects and hooks of the versions before and after an update.
    pub(super) fn of(object: &'a Value, release: &[&'a Value]) -> Self {
        let words = words(object, release);
        let is_named =
            |it: &&&Value| text(it, "/kind") == "Service" && words.contains(text(it, "/metadata/name"));
        let services: Vec<_> = release.iter().filter(is_named).collect();
        let is_server = |workload: &&Value| services.iter().any(|service| selects(service, workload));
        Self { object, servers: release.iter().copied().filter(is_server).collect() }
    }

    /// The workloads with claims behind the Services that it names.
    pub(super) fn servers(&self) -> impl Iterator<Item = &'a Value> {
        self.servers.iter().copied().filter(|server| {
            let has_claim =
                writable_volumes(server).iter().any(|it| it.get("persistentVolumeClaim").is_some());
            has_claim || !items(server, "/spec/volumeClaimTemplates").is_empty()
        })
    }

    /// Whether it can write a directory of its node, which no copy has.
    pub(super) fn has_host_path(&self) -> bool {
        writable_volumes(self.object).iter().any(|volume| volume.get("hostPath").is_some())
    }

    pub(super) fn route_to(&self, claim: ClaimName<'_>) -> Option<Route> {
        if writes(self.object, claim) {
            return Some(Route::Mount);
        }
        self.servers.iter().any(|server| writes(server, claim)).then_some(Route::Network)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_reaches_what_it_mounts_for_writing_and_the_claims_of_the_servers_that_it_names() {
        let object = |kind: &str, name: &str, (member, value): (&str, Value)| json!({"kind": kind, "metadata": {"name": name}, member: value});
        let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": []}});
        let claims = json!([{"metadata": {"name": "data"}}]);
        let release = [
            object(
                "StatefulSet",
                "db",
                ("spec", json!({"template": template, "volumeClaimTemplates": claims})),
            ),
            object("Service", "postgres", ("spec", json!({"selector": {"app": "db"}}))),
            object(
                "Secret",
                "login",
                ("data", json!({"url": STANDARD.encode("sql://me@postgres.default:5432")})),
            ),
        ];
        for (container, expected) in [
            (json!({"volumeMounts": [{"name": "data"}]}), Some(Route::Mount)),
            (json!({"volumeMounts": [{"name": "data", "readOnly": true}]}), None),
            (json!({"args": ["--host=postgres"]}), Some(Route::Network)),
            (json!({"env": [{"name": "HOST", "value": "postgres"}]}), Some(Route::Network)),
            (json!({"envFrom": [{"secretRef": {"name": "login"}}]}), Some(Route::Network)),
            (json!({"image": "postgres", "args": ["postgres-backup"]}), None),
        ] {
            let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}});
            let pod = json!({"spec": {"containers": [container], "volumes": [volume]}});
            let job = object("Job", "migrate", ("spec", json!({"template": pod})));
            let reach = Reach::of(&job, &Vec::from_iter(&release));
            assert_eq!(reach.route_to(("default", "data-db-0")), expected, "{container}");
            assert_eq!(reach.route_to(("other", "data-db-0")), None);
        }
    }
}
