//! Starts a container: image, configuration, creation, start, `postStart` hook.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use sampan_client::EventType;
use sampan_cri::{ContainerId, RuntimeError};
use sampan_util::error::chain;
use tokio_util::sync::CancellationToken;

use super::container_config::{self, Request};
use super::hook::HookError;
use super::probe::Target;
use super::{hook, record, resize, run, stand_in};
use crate::context::Context;
use crate::pod::event::StartOutcome;
use crate::pod::spec;
use crate::pod::state::{FailureKind, Record, SandboxInfo};
use crate::volumes::MountedVolumes;

/// A `postStart` hook may take as long as it needs, but the runtimes want a number. The container does not count as
/// running before the hook has ended.
const POST_START_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long a cancelled start still waits for the runtime, which may be blocked by a volume that hangs.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// What a container is started from.
#[derive(Clone, Copy, Debug)]
pub struct StartRequest<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The container.
    pub container: &'a Container,
    /// How many containers of this name the pod had before.
    pub attempt: u32,
    /// The pod's sandbox.
    pub sandbox: &'a SandboxInfo,
    /// The pod's volumes.
    pub volumes: &'a MountedVolumes,
    /// The container whose processes this one sees, if that runs.
    pub target_container: Option<&'a ContainerId>,
}

/// Starts a container. `cancel` cancels the start until the container is created. `newest` returns the newest container of
/// this name that the kubelet knows.
pub async fn start(
    context: &Context,
    start: StartRequest<'_>,
    cancel: &CancellationToken,
    newest: &(dyn Fn() -> Option<ContainerId> + Sync),
) -> StartOutcome {
    let predecessor = newest();
    let image = tokio::select! {
        biased;
        () = cancel.cancelled() => return StartOutcome::Cancelled,
        () = runtime_recovers(context, start.container) => return StartOutcome::Cancelled,
        image = stand_in::ensure(context, start.pod, start.container) => image,
    };
    let image = match image {
        Ok(image) => image,
        Err(error) => return fail(context, start, error.kind(), chain(&error), None),
    };
    let request = Request {
        pod: start.pod,
        container: start.container,
        attempt: start.attempt,
        addresses: &start.sandbox.addresses,
        volumes: start.volumes,
        target_container: start.target_container,
    };
    let config = tokio::select! {
        biased;
        () = cancel.cancelled() => return StartOutcome::Cancelled,
        // This step may wait for the image of another container.
        () = context.runtime_recovered.notified() => return StartOutcome::Cancelled,
        config = container_config::build(context, request, &image) => config,
    };
    let config = match config {
        Ok(config) => config,
        Err(error) => return fail(context, start, FailureKind::Config, chain(&error), None),
    };
    // This comes last, so that a pod which never gets its image does not count as an attempt.
    match cancel.run_until_cancelled(run::admit(context, start.pod)).await {
        Some(Ok(())) => {}
        Some(Err(verdict)) => return StartOutcome::Refused(verdict),
        None => return StartOutcome::Cancelled,
    }
    let runtime = &context.config.runtime;
    resize::resize_pod(context, start.pod, &start.sandbox.id).await;
    let Some(created) =
        with_cancel_timeout(runtime.create_container(&start.sandbox.id, config), cancel).await
    else {
        return StartOutcome::Cancelled;
    };
    let id = match created {
        Ok(id) => id,
        Err(RuntimeError::Config { why }) => return fail(context, start, FailureKind::Config, why, None),
        Err(error) => return fail(context, start, FailureKind::Create, chain(&error), None),
    };
    // A runtime that was late may have reported a container of an earlier run meanwhile, which may have ended the pod.
    if newest().is_some_and(|newest| newest != id && Some(&newest) != predecessor.as_ref()) {
        runtime.remove_container(&id).await.ok();
        return StartOutcome::Cancelled;
    }
    record_event(context, start, EventType::Normal, "Created", "Container created");
    let Some(started) = with_cancel_timeout(runtime.start_container(&id), cancel).await else {
        runtime.remove_container(&id).await.ok();
        return StartOutcome::Cancelled;
    };
    if let Err(error) = started {
        let left = read_record(context, start.pod, &id).await;
        let ended = left.filter(|record| record.exit().is_some());
        if ended.is_none() {
            // It neither runs nor has ended, so nothing else would remove it.
            runtime.remove_container(&id).await.ok();
        }
        return fail(context, start, FailureKind::Run, chain(&error), ended);
    }
    record_event(context, start, EventType::Normal, "Started", "Container started");
    if let Err(error) = run_post_start_hook(context, start, &id, cancel).await {
        let why = chain(&error);
        let message = format!("PostStartHook failed: {why}");
        record_event(context, start, EventType::Warning, "FailedPostStartHook", &message);
        let stopped = stop_after_failed_hook(context, start, &id);
        // The pod's own end takes over, with its grace period.
        let record = match cancel.run_until_cancelled(Box::pin(stopped)).await {
            Some(record) => record,
            None => read_record(context, start.pod, &id).await,
        };
        return StartOutcome::Failed {
            kind: FailureKind::PostStart,
            message: why,
            record: record.map(Box::new),
        };
    }
    match read_record(context, start.pod, &id).await {
        Some(record) => StartOutcome::Succeeded(Box::new(record)),
        None => fail(
            context,
            start,
            FailureKind::Run,
            "the container was not found after it was started".into(),
            None,
        ),
    }
}

/// Returns when the Linux runtime is back with the container's image. The start is then planned anew: it may need no pull,
/// or the container may have completed meanwhile. The work on other images goes on.
async fn runtime_recovers(context: &Context, container: &Container) {
    loop {
        context.runtime_recovered.notified().await;
        let found = context.config.images.status(container.image.as_deref().unwrap_or_default()).await;
        if matches!(found, Ok(Some(image)) if image.handler != super::mixed::WASM) {
            return;
        }
    }
}

/// The result of a call of the runtime; `None` if it has not returned a while after the start was cancelled.
async fn with_cancel_timeout<T>(call: impl Future<Output = T>, cancel: &CancellationToken) -> Option<T> {
    let given_up = async {
        cancel.cancelled().await;
        tokio::time::sleep(CANCEL_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        result = call => Some(result),
        () = given_up => None,
    }
}

/// Runs the container's `postStart` hook unless the start is cancelled: then the pod ends anyway.
async fn run_post_start_hook(
    context: &Context,
    start: StartRequest<'_>,
    id: &ContainerId,
    cancel: &CancellationToken,
) -> Result<(), HookError> {
    let lifecycle = start.container.lifecycle.as_ref();
    let Some(hook) = lifecycle.and_then(|lifecycle| lifecycle.post_start.as_ref()) else { return Ok(()) };
    let address = start.sandbox.addresses.first().copied();
    let target = Target { pod: start.pod, container: start.container, id, address };
    let run = hook::run(context, target, hook, POST_START_TIMEOUT);
    cancel.run_until_cancelled(run).await.unwrap_or(Ok(()))
}

async fn stop_after_failed_hook(
    context: &Context,
    start: StartRequest<'_>,
    id: &ContainerId,
) -> Option<Record> {
    let grace = spec::grace_period(start.pod);
    let address = start.sandbox.addresses.first().copied();
    let hook =
        super::stop::run_pre_stop_hook(context, (start.pod, &start.container.name, id), address, grace);
    let grace = super::stop::after_hook(hook, grace).await;
    super::stop::stop(context, start.pod, id, grace).await
}

async fn read_record(context: &Context, pod: &Pod, id: &ContainerId) -> Option<Record> {
    let status = context.config.runtime.container_status(id).await.ok()?;
    Some(record::record(context, pod, status).await)
}

fn fail(
    context: &Context,
    start: StartRequest<'_>,
    kind: FailureKind,
    message: String,
    record: Option<Record>,
) -> StartOutcome {
    let event_message = match kind {
        FailureKind::Config | FailureKind::Create | FailureKind::Run => format!("Error: {message}"),
        _ => format!("Error: {}", kind.reason()),
    };
    record_event(context, start, EventType::Warning, "Failed", &event_message);
    StartOutcome::Failed { kind, message, record: record.map(Box::new) }
}

fn record_event(context: &Context, start: StartRequest<'_>, kind: EventType, reason: &str, message: &str) {
    context.record_event(start.pod, Some(&start.container.name), kind, reason, message);
}
