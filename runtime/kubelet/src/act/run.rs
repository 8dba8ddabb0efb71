//! Asks the record of runs before a container is created, and writes that record.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use sampan_client::EventType;
use sampan_runs::{Attempt, Refusal};

use crate::context::Context;
use crate::pod::state::Verdict;
use crate::runs::{RunRecords, attempt_of};

/// Returns when the pod's attempt is on the disk, or with the verdict on a pod that must not start.
pub async fn admit(context: &Context, pod: &Pod) -> Result<(), Verdict> {
    let Some(attempt) = attempt_of(pod) else { return Ok(()) };
    let on_wait = || {
        let message =
            "Another pod of this run works on this node; its outcome decides whether this one starts";
        context.record_event(pod, None, EventType::Normal, "RunInProgress", message);
    };
    let Err(refusal) = context.runs.admit(pod, &attempt, on_wait).await else {
        save(&context.runs).await;
        return Ok(());
    };
    Err(refuse(context, pod, &attempt, refusal))
}

/// The verdict on a pod that has not ended, if the record has one. A pod that has succeeded here, and that a restore
/// has brought back as unfinished, would otherwise count as lost.
pub fn recall(context: &Context, pod: &Pod, is_new: bool) -> Option<Verdict> {
    let attempt = attempt_of(pod)?;
    let refusal = context.runs.recall(pod, &attempt, is_new)?;
    Some(refuse(context, pod, &attempt, refusal))
}

fn refuse(context: &Context, pod: &Pod, attempt: &Attempt, refusal: Refusal) -> Verdict {
    let message = refusal.message(&attempt.run);
    let kind = if matches!(refusal, Refusal::Succeeded(_)) { EventType::Normal } else { EventType::Warning };
    context.record_event(pod, None, kind, refusal.reason(), &message);
    Verdict { reason: refusal.reason().to_owned(), message, rejected: true, grace: None }
}

/// Returns when the record's changes are on the disk.
pub async fn save(runs: &Arc<RunRecords>) {
    let runs = Arc::clone(runs);
    tokio::task::spawn_blocking(move || runs.save()).await.ok();
}
