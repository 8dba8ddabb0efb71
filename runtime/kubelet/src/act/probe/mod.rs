//! Runs a container's probes: HTTP, TCP, gRPC, or a command inside the container. What a result leads to
//! is decided in [`crate::pod::health`].

mod error;
mod exec;
mod grpc;
mod http;
mod target;
mod tls;

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use sampan_client::EventType;
use sampan_cri::ContainerId;
use sampan_util::error::chain;

pub(super) use self::error::{HttpError, TargetError};
pub(super) use self::http::{Get, UserAgent, get};
pub(super) use self::target::url;
use crate::context::Context;
use crate::pod::health::{DueProbe, ProbeOutcome};

/// The container to probe.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The container.
    pub container: &'a Container,
    /// The container's identity in the runtime.
    pub id: &'a ContainerId,
    /// The pod's address.
    pub address: Option<IpAddr>,
}

/// The result of one run of a probe.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    /// The container is healthy.
    Success,
    /// The probe succeeded, but with something that the user should know.
    Warning(String),
    /// The container is not healthy.
    Failure(String),
    /// The probe could not be run.
    Unknown(String),
}

/// Runs a probe, and records an event about a failure that counts.
pub async fn run(context: &Context, target: Target<'_>, due: DueProbe) -> ProbeOutcome {
    let Some(probe) = due.kind.of(target.container) else { return ProbeOutcome::Unknown };
    let (outcome, reason, message) = match run_handler(context, target, probe).await {
        ProbeResult::Success => return ProbeOutcome::Success,
        ProbeResult::Warning(what) => (ProbeOutcome::Success, "ProbeWarning", format!("warning: {what}")),
        ProbeResult::Failure(why) => (ProbeOutcome::Failure, "Unhealthy", format!("failed: {why}")),
        ProbeResult::Unknown(why) => {
            (ProbeOutcome::Unknown, "Unhealthy", format!("errored and resulted in unknown state: {why}"))
        }
    };
    if due.counts {
        let message = format!("{} probe {message}", due.kind.title());
        context.record_event(target.pod, Some(&target.container.name), EventType::Warning, reason, message);
    }
    outcome
}

async fn run_handler(context: &Context, target: Target<'_>, probe: &Probe) -> ProbeResult {
    let seconds = probe.timeout_seconds.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(1);
    let limit = Duration::from_secs(seconds.max(1));
    if let Some(action) = &probe.exec {
        return exec::run(context, target, action, limit).await;
    }
    let Some(address) = target.address else {
        return ProbeResult::Unknown("the pod has no IP address".to_owned());
    };
    if let Some(action) = &probe.http_get {
        match target::url(action, target.container, address) {
            Ok(url) => http::run(Get { url, action, user_agent: UserAgent::Probe, context }, limit).await,
            Err(error) => ProbeResult::Unknown(chain(&error)),
        }
    } else if let Some(action) = &probe.tcp_socket {
        match target::port(&action.port, target.container) {
            Ok(port) => tcp(&target::host(action.host.as_deref(), address), port, limit).await,
            Err(error) => ProbeResult::Unknown(chain(&error)),
        }
    } else if let Some(action) = &probe.grpc {
        match u16::try_from(action.port) {
            Ok(port) => {
                Box::pin(grpc::run(address, port, action.service.as_deref().unwrap_or(""), limit)).await
            }
            Err(_) => ProbeResult::Unknown(chain(&TargetError::InvalidPort(action.port))),
        }
    } else {
        ProbeResult::Unknown("missing probe handler".to_owned())
    }
}

async fn tcp(host: &str, port: u16, limit: Duration) -> ProbeResult {
    match tokio::time::timeout(limit, target::dial(host, port)).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(error)) => ProbeResult::Failure(chain(&error)),
        Err(_) => ProbeResult::Failure(format!("dial tcp {}: i/o timeout", target::authority(host, port))),
    }
}
