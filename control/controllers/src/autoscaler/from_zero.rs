//! Starts the first pod of targets that have none while there are no requests: the services of such a target are
//! marked, so that nodes hold the connections of clients and report in an event that a client waits; then the target
//! gets its first pod at once. The event is on the Service. Nodes and the leader need no other channel for this.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Event, Service};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_api::from_zero::{ANNOTATION, WAITS};
use sampan_client::{Change, ObjectKey, Reader, SharedInformers, WorkQueue};
use serde_json::{Value, json};

use super::Target;
use crate::ControllerError;

/// Events older than this are ignored: their clients no longer wait.
const MAX_EVENT_AGE: SignedDuration = SignedDuration::from_secs(60);

type Labels = BTreeMap<String, String>;

/// The services for which clients wait, by the autoscalers that may have to scale them up.
#[derive(Clone, Default)]
pub(super) struct WaitingServices(Arc<Mutex<HashMap<ObjectKey, BTreeSet<String>>>>);

impl WaitingServices {
    /// Watches the events in which nodes report waiting clients, and has the autoscalers concerned reconciled at once.
    pub(super) fn follow(
        &self,
        informers: &mut SharedInformers,
        autoscalers: Reader<HorizontalPodAutoscaler>,
        queue: WorkQueue<ObjectKey>,
    ) {
        let waiting = self.clone();
        informers.informer::<Event>(&format!("reason={WAITS}")).on_change(move |change| {
            let event = change.object();
            let at = event.metadata.creation_timestamp.as_ref().map(|time| time.0);
            let is_past = at.is_none_or(|at| Timestamp::now().duration_since(at) > MAX_EVENT_AGE);
            if is_past || matches!(change, Change::Deleted(_)) {
                return;
            }
            let (namespace, service) = (event.metadata.namespace.as_deref(), &event.involved_object.name);
            for autoscaler in autoscalers.in_namespace(namespace.unwrap_or_default()) {
                if let Some(service) = service.clone().filter(|_| goes_to_zero(&autoscaler)) {
                    let key = ObjectKey::of(autoscaler.as_ref());
                    waiting.0.lock().entry(key.clone()).or_default().insert(service);
                    queue.add(key);
                }
            }
        });
    }

    /// Removes and returns the services for which clients wait and that this autoscaler has not handled yet.
    pub(super) fn take(&self, autoscaler: &ObjectKey) -> BTreeSet<String> {
        self.0.lock().remove(autoscaler).unwrap_or_default()
    }
}

/// Whether an autoscaler's target may have no pods.
pub(super) fn goes_to_zero(autoscaler: &HorizontalPodAutoscaler) -> bool {
    autoscaler.spec.as_ref().and_then(|spec| spec.min_replicas) == Some(0)
}

/// Whether a service selects pods with these labels.
fn selects_pods(service: &Service, pods: &Labels) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.filter(|selector| !selector.is_empty());
    selector.is_some_and(|selector| selector.iter().all(|(name, value)| pods.get(name) == Some(value)))
}

/// The services of a target's namespace whose mark must change: true if the autoscaler must set its mark, false if it
/// must remove it. `pods`: the labels of the target's pods; `None` if the target always keeps some pods.
fn marks(autoscaler: &str, pods: Option<&Labels>, services: &[Arc<Service>]) -> Vec<(String, bool)> {
    let changed = services.iter().filter_map(|service| {
        let marked = service.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
        let wanted = pods.is_some_and(|pods| selects_pods(service, pods));
        let change = match marked {
            None => wanted.then_some(true),
            Some(by) => (by == autoscaler && !wanted).then_some(false),
        }?;
        Some((service.metadata.name.clone()?, change))
    });
    changed.collect()
}

impl Target {
    /// The labels in the target's pod template.
    pub(super) async fn pod_labels(&self) -> Result<Labels, kube::Error> {
        let object = self.api.get(&self.name).await?;
        let labels = object.data.pointer("/spec/template/metadata/labels").and_then(Value::as_object);
        let text = |(name, value): (&String, &Value)| Some((name.clone(), value.as_str()?.to_owned()));
        Ok(labels.into_iter().flatten().filter_map(text).collect())
    }
}

/// Marks the services that select the pods of a target that may have none, and removes outdated marks.
pub(super) async fn mark(
    client: &kube::Client,
    services: &Reader<Service>,
    autoscaler: &ObjectKey,
    pods: Option<&Labels>,
) -> Result<(), ControllerError> {
    let api = Api::<Service>::namespaced(client.clone(), &autoscaler.namespace);
    for (name, set) in marks(&autoscaler.name, pods, &services.in_namespace(&autoscaler.namespace)) {
        let value = set.then_some(&autoscaler.name);
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: value}}}));
        match api.patch(&name, &PatchParams::default(), &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            marked => drop(marked.map_err(ControllerError::api(format!("annotating service {name}")))?),
        }
    }
    Ok(())
}

/// The first of these services, by name, that selects the target's pods.
pub(super) fn first_selecting_service(
    waited_for: &BTreeSet<String>,
    services: &Reader<Service>,
    namespace: &str,
    pods: &Labels,
) -> Option<String> {
    let leads = |name: &&String| {
        let service = services.get(&ObjectKey::new(namespace, name.as_str()));
        service.is_some_and(|service| selects_pods(&service, pods))
    };
    waited_for.iter().find(leads).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_marked_while_their_pods_may_go() {
        let service = |name: &str, selector: Value, mark: Option<&str>| -> Arc<Service> {
            let annotations = mark.map(|by| json!({ANNOTATION: by}));
            let service = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"selector": selector}});
            Arc::new(serde_json::from_value(service).unwrap())
        };
        let services = [
            service("new", json!({"app": "web"}), None),
            service("marked", json!({"app": "web"}), Some("own")),
            service("narrower", json!({"app": "web", "tier": "front"}), None),
            service("outdated", json!({"app": "db"}), Some("own")),
            service("of-another", json!({"app": "db"}), Some("other")),
            service("without-pods", json!({}), None),
        ];
        let found = |pods: Option<&[(&str, &str)]>| {
            let labels: Option<Labels> =
                pods.map(|pods| pods.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect());
            let marks = marks("own", labels.as_ref(), &services);
            marks.into_iter().map(|(name, set)| format!("{name} {set}")).collect::<Vec<_>>()
        };
        assert_eq!(found(Some(&[("app", "web"), ("x", "y")])), ["new true", "outdated false"]);
        assert_eq!(found(None), ["marked false", "outdated false"]);
    }
}
