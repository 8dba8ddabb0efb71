//! The leader's side of getting images to nodes. See `installer` for the other side.

use std::collections::{BTreeSet, HashMap};

use futures::{FutureExt as _, StreamExt as _};
use sampan_rollout::node_call::{self, CallError};
use sampan_util::error::chain;
use serde_json::{Value, json};

use crate::api::Release;
use crate::error::ReleaseError;
use crate::installer::{INSTALL, Order, Outcome, Task};
use crate::package::{Rendering, complete, unpin};
use crate::records;
use crate::state::Report;
use crate::workloads::{is, items, text};

/// How many nodes are called at a time.
pub(super) const CONCURRENT_CALLS: usize = 16;

/// The orders that nodes have completed during a step, which are not sent again, with the names that they found taken.
pub(super) type CompletedOrders = HashMap<String, Vec<String>>;

/// What the nodes have answered.
#[derive(Default)]
pub(super) struct NodeResponses {
    /// Nodes that need images and are not ready.
    offline: Vec<String>,
    /// Nodes that need images of the bundle and know no releases.
    pub(super) outdated: Vec<String>,
    /// The plain names that have other content on a node.
    pub(super) taken: BTreeSet<String>,
    working: Vec<String>,
    failed: Vec<String>,
}

impl NodeResponses {
    /// Succeeds if all nodes that can be reached have completed their orders.
    pub(super) fn online(&self) -> Result<(), Report> {
        match (summary(&self.failed), summary(&self.working)) {
            (Some(failed), _) => Err(Report::Failed(failed)),
            (None, Some(working)) => Err(Report::Pending(working)),
            (None, None) => Ok(()),
        }
    }

    /// Succeeds if all nodes have.
    pub(super) fn all(&self) -> Result<(), Report> {
        self.online()?;
        match summary(&self.offline) {
            Some(offline) => {
                Err(Report::Pending(format!("{offline}; cordon or delete a node to go on without it")))
            }
            None => Ok(()),
        }
    }
}

/// The first of some messages, and how many others there are.
fn summary(messages: &[String]) -> Option<String> {
    let first = messages.iter().min()?;
    Some(if messages.len() > 1 {
        format!("{first} (and {} more nodes)", messages.len() - 1)
    } else {
        first.clone()
    })
}

/// Whether a node reports an image of a release that a task removes. The release may have left its site long ago.
fn has_leftovers(node: &Value, release: &str, task: &Task) -> bool {
    let Task::Settle { keep } = task else { return false };
    let names = items(node, "/status/images").iter().flat_map(|image| items(image, "/names"));
    names.filter_map(Value::as_str).any(|name| unpin(name, release).is_some() && !keep.contains(name))
}

impl Release {
    /// Gives each node the images that it needs, and collects their answers.
    pub(super) async fn distribute_images(
        &self,
        rendering: &Rendering,
        task: Task,
        completed: &mut CompletedOrders,
    ) -> Result<NodeResponses, ReleaseError> {
        let (mut supply, mut calls) = (NodeResponses::default(), Vec::new());
        let mut nodes = self.nodes().await?;
        nodes.retain(|node| self.reaches(rendering, node) || has_leftovers(node, &self.name, &task));
        for node in nodes {
            let name = text(&node, "/metadata/name").to_owned();
            let order = Order::new(&self.name, rendering, &node, task.clone());
            if order.is_empty() && !matches!(task, Task::Settle { .. }) {
                continue;
            }
            if !is(&node, "Ready") {
                supply.offline.push(format!("node {name} is offline"));
                continue;
            }
            let (has_images, order) = (!order.images.is_empty(), json!(order));
            let key = records::key(&json!([text(&node, "/metadata/uid"), order]));
            if let Some(taken) = completed.get(&key) {
                supply.taken.extend(taken.iter().cloned());
            } else {
                let call = async move {
                    let response = node_call::call(&self.client, &name, INSTALL, &order).await;
                    (name, key, has_images, response)
                };
                calls.push(call.boxed());
            }
        }
        let responses =
            futures::stream::iter(calls).buffer_unordered(CONCURRENT_CALLS).collect::<Vec<_>>().boxed().await;
        for (node, key, has_images, response) in responses {
            match response.map(serde_json::from_value::<Outcome>) {
                Ok(Ok(Outcome::Done(taken))) => {
                    supply.taken.extend(taken.iter().cloned());
                    completed.insert(key, taken);
                }
                Ok(Ok(Outcome::Working(what))) => supply.working.push(format!("node {node}: {what}")),
                Ok(Ok(Outcome::Failed(why))) => supply.failed.push(format!("node {node}: {why}")),
                Ok(Err(error)) => supply.working.push(format!("node {node}: {error}")),
                Err(CallError::Unsupported) => supply.outdated.extend(has_images.then_some(node)),
                Err(error) => supply.working.push(format!("node {node}: {}", chain(&error))),
            }
        }
        Ok(supply)
    }

    /// The complete names of the images of all pods on its nodes.
    pub(super) async fn images_in_use(&self) -> Result<BTreeSet<String>, ReleaseError> {
        let mut names = BTreeSet::<String>::new();
        self.visit_pods(&mut |pod| {
            let containers = items(pod, "/spec/containers").iter().chain(items(pod, "/spec/initContainers"));
            names.extend(containers.map(|container| complete(text(container, "/image"))));
        })
        .await?;
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_that_a_release_has_left_is_called_only_to_remove_its_images() {
        const OLD: &str = "a:1.shop.000000000000";
        let node = json!({"status": {"images": [{"names": ["a:1", OLD]}]}});
        let settle = |kept: &str| Task::Settle { keep: [kept.to_owned()].into() };
        assert!(has_leftovers(&node, "shop", &settle("a:2")));
        for (release, task) in [("shop", settle(OLD)), ("other", settle("a:2")), ("shop", Task::Stage)] {
            assert!(!has_leftovers(&node, release, &task), "{release} {task:?}");
        }
    }
}
