//! Which images an old pod's node is asked for, and whether the pod still waits for them. Pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Node, PodCondition, PodSpec, ServiceAccount};
use kube::api::ObjectMeta;
use sampan_api::autonomy::{self, Autonomy};
use sampan_api::next_images::{CONDITION, NextImage, NextImages, PULL_FIRST};
use sampan_api::sites;
use sampan_client::CachedPod;

use crate::pods;

/// The label of a node with a metered link.
const LINK_LABEL: &str = "sampan.dev/link";

/// The pod that is to replace an old one.
pub(super) struct Successor<'a> {
    pub(super) revision: &'a str,
    pub(super) spec: &'a PodSpec,
    /// Its service account, which adds pull secrets to a spec that has none.
    pub(super) account: Option<&'a ServiceAccount>,
}

/// What an old pod's node is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) request: NextImages,
    /// Whether the pod must keep running.
    pub(super) waits: bool,
}

/// Whether a workload's pods on this node wait for images. By default only those behind a link that is expected to fail
/// do: Kubernetes' conformance tests expect that a pod is replaced by one whose image does not exist.
pub(super) fn applies(workload: &ObjectMeta, node: &Node) -> bool {
    let choice = workload.annotations.as_ref().and_then(|all| all.get(PULL_FIRST));
    choice.and_then(|choice| choice.parse().ok()).unwrap_or_else(|| is_remote(node))
}

/// Whether a node is at a site, metered or autonomous.
fn is_remote(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    let autonomy = node.metadata.annotations.as_ref().and_then(|all| all.get(autonomy::ANNOTATION));
    sites::site_of(labels).is_some()
        || labels.is_some_and(|labels| labels.contains_key(LINK_LABEL))
        || autonomy.is_some_and(|text| text.parse() != Ok(Autonomy::For(Duration::ZERO)))
}

/// The last result that a pod's node has reported.
pub(crate) fn report(pod: &CachedPod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == CONDITION)
}

/// Returns `None` if the pod can be replaced at once: it does not run, or its node has the images.
pub(super) fn plan(successor: &Successor<'_>, pod: &CachedPod) -> Option<Verdict> {
    let old: &PodSpec = pod.spec.as_ref().filter(|_| pods::phase(pod) == "Running")?;
    let request = request(successor, old);
    if request.containers.is_empty() && request.volumes.is_empty() {
        return None;
    }
    let waits = match report(pod).filter(|report| report.reason.as_deref() == Some(successor.revision)) {
        None => true,
        Some(report) if report.status == "True" => false,
        Some(_) => would_fail_too(successor, old),
    };
    Some(Verdict { request, waits })
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

/// The images that the successor may have to pull. The cache does not keep the images of the old pod's volumes.
fn request(successor: &Successor<'_>, old: &PodSpec) -> NextImages {
    let new = successor.spec;
    let is_present = |container: &Container| {
        container.image_pull_policy.as_deref() != Some("Always")
            && new.runtime_class_name == old.runtime_class_name
            && containers(old).any(|running| running.image == container.image)
    };
    let of_containers = containers(new).filter(|container| !is_present(container)).filter_map(|container| {
        let (name, pull_policy) = (container.name.clone(), container.image_pull_policy.clone());
        Some(NextImage { name, image: container.image.clone()?, pull_policy })
    });
    let of_volumes = new.volumes.iter().flatten().filter_map(|volume| {
        let source = volume.image.clone()?;
        Some(NextImage {
            name: volume.name.clone(),
            image: source.reference?,
            pull_policy: source.pull_policy,
        })
    });
    NextImages {
        revision: successor.revision.to_owned(),
        containers: of_containers.collect(),
        volumes: of_volumes.collect(),
        runtime_class_name: new.runtime_class_name.clone(),
    }
}

/// Whether a pull that has failed for the old pod would also fail for the successor. The node may read only the old pod's
/// pull secrets, and the successor may be meant for another node.
fn would_fail_too(successor: &Successor<'_>, old: &PodSpec) -> bool {
    let new = successor.spec;
    let own = new.image_pull_secrets.as_ref().filter(|secrets| !secrets.is_empty());
    let secrets = own.or_else(|| successor.account?.image_pull_secrets.as_ref());
    let is_known = |secret| old.image_pull_secrets.iter().flatten().any(|known| known == secret);
    let is_selected = |(key, value): (&String, &String)| {
        old.node_selector.as_ref().and_then(|selector| selector.get(key)) == Some(value)
    };
    secrets.into_iter().flatten().all(is_known) && new.node_selector.iter().flatten().all(is_selected)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn pods_wait_on_remote_nodes_unless_their_workload_says_otherwise() {
        let site = json!({"labels": {sites::LABEL: "a"}});
        let autonomous = |value: &str| json!({"annotations": {autonomy::ANNOTATION: value}});
        for (metadata, choice, expected) in [
            (json!({}), None, false),
            (json!({}), Some("true"), true),
            (site.clone(), None, true),
            (site.clone(), Some("maybe"), true),
            (site, Some("false"), false),
            (json!({"labels": {LINK_LABEL: "metered"}}), None, true),
            (autonomous("30d"), None, true),
            (autonomous("false"), None, false),
        ] {
            let node = from_value(json!({"metadata": metadata})).unwrap();
            let annotations = choice.map(|choice| [(PULL_FIRST.to_owned(), choice.to_owned())].into());
            let workload = ObjectMeta { annotations, ..ObjectMeta::default() };
            assert_eq!(applies(&workload, &node), expected, "{metadata} {choice:?}");
        }
    }

    fn decide(new: &Value, account: Option<&ServiceAccount>, status: Value) -> Option<Verdict> {
        let old =
            json!({"containers": [{"name": "c", "image": "app:1"}], "imagePullSecrets": [{"name": "old"}]});
        let pod = from_value(json!({"metadata": {}, "spec": old, "status": status})).unwrap();
        plan(&Successor { revision: "r2", spec: &from_value(new.clone()).unwrap(), account }, &pod)
    }

    fn reported(status: &str, revision: &str) -> Value {
        json!({"phase": "Running", "conditions": [{"type": CONDITION, "status": status, "reason": revision}]})
    }

    #[test]
    fn the_node_is_asked_for_the_images_that_it_may_lack() {
        let asked = |new: Value| {
            let request = decide(&new, None, json!({"phase": "Running"}))?.request;
            let all = request.containers.iter().chain(&request.volumes);
            Some(all.map(|next| next.image.as_str()).collect::<Vec<_>>().join(" "))
        };
        let same = json!([{"name": "c", "image": "app:1"}]);
        assert_eq!(asked(json!({"containers": same})), None);
        assert_eq!(asked(json!({"containers": same, "runtimeClassName": "x"})).unwrap(), "app:1");
        let always = json!([{"name": "c", "image": "app:1", "imagePullPolicy": "Always"}]);
        assert_eq!(asked(json!({"containers": always})).unwrap(), "app:1");
        let more = json!({"containers": same, "initContainers": [{"name": "i", "image": "init:1"}],
            "volumes": [{"name": "v", "image": {"reference": "words:2"}}, {"name": "e", "emptyDir": {}}]});
        assert_eq!(asked(more).unwrap(), "init:1 words:2");
    }

    #[test]
    fn a_running_pod_waits_until_its_node_reports_the_images_of_this_revision() {
        let new = json!({"containers": [{"name": "c", "image": "app:2"}]});
        for (status, waits) in [
            (json!({"phase": "Pending"}), None),
            (json!({"phase": "Running"}), Some(true)),
            (reported("False", "r2"), Some(true)),
            (reported("True", "r1"), Some(true)),
            (reported("True", "r2"), Some(false)),
        ] {
            assert_eq!(decide(&new, None, status.clone()).map(|verdict| verdict.waits), waits, "{status}");
        }
    }

    #[test]
    fn a_failed_pull_holds_nothing_up_if_the_successor_has_better_chances() {
        let account: ServiceAccount = from_value(json!({"imagePullSecrets": [{"name": "new"}]})).unwrap();
        for (field, value, account, waits) in [
            ("imagePullSecrets", json!([{"name": "old"}]), Some(&account), true),
            ("imagePullSecrets", json!([{"name": "new"}]), None, false),
            ("imagePullSecrets", json!([]), Some(&account), false),
            ("nodeSelector", json!({"other": "nodes"}), None, false),
        ] {
            let new = json!({"containers": [{"name": "c", "image": "app:2"}], field: value});
            assert_eq!(decide(&new, account, reported("False", "r2")).unwrap().waits, waits, "{new}");
            assert!(decide(&new, account, json!({"phase": "Running"})).unwrap().waits, "{new}");
        }
    }
}
