//! Finds the pods that hold the update of a Release, on all nodes that it concerns.

use std::collections::BTreeSet;

use serde_json::Value;

use super::action::Query;
use super::turn::{Flow, Turn};
use crate::model::package::Rendering;
use crate::model::state::Revision;
use crate::model::workloads::{site_of, text};

/// How many holders a message names.
const MAX_NAMED_HOLDERS: usize = 3;

/// Who holds the update to a revision, for a message; `None` if nobody does. Sites that neither it nor the running one
/// reaches have no say.
pub(super) fn holders(turn: &Turn<'_>, revision: &Revision) -> Flow<Option<String>> {
    let nodes = turn.nodes()?;
    let mut foreign = BTreeSet::new();
    if turn.at.site.is_none() && nodes.iter().any(|node| site_of(node).is_some()) {
        let version = turn.version(Some(revision))?;
        let running = turn.version(turn.at.status.current.as_ref())?;
        foreign = unreached(nodes, &[&version, &running]);
    }
    let holders = turn.need(turn.seen.holders.as_ref(), || Query::Holders(foreign))?;
    let named: Vec<&str> = holders.iter().take(MAX_NAMED_HOLDERS).map(String::as_str).collect();
    Ok(match holders.len() - named.len() {
        _ if named.is_empty() => None,
        0 => Some(named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    })
}

/// The names of the nodes that none of the renderings reaches.
fn unreached(nodes: &[Value], renderings: &[&Rendering]) -> BTreeSet<String> {
    let unreached = nodes.iter().filter(|node| !renderings.iter().any(|rendering| rendering.reaches(node)));
    unreached.map(|node| text(node, "/metadata/name").to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_site_that_an_update_leaves_can_hold_it() {
        let node =
            |site: &str| json!({"metadata": {"name": site, "labels": {sampan_api::sites::LABEL: site}}});
        let renderings = ["new", "old"].map(|site| {
            let mut rendering = Rendering::default();
            rendering.bindings.insert("till".into(), site.into());
            rendering
        });
        assert_eq!(
            Vec::from_iter(unreached(&["new", "old", "other"].map(node), &renderings.each_ref())),
            ["other"]
        );
    }
}
