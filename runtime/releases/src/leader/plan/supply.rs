//! Which nodes get which of a version's images, and what their answers mean.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::model::calls::install::{Order, Task};
use crate::model::package::{Rendering, unpin};
use crate::model::state::Report;
use crate::model::workloads::items;

/// What the nodes have answered.
#[derive(Default)]
pub(crate) struct Supply {
    /// Nodes that need images and are not ready.
    pub(crate) offline: Vec<String>,
    /// The plain names that have other content on a node.
    pub(crate) taken: BTreeSet<String>,
    pub(crate) working: Vec<String>,
    pub(crate) failed: Vec<String>,
}

impl Supply {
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

/// The nodes that a task concerns, each with its order. Sites that a version does not reach cannot delay it.
pub(crate) fn orders<'n>(
    release: &str,
    is_site: bool,
    rendering: &Rendering,
    nodes: &'n [Value],
    task: &Task,
) -> Vec<(&'n Value, Order)> {
    let mut orders = Vec::new();
    for node in nodes {
        let is_reached = is_site || rendering.reaches(node);
        if !is_reached && !has_leftovers(node, release, task) {
            continue;
        }
        let order = Order::new(release, rendering, node, task.clone());
        if !order.is_empty() || matches!(task, Task::Settle { .. }) {
            orders.push((node, order));
        }
    }
    orders
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
