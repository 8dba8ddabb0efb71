//! NodeRestriction: of the kinds that nodes may write, each node writes only its own objects.
//!
//! Its own node (but not its taints, nor labels by which pods that matter are kept off other nodes), the
//! status of its own pods, mirrors of pods that it has from elsewhere, its lease, and tokens for the
//! accounts of its own pods. The authorizer has already checked that nodes may use the kind and verb.

use async_trait::async_trait;
use sampan_api::field::go_quote;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use sampan_api::{refs, sites};
use serde_json::{Map, Value};

use super::{Operation, Plugin, Review};
use crate::cacher::sites::MIRROR_ANNOTATION;
use crate::objects::ObjectReader;

/// Nodes may not set labels below this domain.
const RESTRICTED: &str = "node-restriction.kubernetes.io";

/// Labels of Kubernetes' own that say what a node is, and not what it is for.
const KUBELET_LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
/// Below these domains a node may set any label on itself.
const OWN_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];

/// The annotations that a node may not set on itself: its mark as cloned, because the clone has its key, and its data plan.
const PROTECTED_ANNOTATIONS: [&str; 4] =
    ["sampan.dev/cloned", "sampan.dev/cloned-until", "sampan.dev/data-cap", "sampan.dev/data-cap-reset-day"];

pub(super) struct NodeRestriction {
    objects: ObjectReader,
}

impl NodeRestriction {
    pub(super) fn new(objects: ObjectReader) -> Self {
        Self { objects }
    }

    /// The pod behind a request, which must be the node's.
    async fn own_pod(&self, review: &Review<'_>, node: &str, name: &str) -> Result<Value, Status> {
        let mut pod = self.objects.core("pods", review.namespace, name).await?;
        if pod.as_ref().is_none_or(|pod| node_of(pod) != node) {
            // The node may have got the pod before this server's cache.
            self.objects.wait_current().await?;
            pod = self.objects.core("pods", review.namespace, name).await?;
        }
        let pod = pod.ok_or_else(|| review.forbid(&format!("pod {} not found", go_quote(name))))?;
        if node_of(&pod) != node {
            return Err(review.forbid(&format!("pod {} is not on node {}", go_quote(name), go_quote(node))));
        }
        Ok(pod)
    }

    async fn token(&self, review: &Review<'_>, node: &str, request: &Value) -> Result<(), Status> {
        let bound = request.pointer("/spec/boundObjectRef").unwrap_or(&Value::Null);
        let text = |field: &str| bound.get(field).and_then(Value::as_str).unwrap_or_default();
        if (text("apiVersion"), text("kind")) != ("v1", "Pod") || text("name").is_empty() {
            return Err(review.forbid("node requested token not bound to a pod"));
        }
        if text("uid").is_empty() {
            return Err(review.forbid("node requested token with a pod binding without a uid"));
        }
        let pod = self.own_pod(review, node, text("name")).await?;
        if ObjectMeta::of(&pod).uid() == text("uid") {
            Ok(())
        } else {
            Err(review.forbid("the UID in the bound object reference does not match the UID of the pod"))
        }
    }
}

#[async_trait]
impl Plugin for NodeRestriction {
    async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        if review.user.node_name().is_some() && is_resource(review, "", "nodes") {
            withhold_labels(review, object, &may_set);
        }
        Ok(())
    }

    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        let Some(node) = review.user.node_name() else { return Ok(()) };
        let object = object.unwrap_or(&Value::Null);
        if is_resource(review, "", "serviceaccounts") && review.subresource == "token" {
            return self.token(review, node, object).await;
        }
        if is_resource(review, "", "pods") && review.subresource == "eviction" {
            return self.own_pod(review, node, review.name).await.map(drop);
        }
        check(review, node, object).map_err(|violation| review.forbid(&violation.message(node)))
    }
}

fn is_resource(review: &Review<'_>, group: &str, plural: &str) -> bool {
    review.resource.group == group && review.resource.plural == plural
}

fn node_of(pod: &Value) -> &str {
    pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default()
}

/// A write that a node may not make.
#[derive(Debug, PartialEq, Eq)]
enum Violation {
    OtherNode(String),
    NodeField(&'static str),
    OtherLease,
    OtherPod,
    PodLabels,
    /// The annotation that entitles a node to images.
    NextImages,
    PodOperation,
    NoMirrorPod,
    MirrorNode,
    MirrorOwner,
    /// A mirror pod refers to objects of this resource, which the node could then read.
    MirrorReference(String),
}

impl Violation {
    /// The message for the node that made the write.
    fn message(&self, node: &str) -> String {
        let node = go_quote(node);
        match self {
            Self::OtherNode(name) => format!("node {node} is not allowed to modify node {}", go_quote(name)),
            Self::NodeField(field) => format!("node {node} is not allowed to modify {field}"),
            Self::OtherLease => format!("node {node} can only access the lease with its own name"),
            Self::OtherPod => format!("node {node} can only change pods with spec.nodeName set to itself"),
            Self::PodLabels => format!("node {node} cannot update labels through pod status"),
            Self::NextImages => {
                format!("node {node} cannot update the annotation {}", sampan_api::next_images::ANNOTATION)
            }
            Self::PodOperation => format!("node {node} can only create and delete mirror pods"),
            Self::NoMirrorPod => format!(
                "pod does not have {} annotation, node {node} can only create mirror pods",
                go_quote(MIRROR_ANNOTATION)
            ),
            Self::MirrorNode => format!("node {node} can only create pods with spec.nodeName set to itself"),
            Self::MirrorOwner => {
                format!("node {node} can only create pods with an owner reference set to itself")
            }
            Self::MirrorReference(plural) => {
                format!("node {node} can not create pods that reference {plural}")
            }
        }
    }
}

/// Checks whether a node may write this.
fn check(review: &Review<'_>, node: &str, object: &Value) -> Result<(), Violation> {
    let name = ObjectMeta::of(object).name();
    let name = if name.is_empty() { review.name } else { name };

    let old = review.old.unwrap_or(&Value::Null);
    if is_resource(review, "", "nodes") {
        if name != node {
            return Err(Violation::OtherNode(name.to_owned()));
        }
        // The garbage collector deletes a Node whose owner is missing; the node could then register without its labels.
        if ObjectMeta::of(object).owner_references() != ObjectMeta::of(old).owner_references() {
            return Err(Violation::NodeField("ownerReferences"));
        }
        return match review.operation {
            Operation::Create => check_annotations(object, old),
            Operation::Update => check_node(object, old),
            _ => Ok(()),
        };
    }
    if is_resource(review, "coordination.k8s.io", "leases") && name != node {
        return Err(Violation::OtherLease);
    }
    if !is_resource(review, "", "pods") {
        return Ok(());
    }
    match (review.operation, review.subresource) {
        (Operation::Create, "") => check_mirror(node, object),
        (Operation::Delete, "") | (Operation::Update, "status") if node_of(old) != node => {
            Err(Violation::OtherPod)
        }
        (Operation::Update, "status") if labels(object) != labels(old) => Err(Violation::PodLabels),
        (Operation::Update, "status") if next_images(object) != next_images(old) => {
            Err(Violation::NextImages)
        }
        (Operation::Delete, "") | (Operation::Update, "status") => Ok(()),
        _ => Err(Violation::PodOperation),
    }
}

fn check_annotations(object: &Value, old: &Value) -> Result<(), Violation> {
    let differs = |key: &&str| ObjectMeta::of(object).annotation(key) != ObjectMeta::of(old).annotation(key);
    PROTECTED_ANNOTATIONS.into_iter().find(differs).map_or(Ok(()), |key| Err(Violation::NodeField(key)))
}

/// A node may not change its own taints, whether pods are scheduled to it, or its protected annotations.
fn check_node(object: &Value, old: &Value) -> Result<(), Violation> {
    check_annotations(object, old)?;
    let given = |of: &Value, field: &str| {
        let value = of.get("spec").and_then(|spec| spec.get(field)).cloned().unwrap_or_default();
        let nothing = value == false || value.as_array().is_some_and(Vec::is_empty);
        if nothing { Value::Null } else { value }
    };
    for (field, what) in [("taints", "taints"), ("unschedulable", "spec.unschedulable")] {
        if given(object, field) != given(old, field) {
            return Err(Violation::NodeField(what));
        }
    }
    Ok(())
}

/// A pod that a node creates is a mirror of one that it has anyway, and opens nothing to it.
fn check_mirror(node: &str, pod: &Value) -> Result<(), Violation> {
    let about = ObjectMeta::of(pod);
    if about.annotation(MIRROR_ANNOTATION).is_none() {
        return Err(Violation::NoMirrorPod);
    }
    if node_of(pod) != node {
        return Err(Violation::MirrorNode);
    }
    let text = |owner: &Value, field: &str| owner.get(field).and_then(Value::as_str) == Some(node);
    let of_node = |owner: &Value| owner.get("kind").is_some_and(|kind| kind == "Node") && text(owner, "name");
    if !about.owner_references().iter().all(of_node) {
        return Err(Violation::MirrorOwner);
    }
    match refs::of_pod(pod).iter().find(|(plural, ..)| *plural != "namespaces") {
        Some((plural, ..)) => Err(Violation::MirrorReference((*plural).to_owned())),
        None => Ok(()),
    }
}

fn next_images(pod: &Value) -> Option<&str> {
    ObjectMeta::of(pod).annotation(sampan_api::next_images::ANNOTATION)
}

fn labels(object: &Value) -> Option<&Map<String, Value>> {
    ObjectMeta::of(object).labels().filter(|labels| !labels.is_empty())
}

/// Whether a node may give itself this label.
fn may_set(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let below =
        |root: &str| domain.strip_suffix(root).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let reserved = below("kubernetes.io") || below("k8s.io");
    !below(RESTRICTED)
        && label != sites::LABEL
        && (!reserved || KUBELET_LABELS.contains(&label) || OWN_DOMAINS.iter().any(|own| below(own)))
}

/// Undoes a node's changes of labels that it may not set, and warns about each.
pub(super) fn withhold_labels(review: &Review<'_>, object: &mut Value, may_set: &dyn Fn(&str) -> bool) {
    for label in restore_labels(object, review.old, may_set) {
        tracing::warn!(node = review.name, label, "a node may not set this label on itself");
        review.warnings.add(format!(
            "metadata.labels[{label}]: nodes may not set this label on themselves; it is left unchanged"
        ));
    }
}

/// Leaves labels that a node may not set as they were; their names.
fn restore_labels(object: &mut Value, old: Option<&Value>, may_set: &dyn Fn(&str) -> bool) -> Vec<String> {
    let held = old.and_then(labels).cloned().unwrap_or_default();
    let wanted = labels(object).cloned().unwrap_or_default();
    let changed = held.keys().chain(wanted.keys()).filter(|label| held.get(*label) != wanted.get(*label));
    let mut withheld: Vec<String> = changed.filter(|label| !may_set(label)).cloned().collect();
    withheld.sort();
    withheld.dedup();
    for label in &withheld {
        match held.get(label).and_then(Value::as_str) {
            Some(value) => meta::set_label(object, label, value),
            None => {
                let labels = object.pointer_mut("/metadata/labels").and_then(Value::as_object_mut);
                labels.and_then(|labels| labels.remove(label));
            }
        }
    }
    withheld
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn labels_that_steer_pods_are_not_the_nodes_to_set() {
        for (label, allowed) in [
            ("team", true),
            ("example.com/team", true),
            ("kubernetes.io/hostname", true),
            ("topology.kubernetes.io/zone", true),
            ("node.kubernetes.io/instance-type", true),
            ("kubelet.kubernetes.io/x", true),
            ("node-role.kubernetes.io/control-plane", false),
            ("node-restriction.kubernetes.io/fips", false),
            ("a.node-restriction.kubernetes.io/fips", false),
            ("k8s.io/x", false),
            ("sampan.dev/site", false),
            ("notk8s.io/x", true),
        ] {
            assert_eq!(may_set(label), allowed, "{label}");
        }
        let old =
            json!({"metadata": {"labels": {"node-role.kubernetes.io/a": "1", "k8s.io/b": "1", "c": "1"}}});
        let mut new = json!({"metadata": {"labels": {"k8s.io/b": "2", "c": "2", "k8s.io/d": ""}}});
        let withheld = restore_labels(&mut new, Some(&old), &may_set);
        assert_eq!(withheld, ["k8s.io/b", "k8s.io/d", "node-role.kubernetes.io/a"]);
        assert_eq!(
            new["metadata"]["labels"],
            json!({"node-role.kubernetes.io/a": "1", "k8s.io/b": "1", "c": "2"})
        );
        assert!(restore_labels(&mut new.clone(), Some(&new), &may_set).is_empty());
    }

    #[test]
    fn a_mirror_refers_to_nothing() {
        let mirror = |change: fn(&mut Value)| {
            let mut pod = json!({
                "metadata": {"namespace": "ns", "annotations": {MIRROR_ANNOTATION: "x"}},
                "spec": {"nodeName": "n1", "containers": []},
            });
            change(&mut pod);
            check_mirror("n1", &pod)
        };
        assert_eq!(mirror(|_| {}), Ok(()));
        for (change, why) in [
            ((|pod| pod["metadata"]["annotations"] = json!({})) as fn(&mut Value), "mirror"),
            (|pod| pod["spec"]["nodeName"] = json!("n2"), "spec.nodeName"),
            (|pod| pod["metadata"]["ownerReferences"] = json!([{"kind": "Node", "name": "n2"}]), "owner"),
            (|pod| pod["spec"]["volumes"] = json!([{"secret": {"secretName": "s"}}]), "secrets"),
        ] {
            assert!(mirror(change).unwrap_err().message("n1").contains(why), "{why}");
        }
    }

    #[test]
    fn a_node_cannot_take_away_its_taints() {
        let node = |taints: Value, off: Value| json!({"spec": {"taints": taints, "unschedulable": off}});
        let tainted = node(json!([{"key": "a", "effect": "NoSchedule"}]), json!(null));
        assert!(check_node(&node(json!([]), json!(null)), &tainted).is_err());
        assert!(check_node(&node(json!(null), json!(false)), &node(json!([]), json!(null))).is_ok());
        assert!(check_node(&node(json!(null), json!(false)), &node(json!(null), json!(true))).is_err());
    }
}
