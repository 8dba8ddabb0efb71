//! Whether an application has run here although its Release knows nothing of it: the Release was created again, Helm has
//! installed the application, or the database was lost. Install hooks would then set up over its data.

use sampan_api::phases::ReleaseReason;
use sampan_volumes::directory::{self, Directory, Role};
use serde_json::Value;

use super::action::{Found, Query, Version};
use super::claims::has_claim;
use super::turn::{Flow, Turn};
use crate::model::state::PendingEvent;
use crate::model::workloads::{is, text};

/// What a release finds of its application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trace {
    Nothing,
    Objects,
    /// Only the data of its claims, as after the loss of the database.
    Data,
}

/// What a version finds of its application. `found` are those of its objects that exist.
pub(super) fn find_trace(turn: &mut Turn<'_>, version: &Version, found: &Found) -> Flow<Trace> {
    if turn.at.status.current.is_some() {
        return Ok(Trace::Objects);
    }
    if version.hooks.is_empty() && !version.objects.iter().any(sampan_manifests::has_generated_keys) {
        return Ok(Trace::Nothing);
    }
    let has_inventory = turn.need(turn.seen.has_inventory, || Query::Inventory)?;
    let (trace, what) = if has_inventory || found.has_workloads {
        (Trace::Objects, "its objects".to_owned())
    } else if let Some(data) = find_data(turn, version)? {
        (Trace::Data, data)
    } else {
        return Ok(Trace::Nothing);
    };
    if !version.hooks.is_empty() {
        let message = format!("The first release runs the hooks of an upgrade: it has found {what}");
        turn.events.extend(PendingEvent::normal(ReleaseReason::AlreadyInstalled, message));
    }
    Ok(trace)
}

/// A directory with data of one of the version's claims. What a failed install of this Release has written does not count.
fn find_data(turn: &Turn<'_>, version: &Version) -> Flow<Option<String>> {
    let begun = if turn.at.status.failed.is_empty() { Vec::new() } else { younger_volumes(turn)? };
    let is_data = |one: &&Directory| {
        let is_own =
            |claim| version.objects.iter().chain(&version.hooks).any(|object| has_claim(object, claim));
        let is_new = begun.iter().any(|volume| one.path.contains(volume));
        one.role == Role::Volume && !one.is_empty && !is_new && one.claim().is_some_and(is_own)
    };
    for node in turn.nodes()? {
        let is_reached = turn.at.site.is_some() || version.reaches(node);
        if !is_reached || !is(node, "Ready") {
            continue;
        }
        let name = text(node, "/metadata/name");
        if let Some(found) = turn.directories(name)?.iter().find(is_data) {
            return Ok(Some(format!("data in {} on node {name}", found.path)));
        }
    }
    Ok(None)
}

/// The names of the volumes that were provisioned for claims which are younger than this Release.
fn younger_volumes(turn: &Turn<'_>) -> Flow<Vec<String>> {
    let is_young = |claim: &&Value| text(claim, "/metadata/creationTimestamp") >= turn.at.created;
    let volume = |claim: &Value| format!("{}{}", directory::PREFIX, text(claim, "/metadata/uid"));
    Ok(turn.claims()?.iter().filter(is_young).map(volume).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_release_has_its_claims_and_those_of_its_stateful_sets() {
        let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}});
        let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let set =
            json!({"kind": "StatefulSet", "metadata": {"name": "db", "namespace": "shop"}, "spec": spec});
        for (name, expected) in [
            (("default", "data"), [true, false]),
            (("shop", "data"), [false, false]),
            (("shop", "data-db-0"), [false, true]),
            (("shop", "db"), [false, false]),
        ] {
            assert_eq!([has_claim(&claim, name), has_claim(&set, name)], expected, "{name:?}");
        }
    }
}
