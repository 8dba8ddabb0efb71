//! The deadline of a Job for which a node stands in. That node enforces the deadline while it is cut off, and may have ended
//! the Job in time. A verdict cannot be taken back, so the servers give theirs only while the node responds.

use std::collections::HashMap;
use std::time::Duration;

use http::Request;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use sampan_client::ObjectKey;
use tokio::time::Instant;

use super::verdict;
use crate::node_lifecycle::plan::is_offline;

/// The pause before the verdict is considered again. A node that has returned sends its report within this time.
pub(super) const RETRY: Duration = Duration::from_secs(30);
/// The time limit for the node's response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The Jobs whose nodes were cut off, with the time since which those respond again.
#[derive(Default)]
pub(super) struct Postponed(Mutex<HashMap<ObjectKey, Option<Instant>>>);

/// Whether a new status fails a Job for its deadline.
pub(super) fn is_exceeded(job: &Job, new: Option<&JobStatus>) -> bool {
    let is_late = |status: Option<&JobStatus>| {
        status.and_then(verdict::from_conditions).is_some_and(|one| one.is_late())
    };
    is_late(new) && !is_late(job.status.as_ref())
}

impl Postponed {
    /// Whether the verdict must wait, because the node is cut off or has only just returned.
    pub(super) async fn must_wait(&self, client: &kube::Client, job: &ObjectKey, node: &Node) -> bool {
        if is_offline(node) || !responds(client, node).await {
            self.0.lock().insert(job.clone(), None);
            return true;
        }
        let mut postponed = self.0.lock();
        postponed.get_mut(job).is_some_and(|since| since.get_or_insert_with(Instant::now).elapsed() < RETRY)
    }

    /// Forgets a Job that was deleted.
    pub(super) fn forget(&self, job: &ObjectKey) {
        self.0.lock().remove(job);
    }
}

/// A node whose link has failed stays ready for up to several minutes.
async fn responds(client: &kube::Client, node: &Node) -> bool {
    let path = format!("/api/v1/nodes/{}/proxy/healthz", ObjectKey::of(node).name);
    let Ok(request) = Request::get(path).body(Vec::new()) else { return false };
    matches!(tokio::time::timeout(TIMEOUT, client.request_text(request)).await, Ok(Ok(_)))
}
