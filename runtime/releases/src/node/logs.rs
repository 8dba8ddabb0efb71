//! Reads the logs of a failed update's pods from the node's own kubelet, which needs no server.

use axum::body::Body;
use http::Request;
use sampan_agent::{NodeRouter, StandIn};
use sampan_util::bounded;

use crate::model::calls::guard::Terms;
use crate::model::logs::{MAX_BYTES, MAX_LINES, MAX_LOGS, Run, TIMEOUT, failed_runs};
use crate::model::state::ContainerLog;

/// The ends of the logs of the judged workloads' containers that have failed or are not ready.
pub(super) async fn of_failed(stand_in: &StandIn, node: &NodeRouter, terms: &Terms) -> Vec<ContainerLog> {
    let mut workloads = stand_in.workloads(&terms.namespace);
    workloads.retain(|workload| terms.judged.contains(&workload.name));
    let mut logs = Vec::new();
    for workload in &workloads {
        for run in failed_runs(&workload.pods) {
            logs.extend(tokio::time::timeout(TIMEOUT, read(node, &run)).await.ok().flatten());
            if logs.len() >= MAX_LOGS {
                return logs;
            }
        }
    }
    logs
}

async fn read(node: &NodeRouter, run: &Run<'_>) -> Option<ContainerLog> {
    let options = format!("previous={}&tailLines={MAX_LINES}&limitBytes={MAX_BYTES}", run.is_previous);
    let request = Request::get(format!("/containerLogs/{}?{options}", run.name()));
    let response = node.answer(request.body(Body::empty()).ok()?).await;
    if !response.status().is_success() {
        return None;
    }
    let log = bounded::collect(response.into_body(), MAX_BYTES.into()).await.ok()?;
    run.excerpt(&String::from_utf8_lossy(&log))
}
