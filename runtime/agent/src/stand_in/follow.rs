//! Keeps the node's Delegations in the mirror, while the node is autonomous or at a site.

use std::collections::BTreeSet;
use std::time::Duration;

use kube::api::Api;
use sampan_api::meta::ObjectMeta;
use sampan_api::{autonomy, sites};
use sampan_client::list_watch::{Event, list_watch};
use sampan_controllers::stand_in::Delegation;

use super::records::{self, DELEGATIONS};
use super::{StandIn, core};
use crate::mirror::{JOB_DELAY, Mirror};

/// A change that a start without servers needs is written after this time.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Whether the servers may give this node Delegations. Other nodes spare themselves the watch.
fn is_remote(mirror: &Mirror) -> bool {
    let node = core("nodes").and_then(|nodes| mirror.get(nodes, "", mirror.node())).unwrap_or_default();
    let about = ObjectMeta::of(&node);
    about.label(sites::LABEL).is_some() || about.annotation(autonomy::ANNOTATION).is_some()
}

pub(super) async fn run(stand_in: &StandIn) {
    let mirror = &stand_in.0.mirror;
    let mut changes = mirror.changes();
    while !is_remote(mirror) && mirror.shelved(DELEGATIONS).is_empty() {
        changes.changed().await.ok();
    }
    let mut unseen = BTreeSet::new();
    let apply = |event: Event<Delegation>| match event {
        Event::ListStarted => {
            unseen = mirror.shelved(DELEGATIONS).into_iter().map(|(name, _)| name).collect();
        }
        Event::Listed(delegation) | Event::Put(delegation) => {
            unseen.remove(delegation.name());
            store(mirror, delegation);
        }
        Event::ListEnded => std::mem::take(&mut unseen).iter().for_each(|name| remove(mirror, name)),
        Event::Deleted(delegation) => remove(mirror, delegation.name()),
        Event::Undecodable(..) | Event::Failed => {}
    };
    list_watch(Api::all(stand_in.0.api.client()), "", apply).await;
}

fn store(mirror: &Mirror, given: Delegation) {
    let mut delegation = Delegation { spec: given.spec, status: given.status, ..Delegation::default() };
    delegation.metadata.name = given.metadata.name;
    delegation.status.report = String::new();
    let before = records::delegation(mirror, delegation.name()).map(|before| before.spec);
    let spec = &delegation.spec;
    // A CronJob's share changes with each run, and the file is written whole. The node notes the runs apart.
    let is_another_run = before.as_ref().is_some_and(|before| {
        spec.workload.kind == "CronJob" && before.workload == spec.workload && before.issued == spec.issued
    });
    let may_wait = before.as_ref() == Some(spec) || (is_another_run && !mirror.file_has_open_jobs());
    let delay = if may_wait { JOB_DELAY } else { SAVE_DELAY };
    mirror.shelve(&format!("{DELEGATIONS}{}", delegation.name()), Some(records::encode(&delegation)), delay);
}

fn remove(mirror: &Mirror, name: &str) {
    mirror.shelve(&format!("{DELEGATIONS}{name}"), None, SAVE_DELAY);
    records::set_last_started(mirror, name, None);
}
