//! The checks before the switch: a dry run, and the Secrets and ConfigMaps without which a release's pods would not start.
//!
//! A release that works must pass, so an object counts as missing only if nothing in the release could create it.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_bundle::{Hook, HookEvent};
use serde_json::Value;

use super::action::{Effect, Query, Version};
use super::change::Change;
use super::displaced::exclusive;
use super::touched;
use super::turn::{Flow, Turn};
use crate::model::package::Rendering;
use crate::model::state::{Input, InputKind, Report, Revision};
use crate::model::workloads::{images_for, items, namespace_of, text};

/// The ConfigMap that a controller puts into every namespace.
const ROOT_CA: &str = "kube-root-ca.crt";

/// The spec of a workload's pods, unless it is to have none.
fn pod_spec(object: &Value) -> Option<&Value> {
    let pointer = match (text(object, "/apiVersion"), text(object, "/kind")) {
        ("v1", "Pod") => "/spec",
        ("batch/v1", "CronJob") => "/spec/jobTemplate/spec/template/spec",
        ("apps/v1", _) | ("batch/v1", "Job") | ("v1", "ReplicationController") => "/spec/template/spec",
        _ => return None,
    };
    let is_idle = object.pointer("/spec/replicas").and_then(Value::as_u64) == Some(0)
        || object.pointer("/spec/suspend") == Some(&Value::Bool(true));
    if is_idle {
        return None;
    }
    object.pointer(pointer)
}

/// What the pods of a workload cannot start without. Pull secrets are not among that.
pub(super) fn required_inputs(object: &Value) -> BTreeSet<Input> {
    let mut inputs = BTreeSet::new();
    let Some(spec) = pod_spec(object) else { return inputs };
    let mut add = |kind: InputKind, reference: Option<&Value>| {
        let Some(reference) = reference.filter(|it| it.get("optional") != Some(&Value::Bool(true))) else {
            return;
        };
        let name = reference.get("secretName").or(reference.get("name")).and_then(Value::as_str);
        let Some(name) = name else { return };
        let input =
            |key| Input { kind, namespace: namespace_of(object).to_owned(), name: name.to_owned(), key };
        inputs.insert(input(None));
        let keyed = std::iter::once(reference).chain(items(reference, "/items"));
        inputs.extend(keyed.filter_map(|it| it.get("key")?.as_str()).map(|key| input(Some(key.to_owned()))));
    };
    let containers = || items(spec, "/containers").iter().chain(items(spec, "/initContainers"));
    for container in containers() {
        for variable in items(container, "/env") {
            add(InputKind::ConfigMap, variable.pointer("/valueFrom/configMapKeyRef"));
            add(InputKind::Secret, variable.pointer("/valueFrom/secretKeyRef"));
        }
        for source in items(container, "/envFrom") {
            add(InputKind::ConfigMap, source.get("configMapRef"));
            add(InputKind::Secret, source.get("secretRef"));
        }
    }
    let is_mounted = |volume: &&Value| {
        let mut mounts = containers().flat_map(|container| items(container, "/volumeMounts"));
        mounts.any(|mount| text(mount, "/name") == text(volume, "/name"))
    };
    for volume in items(spec, "/volumes").iter().filter(is_mounted) {
        for source in std::iter::once(volume).chain(items(volume, "/projected/sources")) {
            add(InputKind::ConfigMap, source.get("configMap"));
            add(InputKind::Secret, source.get("secret"));
        }
    }
    inputs
}

/// Whether any string in a value passes a test.
fn has_string(value: &Value, test: &dyn Fn(&str) -> bool) -> bool {
    match value {
        Value::String(string) => test(string),
        Value::Array(items) => items.iter().any(|item| has_string(item, test)),
        Value::Object(members) => members.values().any(|member| has_string(member, test)),
        _ => false,
    }
}

/// Whether an object of a release is an input, or may have a controller or a pod create it.
fn may_provide(object: &Value, input: &Input) -> bool {
    let group = text(object, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
    let name = text(object, "/metadata/name");
    match (group, text(object, "/kind")) {
        ("", kind) if kind == input.kind.name() => {
            (namespace_of(object), name) == (&input.namespace, &input.name)
        }
        // A hook or an operator that may create such objects.
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => items(object, "/rules").iter().any(|rule| {
            let has = |list, wanted| items(rule, list).iter().any(|item| item == wanted || item == "*");
            has("/verbs", "create") && has("/resources", input.kind.plural())
        }),
        // cert-manager creates the certificates of Ingresses.
        ("networking.k8s.io", "Ingress") => {
            items(object, "/spec/tls").iter().any(|tls| text(tls, "/secretName") == input.name)
        }
        // The controller of a custom resource creates what that names, or derives a name from the resource's.
        _ if group.contains('.') && !group.ends_with(".k8s.io") && group != "sampan.dev" => {
            input.name.contains(name) || has_string(object, &|string| string == input.name)
        }
        // A hook with an account from elsewhere is told the name in its arguments.
        _ if Hook::of(object).is_some() => pod_spec(object).is_some_and(|spec| {
            let is_named = |string: &str| string.contains(&input.name);
            let mut words =
                items(spec, "/containers").iter().flat_map(|it| [it.get("command"), it.get("args")]);
            spec.get("serviceAccountName").is_some()
                && words.any(|it| it.is_some_and(|it| has_string(it, &is_named)))
        }),
        _ => false,
    }
}

/// The inputs of these workloads that must exist before the switch.
fn foreign_inputs(workloads: &[&Value], rendering: &Rendering) -> BTreeSet<Input> {
    let is_foreign = |input: &Input| {
        let is_root_ca = input.kind == InputKind::ConfigMap && input.name == ROOT_CA;
        !is_root_ca
            && !rendering.objects.iter().chain(&rendering.hooks).any(|object| may_provide(object, input))
    };
    workloads.iter().flat_map(|workload| required_inputs(workload)).filter(is_foreign).collect()
}

fn missing<'a>(turn: &Turn<'a>, inputs: BTreeSet<Input>) -> Flow<&'a [Input]> {
    if inputs.is_empty() {
        return Ok(&[]);
    }
    turn.need(turn.seen.missing.get(&inputs).map(Vec::as_slice), || Query::Missing(inputs))
}

/// Checks a revision without changing anything.
pub(super) fn check(turn: &mut Turn<'_>, revision: &Revision) -> Flow<Report> {
    let version = turn.version(Some(revision))?;
    check_inputs(turn, &version)?;
    // Few versions have anything to displace, and the others spare the memory for a second one.
    let may_displace = version.objects.iter().any(|object| !exclusive(object).is_empty());
    let previous = if may_displace { turn.version(turn.at.status.fallback())? } else { Version::default() };
    turn.ensure(Effect::DryRun(version.clone(), previous))?;
    if !version.undefined.is_empty() {
        let message =
            format!("these variables have no value, and are empty: {}", version.undefined.join(", "));
        turn.warn(ReleaseReason::UndefinedVariables, message);
    }
    turn.memory.checked = Some(turn.at.instant);
    Ok(Report::Done)
}

/// Rejects an update whose pods would wait for an object.
fn check_inputs(turn: &Turn<'_>, version: &Version) -> Flow<()> {
    let status = turn.at.status;
    let mut hooks = Vec::new();
    // A first release may run the hooks of either event.
    if status.current.is_some() && !status.is_repeat() {
        let is_upgrade = |event: &HookEvent| matches!(event, HookEvent::PreUpgrade | HookEvent::PostUpgrade);
        let runs = |object: &&Value| Hook::of(object).is_some_and(|hook| hook.events.iter().any(is_upgrade));
        hooks.extend(version.hooks.iter().filter(runs));
    }
    let all: Vec<&Value> = version.objects.iter().chain(hooks.iter().copied()).collect();
    if missing(turn, foreign_inputs(&all, version))?.is_empty() {
        return Ok(());
    }

    // What was broken before and stays as it is does not count, and neither does a DaemonSet without pods.
    let previous = turn.version(status.current.as_ref())?;
    let nodes = turn.nodes()?;
    let has_pods = |object: &&Value| {
        let runs_on =
            |node| !images_for(std::slice::from_ref(*object), &version.bindings, node, &|_| true).is_empty();
        text(object, "/kind") != "DaemonSet" || nodes.iter().any(runs_on)
    };
    let changed = version.objects.iter().zip(touched::changed(version, &previous));
    let changed = changed.filter_map(|(object, is_changed)| is_changed.then_some(object));
    let workloads: Vec<&Value> = changed.chain(hooks).filter(has_pods).collect();
    match missing(turn, foreign_inputs(&workloads, version))? {
        [] => Ok(()),
        missing => Err(Report::Missing(missing.to_vec()).into()),
    }
}

/// Drops the rejections whose missing objects have come.
pub(super) fn retry_rejected(turn: &mut Turn<'_>) -> Flow<()> {
    for rejection in turn.at.status.rejected.iter().filter(|rejected| !rejected.missing.is_empty()) {
        if missing(turn, rejection.missing.iter().cloned().collect())?.is_empty() {
            turn.changes.push(Change::Retry(rejection.clone()));
            turn.pause = Duration::ZERO;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(workload: &Value, others: &[Value]) -> Vec<String> {
        let mut rendering = Rendering::default();
        rendering.objects = others.to_vec();
        foreign_inputs(&[workload], &rendering).iter().map(Input::to_string).collect()
    }

    fn deployment(replicas: u32, spec: Value) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": replicas, "template": {"spec": spec}}})
    }

    #[test]
    fn only_what_keeps_a_pod_from_starting_is_required() {
        let projected = json!([{"configMap": {"name": ROOT_CA}}, {"secret": {"name": "part"}}]);
        let spec = json!({
            "imagePullSecrets": [{"name": "pull"}],
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "all"}}, {"secretRef": {"name": "o", "optional": true}}]}],
            "containers": [{
                "env": [{"valueFrom": {"secretKeyRef": {"name": "bank", "key": "pin"}}}],
                "volumeMounts": [{"name": "files"}, {"name": "projected"}],
            }],
            "volumes": [
                {"name": "files", "secret": {"secretName": "files"}},
                {"name": "projected", "projected": {"sources": projected}},
                {"name": "unmounted", "configMap": {"name": "unmounted"}},
            ],
        });
        let expected = [
            "ConfigMap default/all",
            "Secret default/bank",
            "Secret default/bank with the key pin",
            "Secret default/files",
            "Secret default/part",
        ];
        assert_eq!(found(&deployment(1, spec.clone()), &[]), expected);
        assert_eq!(found(&deployment(0, spec), &[]), [""; 0]);
    }

    #[test]
    fn an_object_that_the_release_may_create_is_not_missing() {
        let workload =
            deployment(1, json!({"containers": [{"envFrom": [{"secretRef": {"name": "db-app"}}]}]}));
        let object = |version: &str, kind: &str, name: &str, (member, value): (&str, Value)| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, member: value});
        let role = |verb: &str| {
            let rules = json!([{"verbs": [verb], "resources": ["secrets"]}]);
            object("rbac.authorization.k8s.io/v1", "Role", "r", ("rules", rules))
        };
        let pod = json!({"serviceAccountName": "setup", "containers": [{"args": ["--secret=db-app"]}]});
        let mut hook = object("v1", "Pod", "setup", ("spec", pod));
        let plain = hook.clone();
        hook["metadata"]["annotations"] = json!({"helm.sh/hook": "pre-install"});
        for (other, is_provided) in [
            (object("v1", "Secret", "db-app", ("data", json!({}))), true),
            (object("v1", "ConfigMap", "db-app", ("data", json!({}))), false),
            (
                object("cert-manager.io/v1", "Certificate", "tls", ("spec", json!({"secretName": "db-app"}))),
                true,
            ),
            (object("postgresql.cnpg.io/v1", "Cluster", "db", ("spec", json!({}))), true),
            (object("postgresql.cnpg.io/v1", "Cluster", "other", ("spec", json!({}))), false),
            (role("create"), true),
            (role("get"), false),
            (hook, true),
            (plain, false),
        ] {
            assert_eq!(found(&workload, std::slice::from_ref(&other)).is_empty(), is_provided, "{other}");
        }
    }
}
