//! What root does to pods at the node's local API. Each action becomes an event, which takes it to the servers' audit log.

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use sampan_api::time::{format_seconds, parse};
use sampan_apiserver::{PodDeleter, PodDeletion};
use serde_json::{Value, json};

use super::{StandIn, core, records};
use crate::mirror::EventState;
use crate::offline::delete_pod;

/// The annotation of such an event with the action, in the form of the header that reports it.
pub(super) const ACTION_ANNOTATION: &str = "sampan.dev/action";
/// A program may read a log every few seconds. Within this time that counts as one action.
const SAME_READING: SignedDuration = SignedDuration::from_mins(10);

/// An action on a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// A request to this subresource, such as `exec`.
    Connect(&'a str),
    Delete,
}

impl StandIn {
    /// Records an action before it is carried out. Returns false if the node has no room for it: then it is refused.
    pub(crate) async fn record_action(&self, namespace: &str, name: &str, action: Action<'_>) -> bool {
        let mirror = &self.0.mirror;
        // The request fails by itself.
        let Some(pod) = core("pods").and_then(|pods| mirror.get(pods, namespace, name)) else { return true };
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        let (request, done) = match action {
            Action::Delete => (format!("DELETE {path}"), "deleted the pod".to_owned()),
            Action::Connect("log") => (format!("GET {path}/log"), "read the pod's log".to_owned()),
            Action::Connect(other) => (format!("POST {path}/{other}"), format!("used {other} on the pod")),
        };
        let now = Timestamp::now();
        let is_repeated = |event: &Value| {
            let noted =
                ObjectMeta::of(event).annotation(ACTION_ANNOTATION).and_then(|noted| noted.split_once(' '));
            noted.is_some_and(|(time, earlier)| {
                earlier == request
                    && parse(time).is_some_and(|time| now.duration_since(time).abs() < SAME_READING)
            })
        };
        if action == Action::Connect("log") && mirror.find_event(is_repeated).is_some() {
            return true;
        }
        let time = format_seconds(now);
        let about = json!({"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": name, "uid": ObjectMeta::of(&pod).uid()});
        let mut event = json!({
            "apiVersion": "v1", "kind": "Event", "involvedObject": about, "type": "Normal", "reason": "OnTheSpot",
            "metadata": {"namespace": namespace, "name": format!("{name}.{:x}", now.as_nanosecond()), "creationTimestamp": time},
            "message": format!("A user of the local API of node {} has {done}", mirror.node()),
            "source": {"component": "local-api", "host": mirror.node()},
            "count": 1, "firstTimestamp": time, "lastTimestamp": time,
        });
        meta::set_annotation(&mut event, ACTION_ANNOTATION, &format!("{time} {request}"));
        let is_recorded = mirror.put_event(event, EventState::Action);
        mirror.save_overlay().await;
        is_recorded
    }

    /// Whether the node would replace a pod by itself.
    fn replaces(&self, pod: &Value) -> bool {
        let (mirror, Ok(pod)) = (&self.0.mirror, sampan_client::pod_from_json(pod)) else { return false };
        let delegations = records::delegations(mirror);
        let own = delegations
            .iter()
            .filter(|one| Some(&one.spec.workload.namespace) == pod.metadata.namespace.as_ref());
        let is_cordoned = self.node().and_then(|node| node.spec?.unschedulable) == Some(true);
        own.filter(|one| !is_cordoned || one.spec.workload.kind == "DaemonSet")
            .filter_map(|one| records::effective_share(mirror, one))
            .any(|share| share.workload.controls(&pod.metadata))
    }
}

#[async_trait]
impl PodDeleter for StandIn {
    async fn delete(&self, deletion: PodDeletion<'_>) -> Result<Value, Status> {
        let (mirror, PodDeletion { namespace, name, .. }) = (&self.0.mirror, deletion);
        let pods = core("pods").ok_or_else(Status::no_such_resource)?;
        let pod = mirror.get(pods, namespace, name).ok_or_else(|| Status::not_found(pods, name))?;
        // Whoever deletes a controller's pod expects another one.
        let has_ended =
            matches!(pod.pointer("/status/phase").and_then(Value::as_str), Some("Succeeded" | "Failed"));
        let controller = ObjectMeta::of(&pod).controller().and_then(|owner| owner.get("kind")?.as_str());
        if !has_ended
            && controller.is_some_and(|kind| kind != "Node")
            && !self.replaces(&pod)
            && self.confirm_alone().await
        {
            let why = "no server can be reached, and this node is cordoned or does not stand in for the pod's controller, so \
                       nothing would replace the pod";
            return Err(Status::forbidden(pods, name, why));
        }
        if !deletion.is_dry_run && !self.record_action(namespace, name, Action::Delete).await {
            return Err(Status::forbidden(pods, name, crate::error::TOO_MANY_ACTIONS));
        }
        let deleted = delete_pod(mirror, pods, deletion);
        mirror.save_overlay().await;
        mirror.announce();
        deleted
    }
}
