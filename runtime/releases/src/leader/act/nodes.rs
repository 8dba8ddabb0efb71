//! The leader's calls to nodes.

use std::collections::{BTreeSet, HashMap, HashSet};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use sampan_rollout::holds;
use sampan_rollout::node_call::{self, CallError};
use sampan_util::error::chain;
use sampan_volumes::data;
use serde_json::{Value, json};

use super::read::visit_pods;
use crate::api::Release;
use crate::api::error::ReleaseError;
use crate::leader::plan::{Heard, Obstacle, ReadyPods, Supply};
use crate::model::calls::CONFIRM;
use crate::model::calls::guard::{self, Answer, GUARD};
use crate::model::calls::install::{INSTALL, Order, Outcome};
use crate::model::calls::stamps::{Notice, STAMP};
use crate::model::state::ContainerLog;
use crate::model::workloads::{is, text};
use crate::model::{hashes, logs};

/// How many nodes are called at a time.
const CONCURRENT_CALLS: usize = 16;

/// The calls that nodes have completed during a stage, which are not made again, with the names that they found taken.
pub(super) type Completed = HashMap<String, Vec<String>>;

async fn all<T: Send>(calls: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    futures::stream::iter(calls).buffered(CONCURRENT_CALLS).collect().boxed().await
}

/// Gives each node its order for images, and collects their answers.
pub(super) async fn distribute(
    release: &Release,
    orders: Vec<(&Value, Order)>,
    completed: &mut Completed,
) -> Supply {
    let mut supply = Supply::default();
    let mut calls = Vec::new();
    for (node, order) in orders {
        let name = text(node, "/metadata/name");
        if !is(node, "Ready") {
            supply.offline.push(format!("node {name} is offline"));
            continue;
        }
        let order = json!(order);
        let key = hashes::key(&json!([text(node, "/metadata/uid"), order]));
        if let Some(taken) = completed.get(&key) {
            supply.taken.extend(taken.iter().cloned());
            continue;
        }
        let call = async move { (name, key, node_call::call(&release.client, name, INSTALL, &order).await) };
        calls.push(call.boxed());
    }
    for (node, key, response) in all(calls).await {
        match response.map(serde_json::from_value::<Outcome>) {
            Ok(Ok(Outcome::Done(taken))) => {
                supply.taken.extend(taken.iter().cloned());
                completed.insert(key, taken);
            }
            Ok(Ok(Outcome::Working(what))) => supply.working.push(format!("node {node}: {what}")),
            Ok(Ok(Outcome::Failed(why))) => supply.failed.push(format!("node {node}: {why}")),
            Ok(Err(error)) => supply.working.push(format!("node {node}: {error}")),
            Err(error) => supply.working.push(format!("node {node}: {}", chain(&error))),
        }
    }
    supply
}

/// Gives a stamp to the nodes that are ready; returns why some do not have it.
pub(super) async fn send_stamp(
    release: &Release,
    notice: &Notice,
    completed: &mut Completed,
) -> Result<Vec<Obstacle>, ReleaseError> {
    let notice = json!(notice);
    let mut obstacles = Vec::new();
    for node in release.nodes().await? {
        let name = text(&node, "/metadata/name");
        let key = hashes::key(&json!([text(&node, "/metadata/uid"), notice]));
        if !is(&node, "Ready") || completed.contains_key(&key) {
            continue;
        }
        match node_call::call(&release.client, name, STAMP, &notice).await {
            Ok(_) => drop(completed.insert(key, Vec::new())),
            Err(CallError::Remote(why)) => obstacles.push(Obstacle::Failed(format!("node {name}: {why}"))),
            Err(error) => obstacles.push(Obstacle::Silent(format!("node {name}: {}", chain(&error)))),
        }
    }
    Ok(obstacles)
}

/// Calls the site's nodes that are ready.
pub(super) async fn call_guards(release: &Release, task: guard::Task) -> Result<Heard, ReleaseError> {
    let order = json!(guard::Order { release: release.name.clone(), task });
    let mut nodes = release.nodes().await?;
    nodes.retain(|node| is(node, "Ready"));
    let mut heard =
        if nodes.is_empty() { Heard::Silence("no node is ready".to_owned()) } else { Heard::Nothing };
    for node in &nodes {
        let name = text(node, "/metadata/name");
        match node_call::call(&release.client, name, GUARD, &order).await.map(serde_json::from_value) {
            Ok(Ok(Answer { went_back: Some(why), .. })) => {
                return Ok(Heard::WentBack(format!("node {name} has gone back without a server: {why}")));
            }
            Ok(Ok(Answer { is_unsaved: false, .. })) => {}
            Ok(Ok(Answer { is_unsaved: true, .. })) => {
                heard = Heard::Silence(format!("node {name} cannot write what it needs after a power cut"));
            }
            _ => heard = Heard::Silence(format!("node {name} does not respond")),
        }
    }
    Ok(heard)
}

/// The logs that one of the site's nodes has kept when it went back from the revision with this ID.
pub(super) async fn kept_logs(
    release: &Release,
    id: String,
) -> Result<Option<Vec<ContainerLog>>, ReleaseError> {
    let order = json!(guard::Order { release: release.name.clone(), task: guard::Task::Logs { id } });
    let mut nodes = release.nodes().await?;
    nodes.retain(|node| is(node, "Ready"));
    for node in &nodes {
        let call = node_call::call(&release.client, text(node, "/metadata/name"), GUARD, &order);
        if let Ok(Ok(response)) = tokio::time::timeout(logs::TIMEOUT, call).await
            && let Ok(answer) = serde_json::from_value::<Answer>(response)
            && !answer.logs.is_empty()
        {
            return Ok(Some(answer.logs.iter().take(logs::MAX_LOGS).map(logs::bounded).collect()));
        }
    }
    Ok(None)
}

/// Has a node work on the data of claims.
pub(super) async fn call_claims(
    release: &Release,
    node: &str,
    task: &data::Task,
) -> Result<data::Outcome, Obstacle> {
    match node_call::call(&release.client, node, data::TASK, &json!(task)).await.map(serde_json::from_value) {
        Ok(Ok(data::Outcome::Failed(why))) => Err(Obstacle::Failed(format!("node {node}: {why}"))),
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(error)) => Err(Obstacle::Failed(format!("node {node}: {error}"))),
        Err(error) => Err(Obstacle::Silent(format!("node {node}: {}", chain(&error)))),
    }
}

/// Asks the nodes that are not among the `confirmed` ones yet whether their pods are ready. Returns one that does not say so.
pub(super) async fn confirm(
    release: &Release,
    pods: &ReadyPods,
    confirmed: &mut HashSet<String>,
) -> Option<String> {
    let mut calls = Vec::new();
    for (node, uids) in pods.iter().filter(|(node, _)| !confirmed.contains(*node)) {
        calls.push(
            async move { (node, node_call::call(&release.client, node, CONFIRM, &json!(uids)).await) }
                .boxed(),
        );
    }
    let mut unconfirmed = None;
    for (node, response) in all(calls).await {
        if matches!(response, Ok(Value::Bool(true))) {
            confirmed.insert(node.clone());
        } else {
            unconfirmed.get_or_insert_with(|| node.clone());
        }
    }
    unconfirmed
}

/// The pods that hold updates, by their annotation or through the SDK, except on the `foreign` nodes.
pub(super) async fn holders(
    release: &Release,
    nodes: &[Value],
    foreign: &BTreeSet<String>,
) -> Result<BTreeSet<String>, ReleaseError> {
    let mut holders = BTreeSet::<String>::new();
    visit_pods(release, &mut |pod| {
        if !foreign.contains(text(pod, "/spec/nodeName")) {
            holders.extend(holds::by_annotation(pod));
        }
    })
    .await?;
    let mut calls = Vec::new();
    for node in nodes {
        let name = text(node, "/metadata/name");
        if is(node, "Ready") && !foreign.contains(name) {
            calls.push(holds::by_sdk(&release.client, name.to_owned()).boxed());
        }
    }
    holders.extend(all(calls).await.into_iter().flatten());
    Ok(holders)
}
