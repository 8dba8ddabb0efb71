//! Completes the runtime's records of a pod by the status that an earlier run of the node has reported. Pure.

use std::path::PathBuf;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use sampan_cri::{ContainerId, SandboxId};

use super::container_status::{SCHEME, UNKNOWN_EXIT, container_id};
use super::restart::{Policy, container_policy};
use super::spec;
use super::state::{Exit, PodState, Record, Stage};

/// Continues the restart counts, and keeps a container from being started again only because the node has forgotten something.
pub fn recall(pod: &Pod, state: &mut PodState, now: Timestamp) {
    let Some(status) = &pod.status else { return };
    let is_settled = state.settled;
    for reported in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
        let Some((role, container)) = spec::container(pod, &reported.name) else { continue };
        let Some(id) = &reported.container_id else { continue };
        let history = state.container_mut(&reported.name);
        let attempt = u32::try_from(reported.restart_count).unwrap_or(0);
        history.first_attempt = attempt.saturating_add(1);
        if let Some(record) = history.records.last() {
            // Its probes begin anew, so it could pass for a container that has never been ready.
            if reported.ready && container_id(record) == *id {
                history.last_ready_attempt = Some(record.attempt);
            }
        } else if !is_settled && container_policy(pod, role, container) == Policy::Never {
            history.records.extend(lost_record(reported, attempt, now));
        }
    }
}

/// The record of a WebAssembly container of which the runtime has none. A Linux runtime may only be late with its own.
fn lost_record(reported: &ContainerStatus, attempt: u32, now: Timestamp) -> Option<Record> {
    let id = reported.container_id.as_ref()?.strip_prefix(SCHEME)?.strip_prefix("://")?;
    let exit = match &reported.state.as_ref()?.terminated {
        Some(end) => Exit {
            code: end.exit_code,
            reason: end.reason.clone().unwrap_or_default(),
            message: end.message.clone().unwrap_or_default(),
            started_at: end.started_at.as_ref().map(|time| time.0),
            finished_at: end.finished_at.as_ref().map_or(now, |time| time.0),
        },
        None => Exit {
            code: UNKNOWN_EXIT.0,
            reason: UNKNOWN_EXIT.1.to_owned(),
            message: "the container was started, and the node has no record of its end".to_owned(),
            started_at: None,
            finished_at: now,
        },
    };
    Some(Record {
        id: ContainerId(id.to_owned()),
        sandbox: SandboxId(String::new()),
        attempt,
        image: reported.image.clone(),
        image_id: reported.image_id.clone(),
        log_path: PathBuf::new(),
        stage: Stage::Exited(exit),
        interrupted: false,
        unhealthy: false,
    })
}
