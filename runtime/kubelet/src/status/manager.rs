//! Writes pods' statuses: one task per pod while there is something to write.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use parking_lot::Mutex;
use sampan_client::Pace;
use serde_json::Value;
use tokio::sync::{Notify, Semaphore};

use super::diff::{self, StatusJson};
use crate::pod::spec;

/// How many writes run at the same time.
const MAX_CONCURRENT_WRITES: usize = 64;
/// How long a preliminary status waits for a newer one.
const STATUS_DEBOUNCE: Duration = Duration::from_millis(20);
/// The first pause after a failed write; it doubles.
const RETRY: Duration = Duration::from_millis(200);
/// The longest pause between tries.
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Entry {
    namespace: String,
    name: String,
    /// The UID of the object; for a static pod that is its mirror pod's.
    object: String,
    /// The status in the API when it was last read or written.
    current: StatusJson,
    /// The resource version of the object that `current` is from.
    version: u64,
    /// The last resource version that a list or a watch has delivered.
    observed: u64,
    desired: StatusJson,
    /// Whether `desired` may wait briefly for a newer status.
    can_wait: bool,
    /// Whether to delete the object after `desired` is written.
    finished: bool,
    /// Whether it has a task.
    busy: bool,
    /// Whether that task has begun to send.
    sending: bool,
    /// Notified when a newer status is set.
    newer: Arc<Notify>,
}

#[derive(Debug)]
struct Shared {
    client: Client,
    pace: Pace,
    entries: Mutex<HashMap<String, Entry>>,
    writers: Semaphore,
    /// Notified when failed writes should be retried at once.
    retry_now: Notify,
}

/// A client that implements `Debug`.
struct Client(kube::Client);

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Client")
    }
}

/// The writer of pods' statuses. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StatusManager {
    shared: Arc<Shared>,
}

/// The object whose status is written.
struct Target {
    namespace: String,
    name: String,
    uid: String,
}

/// The next request for a pod.
enum Task {
    Write { target: Target, patch: Value, desired: StatusJson },
    Delete(Target),
    Nothing,
}

impl StatusManager {
    /// A writer without pods.
    pub fn new(client: kube::Client) -> Self {
        Self::with_pace(client, Pace::Immediate)
    }

    /// The same with a pace of writing.
    pub fn with_pace(client: kube::Client, pace: Pace) -> Self {
        let shared = Shared {
            client: Client(client),
            pace,
            entries: Mutex::default(),
            writers: Semaphore::new(MAX_CONCURRENT_WRITES),
            retry_now: Notify::new(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Records a pod's status in the API. A status that another client changed is written again.
    pub fn observe(&self, pod: &Pod) {
        self.observe_as(spec::uid(pod), pod);
    }

    /// The same for the mirror pod of the static pod `uid`.
    pub fn observe_as(&self, uid: &str, pod: &Pod) {
        let version = version(pod);
        let mut entries = self.shared.entries.lock();
        if entries.get(uid).is_some_and(|entry| entry.object != spec::uid(pod)) {
            entries.remove(uid);
        }
        if version > 0
            && let Some(entry) = entries.get_mut(uid)
        {
            // The servers were restored from a backup, and have lost what was written since.
            if version < entry.observed {
                entry.version = 0;
            }
            entry.observed = version;
        }
        let current = || pod.status.as_ref().map(StatusJson::of).unwrap_or_default();
        match entries.get_mut(uid) {
            None => {
                entries.insert(
                    uid.to_owned(),
                    Entry {
                        namespace: spec::namespace(pod).into(),
                        name: spec::name(pod).into(),
                        object: spec::uid(pod).into(),
                        current: current(),
                        version,
                        observed: version,
                        desired: StatusJson::default(),
                        can_wait: false,
                        finished: false,
                        busy: false,
                        sending: false,
                        newer: Arc::default(),
                    },
                );
            }
            // Events of our own writes, and older ones, contain nothing new.
            Some(entry) if version > entry.version && !entry.sending => {
                entry.current = current();
                entry.version = version;
                if !entry.desired.is_empty() {
                    self.start(uid, entry);
                }
            }
            Some(_) => {}
        }
    }

    /// Sets a pod's wanted status. Pods that were not observed are ignored.
    pub fn set(&self, uid: &str, status: &PodStatus) {
        let mut entries = self.shared.entries.lock();
        let Some(entry) = entries.get_mut(uid) else { return };
        entry.can_wait = (entry.desired.is_empty() || entry.can_wait) && is_preliminary(status);
        entry.desired = StatusJson::of(status);
        if !entry.can_wait {
            entry.newer.notify_one();
        }
        self.start(uid, entry);
    }

    /// Nothing of the pod is left on the node: deletes its object after its last status is written.
    pub fn finish(&self, uid: &str) {
        let mut entries = self.shared.entries.lock();
        let Some(entry) = entries.get_mut(uid) else { return };
        entry.finished = true;
        self.start(uid, entry);
    }

    /// The connection to the API server is restored: failed writes are retried at once.
    pub fn retry(&self) {
        self.shared.retry_now.notify_waiters();
    }

    /// The recorded statuses may be wrong: all statuses are written in full.
    pub fn resend(&self) {
        let mut entries = self.shared.entries.lock();
        for (uid, entry) in entries.iter_mut() {
            entry.current = StatusJson::default();
            entry.version = 0;
            if !entry.desired.is_empty() {
                self.start(uid, entry);
            }
        }
        drop(entries);
        self.retry();
    }

    /// Forgets a pod if this is its object.
    pub fn forget_object(&self, uid: &str, object: &str) {
        let mut entries = self.shared.entries.lock();
        if entries.get(uid).is_some_and(|entry| entry.object == object) {
            entries.remove(uid);
        }
    }

    /// Forgets a pod.
    pub fn forget(&self, uid: &str) {
        self.shared.entries.lock().remove(uid);
    }

    fn start(&self, uid: &str, entry: &mut Entry) {
        if !entry.busy {
            entry.busy = true;
            sampan_util::spawn(self.clone().write(uid.to_owned()));
        }
    }

    /// Writes until the API has the wanted status.
    async fn write(self, uid: String) {
        self.shared.pace.wait().await;
        let mut pause = RETRY;
        loop {
            let can_wait = self
                .shared
                .entries
                .lock()
                .get(&uid)
                .filter(|e| e.can_wait && self.shared.pace == Pace::Immediate)
                .map(|e| e.newer.clone());
            if let Some(newer) = can_wait {
                // It is written with or without a newer status.
                let _ = tokio::time::timeout(STATUS_DEBOUNCE, newer.notified()).await;
            }
            let done = match self.task(&uid) {
                Task::Nothing => return,
                Task::Write { target, patch, desired } => self.patch(&uid, &target, patch, desired).await,
                Task::Delete(target) => self.delete(&uid, &target).await,
            };
            match done {
                Ok(()) => pause = RETRY,
                Err(error) => {
                    let error = crate::api_error::message(&error);
                    tracing::debug!(uid, error, "failed to update pod status; retrying");
                    pause = self.wait(&uid, pause).await;
                }
            }
        }
    }

    /// Waits after a failure: for `pause`, or less if the API server is reachable again or a
    /// newer status is set. Returns the next pause.
    async fn wait(&self, uid: &str, pause: Duration) -> Duration {
        let newer = self.shared.entries.lock().get(uid).map(|entry| entry.newer.clone());
        let retry_now = self.shared.retry_now.notified();
        tokio::time::sleep(RETRY.min(pause)).await;
        let newer = async {
            match newer {
                Some(newer) => newer.notified().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause.saturating_sub(RETRY)) => sampan_util::backoff::doubled(pause, RETRY_MAX),
            () = retry_now => RETRY,
            () = newer => pause,
        }
    }

    fn task(&self, uid: &str) -> Task {
        let mut entries = self.shared.entries.lock();
        let Some(entry) = entries.get_mut(uid) else { return Task::Nothing };
        (entry.can_wait, entry.sending) = (false, true);
        let (namespace, name) = (entry.namespace.clone(), entry.name.clone());
        let target = Target { namespace, name, uid: entry.object.clone() };
        let patch = (!entry.desired.is_empty() && entry.desired != entry.current)
            .then(|| diff::patch(&entry.current.parse(), &entry.desired.parse(), &target.uid))
            .flatten();
        if let Some(patch) = patch {
            return Task::Write { target, patch, desired: entry.desired.clone() };
        }
        if entry.finished {
            return Task::Delete(target);
        }
        (entry.busy, entry.sending) = (false, false);
        Task::Nothing
    }

    async fn patch(
        &self,
        uid: &str,
        target: &Target,
        patch: Value,
        desired: StatusJson,
    ) -> Result<(), kube::Error> {
        let api: Api<Pod> = Api::namespaced(self.shared.client.0.clone(), &target.namespace);
        let result = {
            let _permit = self.shared.writers.acquire().await;
            api.patch_status(&target.name, &PatchParams::default(), &Patch::Strategic(patch)).await
        };
        match result {
            Ok(pod) => {
                if let Some(entry) =
                    self.shared.entries.lock().get_mut(uid).filter(|e| e.object == target.uid)
                {
                    entry.version = entry.version.max(version(&pod));
                    // The requested status counts as written, so that a server which stores something
                    // else is not sent the same patch again and again.
                    entry.current = desired;
                }
                Ok(())
            }
            Err(error) if is_gone(&error) => {
                self.forget_object(uid, &target.uid);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn delete(&self, uid: &str, target: &Target) -> Result<(), kube::Error> {
        let api: Api<Pod> = Api::namespaced(self.shared.client.0.clone(), &target.namespace);
        let params = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(Preconditions { uid: Some(target.uid.clone()), resource_version: None }),
            ..Default::default()
        };
        let result = {
            let _permit = self.shared.writers.acquire().await;
            api.delete(&target.name, &params).await
        };
        match result {
            Ok(_) => {
                self.forget_object(uid, &target.uid);
                Ok(())
            }
            Err(error) if is_gone(&error) => {
                self.forget_object(uid, &target.uid);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether the object does not exist any more: it was deleted, or another object has its name.
fn is_gone(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == 404 || (status.code == 409 && is_uid_conflict(status))
}

/// Whether a conflict is about the precondition on the UID. Any other is a concurrent write, and is retried.
fn is_uid_conflict(status: &kube::core::Status) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.field == "metadata.uid")
}

fn version(pod: &Pod) -> u64 {
    pod.metadata.resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Whether a status only says that the pod is being set up, or that its first readiness probe is pending.
fn is_preliminary(status: &PodStatus) -> bool {
    let uneventful = |reason: Option<&str>| matches!(reason, Some("ContainerCreating" | "PodInitializing"));
    let all = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let mut ready = true;
    matches!(status.phase.as_deref(), Some("Pending" | "Running"))
        && all.into_iter().all(|container| {
            ready &= container.ready;
            container.state.as_ref().is_some_and(|state| match &state.waiting {
                Some(waiting) => uneventful(waiting.reason.as_deref()),
                None => state.running.is_some(),
            })
        })
        && !ready
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_status_that_a_restore_has_taken_back_is_written_again() {
        let silent = tower::service_fn(|_| {
            std::future::pending::<Result<http::Response<kube::client::Body>, std::io::Error>>()
        });
        let manager = StatusManager::new(kube::Client::new(silent, "default"));
        let at = |version: &str, phase: &str| -> Pod {
            let metadata = serde_json::json!({"name": "p", "uid": "u", "resourceVersion": version});
            serde_json::from_value(serde_json::json!({"metadata": metadata, "status": {"phase": phase}}))
                .unwrap()
        };
        let ended = at("9", "Succeeded");
        manager.observe(&ended);
        manager.set("u", ended.status.as_ref().unwrap());
        assert!(matches!(manager.task("u"), Task::Nothing));
        manager.observe(&at("5", "Running"));
        assert!(matches!(manager.task("u"), Task::Write { .. }));
    }

    #[test]
    fn only_a_conflict_about_the_uid_means_that_the_pod_is_gone() {
        let cause = serde_json::json!([{ "reason": "FieldValueInvalid", "field": "metadata.uid" }]);
        let none = || serde_json::json!([]);
        for (code, message, causes, expected) in [
            (404, "", none(), true),
            (409, "any words", cause.clone(), true),
            (
                409,
                "Operation cannot be fulfilled on pods \"squid\": the object has been modified",
                none(),
                false,
            ),
            (422, "", cause, false),
        ] {
            let status =
                serde_json::json!({ "code": code, "message": message, "details": { "causes": causes } });
            let error = kube::Error::Api(serde_json::from_value(status).unwrap());
            assert_eq!(is_gone(&error), expected, "{code} {message}");
        }
    }
}
