//! Makes and deletes pods for the object that controls them, records both as events of that object, and
//! remembers what its caches do not show yet.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube::api::{Api, DeleteParams, ObjectMeta, PostParams, Preconditions};
use parking_lot::Mutex;
use sampan_client::shared::Watched;
use sampan_client::{CachedPod, EventType, ObjectKey, Reader, Recorder, WriteRevision};
use tokio::task::JoinSet;

use crate::slow_start::slow_start;
use crate::{ControllerError, api_message, is_namespace_terminating, pods};

/// What was done about pods.
#[derive(Debug, Default)]
pub(crate) struct PodChanges {
    /// The newest write.
    pub(crate) written: Option<WriteRevision>,
    /// How many pods were made.
    pub(crate) made: usize,
    /// Pods deleted: name and UID.
    pub(crate) deleted: Vec<(ObjectKey, Option<String>)>,
    /// What the API refused.
    pub(crate) refused: Option<Refused>,
    /// Whether a pod may have been made or deleted although the API did not say so.
    pub(crate) is_unsure: bool,
}

/// A refusal of the API.
#[derive(Debug)]
pub(crate) struct Refused {
    /// `FailedCreate` or `FailedDelete`.
    pub(crate) reason: &'static str,
    /// The API's error.
    pub(crate) message: String,
    /// The same, to try again.
    pub(crate) error: ControllerError,
}

/// A reference to an object, for its events.
pub(crate) fn reference<K: Watched>(object: &K) -> ObjectReference {
    let meta = object.meta();
    ObjectReference {
        api_version: Some(K::api_version(&()).into_owned()),
        kind: Some(K::kind(&()).into_owned()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

/// A kind that has pods, with the messages of its events about them.
pub(crate) trait Owner: Watched {
    /// A pod was made.
    fn created(&self, pod: &str) -> String {
        format!("Created pod: {pod}")
    }

    /// A pod was deleted.
    fn deleted(&self, pod: &str) -> String {
        format!("Deleted pod: {pod}")
    }

    /// A pod could not be made.
    fn not_created(&self, _pod: &str, why: &str) -> String {
        format!("Error creating: {why}")
    }

    /// A pod could not be deleted.
    fn not_deleted(&self, _pod: &str, why: &str) -> String {
        format!("Error deleting: {why}")
    }
}

/// Acts for one owner of pods.
pub(crate) struct PodControl<'a, K> {
    pub(crate) client: &'a kube::Client,
    pub(crate) recorder: &'a Recorder,
    pub(crate) owner: &'a K,
}

impl<K: Owner> PodControl<'_, K> {
    /// Records an event of the owner.
    pub(crate) fn event(&self, kind: EventType, reason: &str, message: impl Into<String>) {
        self.recorder.event(&reference(self.owner), kind, reason, message);
    }

    fn api(&self) -> Api<Pod> {
        let namespace = self.owner.meta().namespace.clone().unwrap_or_default();
        Api::namespaced(self.client.clone(), &namespace)
    }

    /// Makes pods, few at first; `pod` is asked for each by its number.
    pub(crate) async fn create(&self, count: usize, pod: impl Fn(usize) -> Arc<Pod>) -> PodChanges {
        let api = self.api();
        let (made, failed) = slow_start(count, |number| {
            let (api, pod) = (api.clone(), pod(number));
            async move {
                let made = api.create(&PostParams::default(), &pod).await;
                // Hundreds of whole pods would take much memory.
                let made = made.map(|made| Pod {
                    metadata: ObjectMeta {
                        name: made.metadata.name,
                        resource_version: made.metadata.resource_version,
                        ..ObjectMeta::default()
                    },
                    ..Pod::default()
                });
                made.map_err(|error| (pod.metadata.name.clone().unwrap_or_default(), error))
            }
        })
        .await;
        for pod in &made {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            self.event(EventType::Normal, "SuccessfulCreate", self.owner.created(name));
        }
        let is_unsure = failed.as_ref().is_some_and(|(_, error)| !is_refusal(error));
        let refused = match failed {
            Some((_, kube::Error::Api(status))) if is_namespace_terminating(&status) => None,
            Some((name, error)) => {
                let message = api_message(&error);
                self.event(EventType::Warning, "FailedCreate", self.owner.not_created(&name, &message));
                let error = ControllerError::api("creating pods")(error);
                Some(Refused { reason: "FailedCreate", message, error })
            }
            None => None,
        };
        // Revisions come in the order of the writes, answers do not.
        let written = made.iter().map(WriteRevision::of).reduce(WriteRevision::later);
        PodChanges { written, made: made.len(), refused, is_unsure, deleted: Vec::new() }
    }

    /// Deletes pods, all at once.
    pub(crate) async fn delete(&self, pods: &[Arc<CachedPod>]) -> PodChanges {
        let mut tasks = JoinSet::new();
        for pod in pods {
            let (api, key, uid) = (self.api(), ObjectKey::of(pod.as_ref()), pod.metadata.uid.clone());
            tasks.spawn(async move {
                let this_one = Preconditions { uid: uid.clone(), resource_version: None };
                let params = DeleteParams::default().preconditions(this_one);
                (api.delete(&key.name, &params).await.map(drop), key, uid)
            });
        }
        let mut changed = PodChanges::default();
        while let Some(ended) = tasks.join_next().await {
            let Ok((result, key, uid)) = ended else { continue };
            match result {
                Ok(()) => {
                    self.event(EventType::Normal, "SuccessfulDelete", self.owner.deleted(&key.name));
                    changed.deleted.push((key, uid));
                }
                // It does not exist any more, or another pod has its name: the cache will show it.
                Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => {
                    changed.deleted.push((key, uid));
                }
                Err(error) => {
                    changed.is_unsure |= !is_refusal(&error);
                    let message = api_message(&error);
                    self.event(
                        EventType::Warning,
                        "FailedDelete",
                        self.owner.not_deleted(&key.name, &message),
                    );
                    let error = ControllerError::api(format!("deleting pod {key}"))(error);
                    changed.refused = Some(Refused { reason: "FailedDelete", message, error });
                }
            }
        }
        changed
    }
}

/// Whether the API has answered that it does not do a thing. Other failures may come after it was done.
fn is_refusal(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if (400..500).contains(&status.code))
}

/// What was written for one owner and may not be in the caches yet.
#[derive(Clone, Debug, Default)]
struct Pending {
    pods: Option<WriteRevision>,
    owner: Option<WriteRevision>,
    /// Whether the answer to a creation or deletion was lost.
    is_unsure: bool,
    deleted: Vec<(ObjectKey, Option<String>)>,
}

/// What a controller did lately, by the owner that it did it for. A controller that decides only once
/// the caches show all of it never makes or deletes a pod too many. It must ask here first and read the
/// caches afterwards: they may catch up between the two steps.
#[derive(Debug, Default)]
pub(crate) struct Expectations(Mutex<HashMap<ObjectKey, Pending>>);

impl Expectations {
    /// Forgets an owner that does not exist any more.
    pub(crate) fn forget(&self, owner: &ObjectKey) {
        self.0.lock().remove(owner);
    }

    /// Notes a write of pods, and pods deleted.
    pub(crate) fn changed(&self, owner: &ObjectKey, changed: &PodChanges) {
        if changed.written.is_some() || !changed.deleted.is_empty() || changed.is_unsure {
            let mut all = self.0.lock();
            let pending = all.entry(owner.clone()).or_default();
            pending.pods = later(pending.pods, changed.written);
            pending.deleted.extend(changed.deleted.iter().cloned());
            pending.is_unsure |= changed.is_unsure;
        }
    }

    /// Notes a write of one pod.
    pub(crate) fn wrote_pod(&self, owner: &ObjectKey, pod: &CachedPod) {
        let mut all = self.0.lock();
        let pending = all.entry(owner.clone()).or_default();
        pending.pods = later(pending.pods, Some(WriteRevision::of(pod)));
    }

    /// Notes a write of the owner itself.
    pub(crate) fn wrote_owner<K: Watched>(&self, owner: &K) {
        self.0.lock().entry(ObjectKey::of(owner)).or_default().owner = Some(WriteRevision::of(owner));
    }

    /// Whether the cache shows the last write of the owner.
    pub(crate) fn owner_is_current<K: Watched>(&self, owner: &ObjectKey, owners: &Reader<K>) -> bool {
        let written = self.0.lock().get(owner).and_then(|pending| pending.owner);
        written.is_none_or(|written| owners.reflects(&written))
    }

    /// Whether the cache shows everything that was done about the owner's pods. After a lost answer, the API is
    /// asked how far the cache must have come.
    pub(crate) async fn pods_are_current(
        &self,
        client: &kube::Client,
        owner: &ObjectKey,
        pods: &Reader<CachedPod>,
    ) -> Result<bool, ControllerError> {
        let is_unsure = self.0.lock().get(owner).is_some_and(|pending| pending.is_unsure);
        let newest = match is_unsure {
            true => {
                WriteRevision::newest(&Api::<CachedPod>::namespaced(client.clone(), &owner.namespace)).await
            }
            false => Ok(None),
        };
        let newest = newest.map_err(ControllerError::api("listing pods"))?;
        let mut all = self.0.lock();
        let Some(pending) = all.get_mut(owner) else { return Ok(true) };
        pending.is_unsure = false;
        pending.pods = later(pending.pods, newest);
        pending.deleted.retain(|(key, uid)| {
            pods.get(key).is_some_and(|pod| pod.metadata.uid == *uid && pods::is_active(&pod))
        });
        Ok(pending.deleted.is_empty() && pending.pods.is_none_or(|written| pods.reflects(&written)))
    }
}

fn later(one: Option<WriteRevision>, other: Option<WriteRevision>) -> Option<WriteRevision> {
    one.into_iter().chain(other).reduce(WriteRevision::later)
}
