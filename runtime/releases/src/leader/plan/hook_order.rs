//! Which of Helm's hooks run at an event, and in which order.

use sampan_bundle::{Hook, HookEvent};
use sampan_readiness::references::refers_to;
use serde_json::Value;

use crate::model::package::Rendering;
use crate::model::state::Basis;
use crate::model::workloads::{items, text};

/// The resources that a hook writes if it only prepares the cluster for its application.
const SETTINGS: [&str; 5] = [
    "secrets",
    "configmaps",
    "customresourcedefinitions",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
];

/// Whether a release has hooks for an event.
pub(super) fn has_hooks(rendering: &Rendering, event: HookEvent) -> bool {
    rendering.hooks.iter().filter_map(Hook::of).any(|hook| hook.events.contains(&event))
}

pub(super) fn is_awaited(object: &Value) -> bool {
    matches!(text(object, "/kind"), "Job" | "Pod")
}

/// The hooks of an event with their positions, in Helm's order: by weight, name and kind. After the loss of the database, those
/// of an upgrade include the install hooks that only create objects.
pub(super) fn in_order(rendering: &Rendering, event: HookEvent, basis: Basis) -> Vec<(usize, &Value, Hook)> {
    let is_recovery = basis == Basis::RecoveredData;
    let of_install = match event {
        HookEvent::PreUpgrade if is_recovery => Some(HookEvent::PreInstall),
        HookEvent::PostUpgrade if is_recovery => Some(HookEvent::PostInstall),
        _ => None,
    };
    let runs = |(_, object, hook): &(usize, &Value, Hook)| {
        let is_repeated = of_install.is_some_and(|event| hook.events.contains(&event));
        hook.events.contains(&event) || (is_repeated && only_creates(object, rendering))
    };
    let mut hooks: Vec<_> = rendering
        .hooks
        .iter()
        .enumerate()
        .filter_map(|(position, object)| Some((position, object, Hook::of(object)?)))
        .filter(runs)
        .collect();
    hooks.sort_by_key(|(_, object, hook)| {
        // Helm sorts a hook with a generated name before it has one.
        let name = if text(object, "/metadata/generateName").is_empty() {
            text(object, "/metadata/name")
        } else {
            ""
        };
        (hook.weight, name, sampan_manifests::rank(text(object, "/kind")))
    });
    for same_weight in hooks.chunk_by_mut(|(.., one), (.., other)| one.weight == other.weight) {
        // In Helm's order, such a Job would wait in vain for what it needs.
        if needs_later_hook(same_weight) {
            same_weight.sort_by_key(|(_, object, _)| is_awaited(object));
        }
    }
    hooks
}

/// Whether a hook's pods need an account, its rights, a Secret, a ConfigMap or a claim that a later one of these hooks is.
fn needs_later_hook(hooks: &[(usize, &Value, Hook)]) -> bool {
    hooks.iter().enumerate().any(|(position, (_, object, _))| {
        let mut later = hooks.iter().skip(position + 1).filter(|(_, other, _)| !is_awaited(other));
        is_awaited(object)
            && later.any(|(_, other, _)| match text(other, "/kind") {
                "ServiceAccount" => account_of(object) == Some(text(other, "/metadata/name")),
                "Role" | "RoleBinding" | "ClusterRole" | "ClusterRoleBinding" => account_of(object).is_some(),
                _ => refers_to(object, text(other, "/metadata/name")),
            })
    })
}

fn account_of(hook: &Value) -> Option<&str> {
    hook.pointer("/spec/template/spec/serviceAccountName")
        .or(hook.pointer("/spec/serviceAccountName"))?
        .as_str()
}

/// Whether a hook makes objects, and leaves the application's data alone. A Job or Pod counts as such if it mounts no claim
/// and no path of its node, and the release lets its account write settings. Any other may set up a database over the network.
fn only_creates(hook: &Value, rendering: &Rendering) -> bool {
    if !is_awaited(hook) {
        return true;
    }
    let volumes = items(hook, "/spec/template/spec/volumes").iter().chain(items(hook, "/spec/volumes"));
    let has_data = volumes
        .into_iter()
        .any(|volume| volume.get("persistentVolumeClaim").or(volume.get("hostPath")).is_some());
    let objects = || rendering.objects.iter().chain(&rendering.hooks);
    let is_own = |subject: &Value| {
        text(subject, "/kind") == "ServiceAccount" && Some(text(subject, "/name")) == account_of(hook)
    };
    let writes = |rule: &Value| {
        let has = |list: &str, wanted: &[&str]| {
            items(rule, list).iter().any(|item| wanted.iter().any(|wanted| item == wanted))
        };
        // An account that writes only events or leases may be shared by all pods of a chart. `pods/exec` is a way to the data.
        has("/verbs", &["create", "update", "patch", "*"])
            && has("/resources", &SETTINGS)
            && !has("/resources", &["pods/exec"])
    };
    let grants = |binding: &Value| {
        let is_role = |role: &&Value| {
            (text(role, "/kind"), text(role, "/metadata/name"))
                == (text(binding, "/roleRef/kind"), text(binding, "/roleRef/name"))
        };
        objects().filter(is_role).any(|role| items(role, "/rules").iter().any(writes))
    };
    !has_data && objects().any(|binding| items(binding, "/subjects").iter().any(is_own) && grants(binding))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hook(kind: &str, name: &str, events: &str, weight: &str, pod: Value) -> Value {
        let annotations = json!({"helm.sh/hook": events, "helm.sh/hook-weight": weight});
        json!({"kind": kind, "metadata": {"name": name, "annotations": annotations}, "spec": {"template": {"spec": pod}}})
    }

    fn names(hooks: &[Value], basis: Basis) -> Vec<String> {
        let mut rendering = Rendering::default();
        rendering.hooks = hooks.to_vec();
        let ordered = in_order(&rendering, HookEvent::PreUpgrade, basis);
        ordered.iter().map(|(_, object, _)| text(object, "/metadata/name").to_owned()).collect()
    }

    #[test]
    fn the_hooks_of_an_event_run_by_weight_and_name_unless_one_needs_a_later_one() {
        let mut hooks = [
            hook("Job", "late", "pre-upgrade", "10", json!({})),
            hook("Pod", "b", "pre-install,pre-upgrade", "2", json!({})),
            hook("Job", "a", "pre-upgrade", "2", json!({})),
            hook("ServiceAccount", "z", "pre-upgrade", "2", json!({})),
            hook("Job", "x-00000", "pre-upgrade", "2", json!({})),
            hook("Job", "install", "pre-install", "0", json!({})),
            hook("Job", "early", "pre-upgrade", "-1", json!({})),
        ];
        hooks[4]["metadata"]["generateName"] = json!("x-");
        assert_eq!(names(&hooks, Basis::Objects), ["early", "x-00000", "a", "b", "z", "late"]);
        hooks[2]["spec"]["template"]["spec"]["serviceAccountName"] = json!("z");
        assert_eq!(names(&hooks, Basis::Objects), ["early", "z", "x-00000", "a", "b", "late"]);
    }

    #[test]
    fn after_a_lost_database_only_the_install_hooks_that_create_objects_run_again() {
        let claim = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
        let mut hooks = [
            hook("Role", "role", "pre-install", "0", json!({})),
            hook("RoleBinding", "role-binding", "pre-install", "0", json!({})),
            hook("Job", "certificates", "pre-install", "1", json!({"serviceAccountName": "writer"})),
            hook(
                "Job",
                "set-up",
                "pre-install",
                "1",
                json!({"serviceAccountName": "writer", "volumes": claim}),
            ),
            hook("Job", "seed-by-network", "pre-install", "1", json!({"serviceAccountName": "other"})),
        ];
        hooks[0]["rules"] = json!([{"verbs": ["create"], "resources": ["secrets"]}]);
        hooks[1]["roleRef"] = json!({"kind": "Role", "name": "role"});
        hooks[1]["subjects"] = json!([{"kind": "ServiceAccount", "name": "writer"}]);
        assert_eq!(names(&hooks, Basis::RecoveredData), ["role", "role-binding", "certificates"]);
        assert!(names(&hooks, Basis::Objects).is_empty());
    }
}
