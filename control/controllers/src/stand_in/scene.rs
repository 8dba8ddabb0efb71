//! The pods of one workload on a node without a server. The controllers' plans are carried out on them, with the
//! effects that the API server would give each request.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use sampan_client::{CachedPod, EventType};
use sampan_clock::Reading;

use super::identity;
use crate::job::FINALIZER;
use crate::ownership::controller_of;
use crate::pod_control::{Owner, reference};

/// The grace period of a pod whose spec has none, in seconds.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// An event to record.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// The object that it is about.
    pub about: ObjectReference,
    /// Its type.
    pub kind: EventType,
    /// Its reason.
    pub reason: String,
    /// Its message.
    pub message: String,
}

/// See the module.
pub(crate) struct Scene<'a> {
    pub(super) delegation: &'a str,
    pub(super) namespace: String,
    pub(crate) node: &'a Node,
    pub(crate) clock: Reading,
    /// Whether an update may stop old pods before their successors run.
    pub(crate) may_stop_old_pods: bool,
    /// Whether the node holds the images and objects of all templates.
    pub(crate) is_supplied: bool,
    /// Whether the node has gone back to this share from a later one.
    pub(crate) is_restored: bool,
    pub(super) may_create: bool,
    pub(super) pods: Vec<Pod>,
    pub(super) notices: Vec<Notice>,
    /// Whether a pod or a Job was created or deleted.
    pub(super) has_acted: bool,
    pub(super) again: Option<Duration>,
}

impl Scene<'_> {
    /// The pods that an object controls.
    pub(crate) fn pods_of(&self, owner: &ObjectMeta) -> Vec<Arc<CachedPod>> {
        let is_owned = |pod: &&Pod| controller_of(&pod.metadata).map(|one| &one.uid) == owner.uid.as_ref();
        self.pods.iter().filter(is_owned).map(|pod| Arc::new(pod.clone().into())).collect()
    }

    /// All pods of the workload.
    pub(crate) fn all_pods(&self) -> Vec<Arc<CachedPod>> {
        self.pods.iter().map(|pod| Arc::new(pod.clone().into())).collect()
    }

    /// Gives a new object what the API server would: a name, a namespace, a UID and the time of its creation.
    pub(crate) fn christen(&mut self, metadata: &mut ObjectMeta) {
        if metadata.name.is_none() {
            metadata.name = metadata.generate_name.as_deref().map(sampan_api::meta::generate_name);
        }
        metadata.namespace = Some(self.namespace.clone());
        metadata.uid = Some(identity::new_uid(self.delegation));
        metadata.creation_timestamp = Some(Time(self.clock.now()));
        metadata.generation = Some(1);
        self.has_acted = true;
    }

    /// Creates a pod on this node, unless new pods have to wait or its name is taken.
    pub(crate) fn create(&mut self, owner: &impl Owner, mut pod: Pod) {
        let is_taken = self.pods.iter().any(|held| held.metadata.name == pod.metadata.name);
        if !self.may_create || is_taken {
            return;
        }
        self.christen(&mut pod.metadata);
        pod.spec.get_or_insert_default().node_name.clone_from(&self.node.metadata.name);
        pod.status = Some(PodStatus { phase: Some("Pending".to_owned()), ..PodStatus::default() });
        let message = owner.created(pod.metadata.name.as_deref().unwrap_or_default());
        self.notice(reference(owner), EventType::Normal, "SuccessfulCreate", message);
        self.pods.push(pod);
    }

    /// Deletes a pod, which then has its grace period to end.
    pub(crate) fn delete(&mut self, owner: &impl Owner, pod: &CachedPod) {
        if self.end(pod) {
            let message = owner.deleted(pod.metadata.name.as_deref().unwrap_or_default());
            self.notice(reference(owner), EventType::Normal, "SuccessfulDelete", message);
        }
    }

    /// The same without an event. Returns whether the pod was not being deleted yet.
    pub(crate) fn end(&mut self, pod: &CachedPod) -> bool {
        let now = self.clock.now();
        let held = self.find(pod).filter(|held| held.metadata.deletion_timestamp.is_none());
        let Some(held) = held else { return false };
        end_gracefully(held, None, now);
        self.pods.retain(|pod| !is_removable(pod));
        self.has_acted = true;
        true
    }

    /// Takes the finalizer of Jobs from a pod.
    pub(crate) fn release(&mut self, pod: &CachedPod) {
        if let Some(finalizers) = self.find(pod).and_then(|held| held.metadata.finalizers.as_mut()) {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
        }
        // Whoever has deleted the pod waits for it to go.
        self.has_acted |= self.pods.iter().any(is_removable);
        self.pods.retain(|pod| !is_removable(pod));
    }

    /// Gives a pod the finalizer of Jobs back, so that it is counted again.
    pub(crate) fn hold(&mut self, pod: &CachedPod) {
        let Some(held) = self.find(pod) else { return };
        let finalizers = held.metadata.finalizers.get_or_insert_default();
        if finalizers.iter().all(|finalizer| finalizer != FINALIZER) {
            finalizers.push(FINALIZER.to_owned());
        }
    }

    fn find(&mut self, pod: &CachedPod) -> Option<&mut Pod> {
        self.pods.iter_mut().find(|held| held.metadata.uid == pod.metadata.uid)
    }

    /// Records an event.
    pub(crate) fn notice(&mut self, about: ObjectReference, kind: EventType, reason: &str, message: String) {
        let notice = Notice { about, kind, reason: reason.to_owned(), message };
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }

    /// Asks for another decision after this time, although nothing changes.
    pub(crate) fn again(&mut self, after: Option<Duration>) {
        self.again = self.again.into_iter().chain(after).min();
    }
}

/// Marks a pod as deleted, as the API server does. `seconds` is the grace period of the request, which can only shorten an
/// earlier one. A pod that has ended gets none.
pub fn end_gracefully(pod: &mut Pod, seconds: Option<i64>, now: Timestamp) {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let seconds = match phase {
        Some("Succeeded" | "Failed") => 0,
        _ => seconds.or(own).unwrap_or(DEFAULT_GRACE_SECONDS).max(0),
    };
    if pod.metadata.deletion_grace_period_seconds.is_some_and(|earlier| earlier <= seconds) {
        return;
    }
    let deadline = now.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(now);
    pod.metadata.deletion_grace_period_seconds = Some(seconds);
    pod.metadata.deletion_timestamp = Some(Time(deadline));
}

/// Whether nothing keeps a deleted pod on the node. Of its finalizers only that of Jobs counts: the controllers behind the
/// others are out of reach, and act on the servers' copy later.
pub fn is_removable(pod: &Pod) -> bool {
    let is_held = pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER);
    pod.metadata.deletion_grace_period_seconds == Some(0) && !is_held
}
