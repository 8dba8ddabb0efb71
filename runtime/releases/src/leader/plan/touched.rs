//! What an update changes. A version is blamed only for that.

use std::collections::BTreeMap;

use sampan_bundle::{Hook, HookEvent};
use sampan_readiness::references::refers_to;
use serde_json::Value;

use super::claims::{has_claim, mounts};
use super::reach::Reach;
use crate::model::package::Rendering;
use crate::model::workloads::{is_job, items, namespace_of, pod_specs, text};

/// The kinds that pods name, and that reach them without a change of their own spec.
const INPUT_KINDS: [&str; 3] = ["ConfigMap", "Secret", "PersistentVolumeClaim"];

/// What an object is known by in all versions: its kind, name and namespace.
pub(super) fn identity(object: &Value) -> [&str; 3] {
    ["/kind", "/metadata/name", "/metadata/namespace"].map(|at| text(object, at))
}

/// The objects of a version by their [`identity`].
pub(super) fn by_identity(version: &Rendering) -> BTreeMap<[&str; 3], &Value> {
    version.objects.iter().map(|object| (identity(object), object)).collect()
}

/// Labels and annotations do not count: charts put their version there.
fn has_same_content(one: &Value, other: &Value) -> bool {
    let is_content = |(key, _): &(&String, &Value)| *key != "metadata";
    let (Some(members), Some(others)) = (one.as_object(), other.as_object()) else { return false };
    members.iter().filter(is_content).count() == others.iter().filter(is_content).count()
        && members.iter().filter(is_content).all(|(key, value)| others.get(key) == Some(value))
}

fn pods_of(object: &Value) -> Vec<&Value> {
    let mut specs = Vec::new();
    pod_specs(object, &mut specs);
    specs
}

/// For each object of a version, whether the update from `previous` changes it, or changes or removes a ConfigMap, Secret
/// or claim that it names.
pub(super) fn changed(version: &Rendering, previous: &Rendering) -> Vec<bool> {
    let earlier = by_identity(previous);
    let differs = |object: &Value| {
        !earlier.get(&identity(object)).is_some_and(|before| has_same_content(object, before))
    };
    let own: Vec<bool> = version.objects.iter().map(differs).collect();
    let inputs = differences(version, previous, &own, &INPUT_KINDS);
    let reads_one = |object: &Value| {
        let Some(spec) = object.get("spec") else { return false };
        let mut beside = inputs.iter().filter(|input| namespace_of(input) == namespace_of(object));
        beside.any(|input| refers_to(spec, text(input, "/metadata/name")))
    };
    version.objects.iter().zip(&own).map(|(object, differs)| *differs || reads_one(object)).collect()
}

/// The objects of these kinds that an update adds, changes or removes.
fn differences<'a>(
    version: &'a Rendering,
    previous: &'a Rendering,
    differs: &[bool],
    kinds: &[&str],
) -> Vec<&'a Value> {
    let is_of_kind = |object: &&Value| kinds.contains(&text(object, "/kind"));
    let new = version.objects.iter().zip(differs).filter(|(_, differs)| **differs).map(|(object, _)| object);
    let kept = by_identity(version);
    let is_removed = |before: &&Value| !kept.contains_key(&identity(before));
    new.filter(is_of_kind).chain(previous.objects.iter().filter(is_of_kind).filter(is_removed)).collect()
}

/// For each object, whether the update may break it: it is [`changed`], its pods have data that a changed Job or a hook of the
/// update works on, also through a Service, or a NetworkPolicy of its namespace changes.
pub(super) fn affected(version: &Rendering, previous: &Rendering, changed: &[bool]) -> Vec<bool> {
    let is_of_upgrade = |object: &&Value| {
        let events = Hook::of(object).map(|hook| hook.events).unwrap_or_default();
        events.contains(&HookEvent::PreUpgrade) || events.contains(&HookEvent::PostUpgrade)
    };
    let jobs = version.objects.iter().zip(changed).filter(|(object, changed)| **changed && is_job(object));
    let release = Vec::from_iter(version.objects.iter().chain(&version.hooks));
    let mut claims = Vec::new();
    let mut servers = Vec::new();
    for run in jobs.map(|(job, _)| job).chain(version.hooks.iter().filter(is_of_upgrade)) {
        servers.extend(Reach::of(run, &release).servers());
        for volume in pods_of(run).into_iter().flat_map(|spec| items(spec, "/volumes")) {
            let claim = text(volume, "/persistentVolumeClaim/claimName");
            claims.extend((!claim.is_empty()).then_some((namespace_of(run), claim)));
        }
    }
    let policies = differences(version, previous, changed, &["NetworkPolicy"]);
    let is_affected = |object: &Value| {
        let has_data = claims.iter().any(|claim| mounts(object, *claim) || has_claim(object, *claim));
        let is_migrated =
            |server: &Value| servers.iter().any(|migrated| identity(migrated) == identity(server));
        let needs_server = !servers.is_empty()
            && (is_migrated(object) || Reach::of(object, &release).servers().any(is_migrated));
        let has_policy = policies.iter().any(|policy| namespace_of(policy) == namespace_of(object));
        // A Job that does not run again is not affected by anything.
        !is_job(object) && !pods_of(object).is_empty() && (has_data || needs_server || has_policy)
    };
    version.objects.iter().zip(changed).map(|(object, changed)| *changed || is_affected(object)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn release(chart: &str, image: &str, setting: Option<&str>, more: &[Value]) -> Rendering {
        let pod = |name: &str, image: &str, volume: Value| {
            let spec = json!({"containers": [{"name": "settings", "image": image}], "volumes": [volume]});
            json!({"kind": "Pod", "metadata": {"name": name, "labels": {"chart": chart}}, "spec": spec})
        };
        let mut rendering = Rendering::default();
        rendering.objects = vec![
            pod("web", image, json!({"configMap": {"name": "settings"}})),
            pod("meter", "meter:1", json!({"persistentVolumeClaim": {"claimName": "data"}})),
        ];
        let map =
            |setting| json!({"kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"a": setting}});
        rendering.objects.extend(setting.map(map));
        rendering.objects.extend_from_slice(more);
        rendering
    }

    #[test]
    fn a_migration_through_a_service_affects_the_server_and_its_clients() {
        let pod = |name: &str, word: &str| {
            let main = json!({"args": [word], "volumeMounts": [{"name": name}]});
            let spec =
                json!({"containers": [main], "volumes": [{"name": "db", "persistentVolumeClaim": {}}]});
            json!({"kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
        };
        let service =
            json!({"kind": "Service", "metadata": {"name": "sql"}, "spec": {"selector": {"app": "db"}}});
        let mut version = Rendering::default();
        version.objects = vec![pod("db", ""), pod("web", "sql"), pod("meter", ""), service];
        version.hooks = vec![pod("migrate", "sql")];
        version.hooks[0]["metadata"]["annotations"] = json!({"helm.sh/hook": "pre-upgrade"});
        assert_eq!(affected(&version, &version, &[false; 4]), [true, true, false, false]);
    }

    #[test]
    fn a_pod_is_affected_by_its_spec_its_settings_its_data_and_its_network() {
        let policy = json!({"kind": "NetworkPolicy", "metadata": {"name": "deny"}});
        let pod = json!({"containers": [], "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": pod}}});
        for (new, expected) in [
            (release("2", "web:1", Some("a"), &[]), [false, false]),
            (release("2", "web:2", Some("a"), &[]), [true, false]),
            (release("2", "web:1", Some("b"), &[]), [true, false]),
            (release("2", "web:1", None, &[]), [true, false]),
            (release("2", "web:1", Some("a"), &[job]), [false, true]),
            (release("2", "web:1", Some("a"), &[policy]), [true, true]),
        ] {
            let previous = release("1", "web:1", Some("a"), &[]);
            assert_eq!(affected(&new, &previous, &changed(&new, &previous))[..2], expected);
        }
    }
}
