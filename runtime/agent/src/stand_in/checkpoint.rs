//! Copies of a release's objects from before its switch, and the way back to them without a server.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::{self, Resource};
use sampan_clock::Clock;
use sampan_controllers::stand_in::{Delegation, Divergence};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::records::{self, Diverged, Restore};
use super::{StandIn, Supplies};

/// The copies on the shelf, as `CHECKPOINT/KIND/NAME`. That of a workload is its Delegation.
const COPIES: &str = "checkpoints/";
/// The state of the checkpoints' users among the records.
const STATES: &str = "checkpoints/";
/// The kinds of which the node has all objects, so that one without a copy is new;
const WHOLE_KINDS: [(&str, &str); 3] =
    [("v1", "Service"), ("networking.k8s.io/v1", "Ingress"), ("networking.k8s.io/v1", "NetworkPolicy")];
/// and those of which it has the ones that it needs.
const NAMED_KINDS: [(&str, &str); 2] = [("v1", "ConfigMap"), ("v1", "Secret")];
/// The workloads that go back. A Job does not: it would run again.
const WORKLOAD_KINDS: [&str; 6] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "CronJob"];

/// Names an object in a checkpoint's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectName {
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
}

/// A workload as far as it is on this node.
#[derive(Clone, Debug)]
pub struct WorkloadState {
    /// Its name.
    pub name: ObjectName,
    /// Why it is not ready, if it is not.
    pub shortfall: Option<String>,
    /// Whether the only cause is a peer that is away.
    pub waits_for_peer: bool,
    /// Whether the node holds the images and objects of its templates.
    pub is_supplied: bool,
    /// Whether other nodes have pods of it too.
    pub has_other_nodes: bool,
    /// Its pods that are not being deleted.
    pub pods: Vec<Value>,
    /// The names of its pods that are certainly from its newest template.
    pub updated_pods: BTreeSet<String>,
}

/// See the module. It is only a name: the copies are in the mirror, and outlast restarts.
#[derive(Clone, Debug)]
pub struct Checkpoint<'a> {
    stand_in: &'a StandIn,
    name: &'a str,
}

fn resource(kinds: &[(&str, &str)], kind: &str) -> Option<&'static Resource> {
    let (version, kind) = kinds.iter().find(|(_, known)| *known == kind)?;
    scheme::by_api_version(version, kind).map(|resource| &**resource)
}

fn any_resource(kind: &str) -> Option<&'static Resource> {
    resource(&WHOLE_KINDS, kind).or_else(|| resource(&NAMED_KINDS, kind))
}

impl StandIn {
    /// The checkpoint with this name, which has no `/`.
    pub fn checkpoint<'a>(&'a self, name: &'a str) -> Checkpoint<'a> {
        Checkpoint { stand_in: self, name }
    }

    /// The names of the checkpoints that have a state.
    pub fn checkpoints(&self) -> Vec<String> {
        self.0.mirror.record_names(STATES)
    }

    /// The delegated workloads of a namespace.
    pub fn workloads(&self, namespace: &str) -> Vec<WorkloadState> {
        let (mirror, pods) = (&self.0.mirror, self.pods().remove(namespace).unwrap_or_default());
        let mut found = Vec::new();
        for delegation in self.delegations_in(namespace) {
            let Some(share) = records::effective_share(mirror, &delegation) else { continue };
            let own: Vec<Pod> =
                pods.iter().filter(|pod| share.workload.controls(&pod.metadata)).cloned().collect();
            let staying = own.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
            let updated = own.iter().filter(|pod| share.workload.is_known_to_be_updated(&pod.metadata));
            found.push(WorkloadState {
                name: name_of(&delegation),
                is_supplied: self.supplies(&share) == Some(Supplies::All),
                shortfall: share.shortfall(&own),
                waits_for_peer: share.waits_for_peer(&own),
                has_other_nodes: share.has_other_nodes,
                pods: staying.map(|pod| json!(pod)).collect(),
                updated_pods: updated.filter_map(|pod| pod.metadata.name.clone()).collect(),
            });
        }
        found
    }

    fn delegations_in(&self, namespace: &str) -> Vec<Delegation> {
        let mut delegations = records::delegations(&self.0.mirror);
        delegations.retain(|delegation| delegation.spec.workload.namespace == namespace);
        delegations
    }
}

fn name_of(delegation: &Delegation) -> ObjectName {
    ObjectName { kind: delegation.spec.workload.kind.clone(), name: delegation.spec.workload.name.clone() }
}

impl Checkpoint<'_> {
    fn entry(&self, object: &ObjectName) -> String {
        format!("{COPIES}{}/{}/{}", self.name, object.kind, object.name)
    }

    /// The state that its user has stored.
    pub fn state(&self) -> Option<Value> {
        records::decode(&self.stand_in.0.mirror.record(&format!("{STATES}{}", self.name))?)
    }

    /// Stores its user's state, which is written at once.
    pub fn set_state(&self, state: &Value) {
        self.stand_in.0.mirror.set_record(&format!("{STATES}{}", self.name), Some(records::encode(state)));
    }

    /// Copies those of these objects that the node has, in place of earlier copies.
    pub fn take(&self, namespace: &str, objects: &[ObjectName]) {
        self.remove_copies();
        let delegations = self.stand_in.delegations_in(namespace);
        for object in objects {
            let copy = self.current(namespace, object, &delegations);
            self.stand_in.0.mirror.shelve(
                &self.entry(object),
                copy.as_ref().map(records::encode),
                Duration::ZERO,
            );
        }
    }

    /// The servers' version of an object, or of a workload's Delegation.
    fn current(&self, namespace: &str, object: &ObjectName, delegations: &[Delegation]) -> Option<Value> {
        match any_resource(&object.kind) {
            Some(resource) => self.stand_in.0.mirror.served(resource, namespace, &object.name),
            None => delegations.iter().find(|one| name_of(one) == *object).map(|one| json!(one)),
        }
    }

    fn copy(&self, object: &ObjectName) -> Option<Value> {
        records::decode(&self.stand_in.0.mirror.shelved_one(&self.entry(object))?)
    }

    /// Divides objects that a switch changes into those whose change has come to the node, and those whose change must
    /// still come. An object that the node may never get is in neither.
    pub fn arrivals<'a>(
        &self,
        namespace: &str,
        changed: &'a [ObjectName],
    ) -> (Vec<&'a ObjectName>, Vec<&'a ObjectName>) {
        let delegations = self.stand_in.delegations_in(namespace);
        let version = |object: &Value| match object.pointer("/spec/workload") {
            Some(workload) => workload.clone(),
            None => ObjectMeta::of(object).resource_version().into(),
        };
        let (mut arrived, mut awaited) = (Vec::new(), Vec::new());
        for object in changed {
            let (before, now) = (self.copy(object), self.current(namespace, object, &delegations));
            let is_named = resource(&NAMED_KINDS, &object.kind).is_some();
            if before.as_ref().map(version) != now.as_ref().map(version) {
                // The node fetches and forgets these as its pods come and go.
                if !is_named || (before.is_some() && now.is_some()) {
                    arrived.push(object);
                }
            } else if resource(&WHOLE_KINDS, &object.kind).is_some() || (before.is_some() && !is_named) {
                awaited.push(object);
            }
        }
        (arrived, awaited)
    }

    /// Puts the copies in the place of these objects. The node then ignores the servers' versions until [`Self::go_on`].
    pub async fn go_back(&self, namespace: &str, objects: &[ObjectName]) {
        let mirror = &self.stand_in.0.mirror;
        {
            let _deciding = self.stand_in.0.deciding.lock();
            mirror.withhold(namespace);
            let mut workloads = Vec::new();
            for object in objects {
                let copy = self.copy(object);
                if let Some(resource) = any_resource(&object.kind) {
                    if copy.is_some() || self::resource(&WHOLE_KINDS, &object.kind).is_some() {
                        mirror.change(resource, (namespace, &object.name), |held| *held = copy);
                    }
                } else if WORKLOAD_KINDS.contains(&object.kind.as_str()) {
                    workloads.push((object.kind.clone(), object.name.clone()));
                    if let Some(kept) = copy.and_then(|copy| sampan_client::from_json(&copy).ok()) {
                        self.restore_workload(&kept);
                    }
                }
            }
            records::set_restore(
                mirror,
                self.name,
                Some(&Restore { namespace: namespace.to_owned(), workloads }),
            );
        }
        mirror.save_overlay().await;
        mirror.announce();
    }

    fn restore_workload(&self, kept: &Delegation) {
        let (stand_in, mirror) = (self.stand_in, &self.stand_in.0.mirror);
        let (Ok(earlier), Some(node)) = (kept.share(), stand_in.node()) else { return };
        // The node first takes over from the servers, so that it has counted the pods of Jobs.
        if let Some(present) = records::delegation(mirror, kept.name())
            && records::diverged(mirror, kept.name()).is_none()
            && let Ok(share) = present.share()
            && present.spec.workload.kind == "CronJob"
        {
            let pods = stand_in.pods().remove(&kept.spec.workload.namespace).unwrap_or_default();
            let decision = stand_in.decide(&present, &share, None, (&node, &pods), &Clock::default());
            stand_in.commit(&present, None, &pods, decision);
        }
        let own = records::diverged(mirror, kept.name()).map(|diverged| diverged.divergence);
        let served = || Some(Divergence::new(records::delegation(mirror, kept.name())?.share().ok()?));
        let mut divergence = own.or_else(served).unwrap_or_else(|| Divergence::new(earlier.clone()));
        divergence.restore(earlier);
        let report_id = sampan_api::meta::random_suffix(16);
        let diverged = Diverged { workload: kept.spec.workload.clone(), divergence, report_id };
        records::set_diverged(mirror, kept.name(), Some(&diverged));
    }

    /// Whether the node has gone back to it, and not gone on yet.
    pub fn is_restored(&self) -> bool {
        records::restore(&self.stand_in.0.mirror, self.name).is_some()
    }

    /// Follows the servers again. They adopt the pods that the node has started, as far as they want that version.
    pub fn go_on(&self) {
        records::set_restore(&self.stand_in.0.mirror, self.name, None);
        self.stand_in.0.mirror.announce();
    }

    /// Goes on, and removes the copies and the state.
    pub fn remove(&self) {
        self.go_on();
        self.remove_copies();
        self.stand_in.0.mirror.set_record(&format!("{STATES}{}", self.name), None);
    }

    fn remove_copies(&self) {
        let (mirror, prefix) = (&self.stand_in.0.mirror, format!("{COPIES}{}/", self.name));
        for (entry, _) in mirror.shelved(&prefix) {
            mirror.shelve(&format!("{prefix}{entry}"), None, Duration::ZERO);
        }
    }
}
