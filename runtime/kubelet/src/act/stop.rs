//! Stops a container: its `preStop` hook first, then the request to end.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use sampan_client::EventType;
use sampan_cri::{ContainerId, ContainerState, RuntimeError};
use sampan_util::error::chain;

use super::probe::Target;
use super::{hook, record};
use crate::context::Context;
use crate::pod::spec;
use crate::pod::state::Record;

/// The pause before a stop that the runtime refused is reported, so that the kubelet does not retry it
/// in a tight loop.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The least time that a container gets to end, however long its hook took.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Runs a container's `preStop` hook within `grace`.
pub async fn run_pre_stop_hook(
    context: &Context,
    (pod, name, id): (&Pod, &str, &ContainerId),
    address: Option<IpAddr>,
    grace: Duration,
) {
    let Some((_, container)) = spec::container(pod, name) else { return };
    let hook = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref());
    let Some(hook) = hook else { return };
    if grace.is_zero() {
        return;
    }
    let target = Target { pod, container, id, address };
    if let Err(error) = hook::run(context, target, hook, grace).await {
        let message = format!("PreStopHook failed: {}", chain(&error));
        context.record_event(pod, Some(name), EventType::Warning, "FailedPreStopHook", message);
    }
}

/// Waits for the end of a hook within `grace`; returns what is left of `grace`.
pub async fn after_hook(hook: impl Future<Output = ()>, grace: Duration) -> Duration {
    let begun = Instant::now();
    // The hook has the same time limit, and gets a moment to report that it has passed it.
    tokio::time::timeout(grace.saturating_add(Duration::from_millis(100)), hook).await.ok();
    // Runtimes count whole seconds, so a moment less would cost the container one.
    let taken = Duration::from_secs(begun.elapsed().as_secs());
    grace.saturating_sub(taken).max(MIN_GRACE_PERIOD)
}

/// Stops a container and returns its last record. `None`: the runtime does not know the container any more.
pub async fn stop(context: &Context, pod: &Pod, id: &ContainerId, grace: Duration) -> Option<Record> {
    let runtime = &context.config.runtime;
    match runtime.stop_container(id, grace).await {
        Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
        Err(error) => {
            tracing::warn!(container = id.0, error = chain(&error), "failed to stop container");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    let status = runtime.container_status(id).await.ok()?;
    Some(record::record(context, pod, status).await)
}

/// Removes a container that has not started. Returns its record instead if it has started after all.
pub async fn discard_unstarted(context: &Context, pod: &Pod, id: &ContainerId) -> Option<Record> {
    let runtime = &context.config.runtime;
    loop {
        let removed = match runtime.container_status(id).await {
            // containerd refuses this while it still works on the start.
            Ok(status) if matches!(status.state, ContainerState::Created) => {
                runtime.remove_container(id).await
            }
            Ok(status) => return Some(record::record(context, pod, status).await),
            Err(error) => Err(error),
        };
        match removed {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => return None,
            Err(error) => {
                tracing::warn!(
                    container = id.0,
                    error = chain(&error),
                    "failed to remove a container that has not started"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
