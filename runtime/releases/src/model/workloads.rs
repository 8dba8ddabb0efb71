//! The pod templates in manifests: their images, and the nodes on which they can run. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Taint, Toleration};
use sampan_api::selector::LabelSelector;
use sampan_api::sites;
pub(crate) use sampan_rollout::objects::{condition, items, text};
use sampan_scheduler::plugins::tolerates_taint;
use serde_json::{Value, json};

/// The members of a pod's spec that list containers.
const CONTAINERS: [&str; 2] = ["containers", "initContainers"];
/// The prefix of the taints that Kubernetes sets for a node's passing states.
const STATE_TAINTS: &str = "node.kubernetes.io/";
const CORDONED: &str = "node.kubernetes.io/unschedulable";

/// The sites of the namespaces that are bound to one.
pub(crate) type Bindings = BTreeMap<String, String>;

/// An object in messages.
pub(crate) fn describe(object: &Value) -> String {
    format!("{} {}", text(object, "/kind"), text(object, "/metadata/name"))
}

pub(crate) fn is_job(object: &Value) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("batch/v1", "Job")
}

/// Whether a workload's controller has seen its spec.
pub(crate) fn is_observed(live: &Value) -> bool {
    live.pointer("/status/observedGeneration") == live.pointer("/metadata/generation")
}

/// Whether an object's condition of this type is true.
pub(crate) fn is(object: &Value, kind: &str) -> bool {
    condition(object, kind).is_some_and(|condition| text(condition, "/status") == "True")
}

/// The site that the labels of a Node or a Namespace name.
pub(crate) fn site_of(object: &Value) -> Option<&str> {
    object.pointer("/metadata/labels")?.get(sites::LABEL)?.as_str().filter(|site| !site.is_empty())
}

/// The namespace that an object goes to, if its kind has namespaces.
pub(crate) fn namespace_of(object: &Value) -> &str {
    Some(text(object, "/metadata/namespace")).filter(|own| !own.is_empty()).unwrap_or("default")
}

/// Whether a node has a runtime for Linux containers.
pub(crate) fn has_linux(node: &Value) -> bool {
    node.pointer("/metadata/labels")
        .is_some_and(|labels| labels.get(sampan_api::images::LINUX_LABEL).is_some())
}

/// Passes each container to `visit`, wherever an object has it.
pub(crate) fn visit_containers(value: &mut Value, visit: &dyn Fn(&mut Value)) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let containers = member.as_array_mut().filter(|_| CONTAINERS.contains(&key.as_str()));
                containers.into_iter().flatten().for_each(visit);
                visit_containers(member, visit);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| visit_containers(item, visit)),
        _ => {}
    }
}

/// The complete form of an image's name.
pub(crate) fn complete(name: &str) -> String {
    name.parse::<sampan_images::Reference>().map_or_else(|_| name.to_owned(), |name| name.to_string())
}

/// Whether a container's pull policy is `Always`, which is the default for the tag `latest`.
pub(crate) fn always_pulls(container: &Value) -> bool {
    match text(container, "/imagePullPolicy") {
        "" => complete(text(container, "/image")).ends_with(":latest"),
        policy => policy == "Always",
    }
}

/// Collects the specs of pods, wherever an object has them.
pub(crate) fn pod_specs<'a>(value: &'a Value, found: &mut Vec<&'a Value>) {
    match value {
        Value::Object(members)
            if CONTAINERS.iter().any(|key| members.get(*key).is_some_and(Value::is_array)) =>
        {
            found.push(value);
        }
        Value::Object(members) => members.values().for_each(|member| pod_specs(member, found)),
        Value::Array(items) => items.iter().for_each(|item| pod_specs(item, found)),
        _ => {}
    }
}

/// The images of the pods that may run on a node. `runs` says whether the node has a runtime for an image.
pub(crate) fn images_for(
    objects: &[Value],
    bindings: &Bindings,
    node: &Value,
    runs: &dyn Fn(&str) -> bool,
) -> BTreeSet<String> {
    specs_for(objects, bindings, node, runs).into_iter().flat_map(images_of).map(str::to_owned).collect()
}

fn images_of(spec: &Value) -> impl Iterator<Item = &str> {
    let containers = items(spec, "/containers").iter().chain(items(spec, "/initContainers"));
    containers.map(|container| text(container, "/image")).filter(|name| !name.is_empty())
}

/// The specs of those pods.
pub(crate) fn specs_for<'a>(
    objects: &'a [Value],
    bindings: &Bindings,
    node: &Value,
    runs: &dyn Fn(&str) -> bool,
) -> Vec<&'a Value> {
    let mut all = Vec::new();
    for object in objects {
        let mut specs = Vec::new();
        pod_specs(object, &mut specs);
        let bound = bindings.get(namespace_of(object)).map(String::as_str);
        specs
            .retain(|spec| sites::check_placement(bound, site_of(node), &sites::Selection::of(spec)).is_ok());
        specs.retain(|spec| fits(text(object, "/kind"), spec, node) && images_of(spec).all(runs));
        all.extend(specs);
    }
    all
}

/// A cordoned node as it would be otherwise; `None` for any other.
pub(crate) fn uncordoned(node: &Value) -> Option<Value> {
    if node.pointer("/spec/unschedulable") != Some(&Value::Bool(true)) {
        return None;
    }
    let taints = Vec::from_iter(items(node, "/spec/taints").iter().filter(|it| text(it, "/key") != CORDONED));
    let mut node = node.clone();
    *node.get_mut("spec")? = json!({"taints": taints});
    Some(node)
}

/// Whether a pod may run on a node, by what does not change from moment to moment.
fn fits(kind: &str, spec: &Value, node: &Value) -> bool {
    let name = text(node, "/metadata/name");
    if !text(spec, "/nodeName").is_empty() {
        return text(spec, "/nodeName") == name;
    }
    let label = |key: &str| node.pointer("/metadata/labels")?.get(key)?.as_str();
    let selects =
        |selector: &Value| LabelSelector::from_json(Some(selector)).map_or(true, |s| s.matches_by(label));
    let is_term_met = |term: &Value| {
        let is_named = |field: &Value| {
            items(field, "/values").contains(&json!(name)) == (text(field, "/operator") == "In")
        };
        selects(&json!({"matchExpressions": items(term, "/matchExpressions")}))
            && items(term, "/matchFields").iter().all(is_named)
    };
    let terms = items(
        spec,
        "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms",
    );
    let tolerations: Vec<Toleration> =
        items(spec, "/tolerations").iter().filter_map(|one| sampan_client::from_json(one).ok()).collect();
    let repels = |taint: Taint| {
        let is_passing =
            taint.key.starts_with(STATE_TAINTS) && (taint.key != CORDONED || kind == "DaemonSet");
        taint.effect != "PreferNoSchedule"
            && !is_passing
            && !tolerations.iter().any(|toleration| tolerates_taint(toleration, &taint))
    };
    selects(&json!({"matchLabels": spec.get("nodeSelector")}))
        && (terms.is_empty() || terms.iter().any(is_term_met))
        && (kind == "DaemonSet" || node.pointer("/spec/unschedulable") != Some(&Value::Bool(true)))
        && !items(node, "/spec/taints")
            .iter()
            .filter_map(|taint| sampan_client::from_json(taint).ok())
            .any(repels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_needs_the_images_of_the_pods_that_may_run_on_it() {
        let taint = |key: &str| json!({"taints": [{"key": key, "effect": "NoSchedule"}]});
        let affinity = |term: Value| {
            let required = json!({"nodeSelectorTerms": [term]});
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
        };
        let site =
            |operator| json!({"matchExpressions": [{"key": "site", "operator": operator, "values": ["a"]}]});
        for (kind, mut pod, node, needed) in [
            ("Deployment", json!({}), json!({}), true),
            ("Deployment", json!({"nodeName": "other"}), json!({}), false),
            ("Deployment", json!({"nodeSelector": {"site": "a"}}), json!({}), true),
            ("Deployment", json!({"nodeSelector": {"site": "b"}}), json!({}), false),
            ("Deployment", affinity(site("In")), json!({}), true),
            ("Deployment", affinity(site("NotIn")), json!({}), false),
            ("Deployment", json!({}), taint("special"), false),
            ("Deployment", json!({"tolerations": [{"operator": "Exists"}]}), taint("special"), true),
            ("Deployment", json!({}), taint("node.kubernetes.io/unreachable"), true),
            ("Deployment", json!({}), json!({"unschedulable": true}), false),
            ("DaemonSet", json!({}), taint(CORDONED), true),
            ("Deployment", json!({"initContainers": [{"image": "linux"}]}), json!({}), false),
        ] {
            pod["containers"] = json!([{"image": "app"}]);
            let object = json!({"kind": kind, "spec": {"template": {"spec": pod}}});
            let node = json!({"metadata": {"name": "n", "labels": {"site": "a"}}, "spec": node});
            let images =
                images_for(std::slice::from_ref(&object), &Bindings::new(), &node, &|image| image != "linux");
            assert_eq!(images.contains("app"), needed, "{object} on {node}");
        }
    }

    #[test]
    fn a_sites_node_needs_only_the_images_of_its_namespaces_and_of_pods_that_ask_for_it() {
        let bindings = Bindings::from([("site-a".to_owned(), "a".to_owned())]);
        let everywhere = json!({"tolerations": [{"key": sites::LABEL, "operator": "Exists"}]});
        // On a central node, at the site a, at the site b.
        for (namespace, mut pod, expected) in [
            ("office", json!({}), [true, false, false]),
            ("office", everywhere.clone(), [true, true, true]),
            ("site-a", everywhere, [false, true, false]),
            ("site-a", json!({}), [false, true, false]),
        ] {
            pod["containers"] = json!([{"image": "app"}]);
            let objects = [json!({"kind": "Pod", "metadata": {"namespace": namespace}, "spec": pod})];
            let needs = |site: &str| {
                let node = json!({"metadata": {"name": "n", "labels": {sites::LABEL: site}}});
                images_for(&objects, &bindings, &node, &|_| true).contains("app")
            };
            assert_eq!(["", "a", "b"].map(needs), expected, "{objects:?}");
        }
    }

    #[test]
    fn only_containers_are_visited() {
        let with = |container: Value| json!({"data": {"image": "a"}, "spec": {"initContainers": [container], "containers": [container]}});
        let mut object = with(json!({"image": "a"}));
        visit_containers(&mut object, &|container| container["image"] = "b".into());
        assert_eq!(object, with(json!({"image": "b"})));
    }
}
