//! Carries out the actions of a plan in the simulation.

use std::collections::BTreeSet;
use std::sync::Arc;

use sampan_api::meta;
use sampan_manifests::Target;
use sampan_volumes::directory::{Directory, Role};
use sampan_volumes::names::{LOCAL_PATH, PROVISIONED_BY, VOLUME_NODE};
use serde_json::{Value, json};

use super::Simulation;
use super::pods::{self, HOME, SPARE};
use crate::leader::plan::{
    Effect, Found, HOOKS_ID, Heard, Look, Obstacle, Query, Seen, Supply, Version, Workload,
};
use crate::model::health::{self, Culprit};
use crate::model::package::Package;
use crate::model::serving::Findings;
use crate::model::state::ContainerLog;
use crate::model::workloads::{Bindings, is_job, text};

const SILENT: &str = "node till does not respond";

fn target(object: &Value) -> Target {
    Target {
        api_version: text(object, "/apiVersion").to_owned(),
        kind: text(object, "/kind").to_owned(),
        namespace: Some("default".to_owned()),
        name: text(object, "/metadata/name").to_owned(),
        plural: format!("{}s", text(object, "/kind").to_lowercase()),
    }
}

/// The volume of the claim.
fn volume() -> Value {
    let annotations = json!({PROVISIONED_BY: LOCAL_PATH, VOLUME_NODE: HOME});
    json!({"metadata": {"name": "volume", "annotations": annotations}, "spec": {"local": {"path": "/data"}}})
}

impl Simulation {
    /// The node with the claim, and the spare one.
    fn node_objects(&self) -> Vec<Value> {
        let conditions =
            json!([{"type": "Ready", "status": if self.is_node_ready() { "True" } else { "Unknown" }}]);
        let node = |name: &str, is_cordoned: bool| {
            let taint = json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"});
            let spec =
                if is_cordoned { json!({"unschedulable": true, "taints": [taint]}) } else { json!({}) };
            json!({"metadata": {"name": name}, "spec": spec, "status": {"conditions": conditions}})
        };
        vec![node(HOME, self.database.is_cordoned), node(SPARE, false)]
    }

    fn look(&self, target: &Target) -> Look {
        let Some(mut live) = self.database.objects.get(&target.name).cloned() else {
            return Look::missing(target);
        };
        if live["kind"] == "PersistentVolumeClaim" {
            live["status"] = json!({"phase": "Bound"});
        }
        let pod = match self.database.pods.get(text(&live, "/metadata/uid")) {
            Some(pod) => pods::of_job(&live, pod.phase),
            None => self.database.replicas.get(&target.name).cloned(),
        };
        let pods = Vec::from_iter(pod);
        let culprit = if sampan_readiness::readiness(&live, &pods).is_ready() {
            Culprit::Nobody
        } else {
            let homes = BTreeSet::from([HOME.to_owned()]);
            health::blame(&live, &Bindings::default(), &pods, &self.node_objects(), None, &homes)
        };
        Look::of(target, Workload { live, pods }, culprit)
    }

    fn supply(&self) -> Supply {
        let mut supply = Supply::default();
        if !self.is_node_ready() {
            supply.offline.push("node till is offline".to_owned());
        } else if !self.is_connected() {
            supply.working.push(SILENT.to_owned());
        }
        supply
    }

    pub(super) fn query(&mut self, query: Query, seen: &mut Seen) {
        match query {
            Query::Render(revision) | Query::RenderNew(revision) => {
                let rendering = Arc::new(self.editions[&revision.bundle.digest].render());
                seen.versions.insert(revision.clone(), Version { revision: Some(revision), rendering });
            }
            Query::Resolve(version) => {
                let targets = version.objects.iter().map(|object| Some(target(object))).collect();
                seen.targets.insert(version, targets);
            }
            Query::Nodes => seen.nodes = Some(self.node_objects()),
            Query::Get(path) => {
                let object = match path.split('/').nth(3) {
                    Some("nodes") => self.node_objects().remove(0),
                    Some("namespaces") => {
                        json!({"metadata": {"annotations": {"unfinished.sampan.dev/shop": self.database.unfinished}}})
                    }
                    _ => volume(),
                };
                seen.objects.insert(path, Some(object));
            }
            Query::Claims => {
                let mut claims = Vec::from_iter(self.database.objects.get("data").cloned());
                for claim in &mut claims {
                    claim["spec"]["volumeName"] = json!("volume");
                }
                seen.claims = Some(claims);
            }
            Query::Look(targets) => seen.looks.extend(targets.iter().map(|it| (it.clone(), self.look(it)))),
            Query::Hook(version, position) => {
                let target = target(&version.hooks[position]);
                let live = self.database.objects.get(&target.name).cloned();
                seen.hooks.insert(position, (target, live));
            }
            Query::Fits(version, position) => {
                let fits = self.fits(&version.objects[position]);
                seen.fits.insert((version, position), fits);
            }
            Query::Logs(targets) => {
                let log = |target: &Target| ContainerLog { name: target.name.clone(), lines: Vec::new() };
                let is_failed = |target: &&Target| {
                    self.database.objects.get(&target.name).is_some_and(|live| {
                        target.kind != "PersistentVolumeClaim"
                            && !sampan_readiness::readiness(live, &[]).is_ready()
                    })
                };
                seen.logs = Some(targets.iter().filter(is_failed).map(log).collect());
            }
            Query::RemoveWorkloads => {
                self.database.objects.retain(|_, live| live["kind"] != "Deployment");
                self.delete_active_jobs();
                seen.workload_left = Some(None);
            }
            Query::RemoveFailedPods(..) => {
                self.delete_active_jobs();
                seen.stopped = Some(Some(Vec::new()));
            }
            Query::Inventory => seen.has_inventory = Some(self.database.objects.contains_key("web")),
            query => self.ask_node(query, seen),
        }
    }

    fn ask_node(&mut self, query: Query, seen: &mut Seen) {
        let is_connected = self.is_connected();
        match query {
            Query::Distribute(version, task) => seen.supplies.insert((version, task), self.supply()),
            Query::CallGuards(task) => {
                let heard =
                    if is_connected { self.node.call_guard(&task) } else { Heard::Silence(SILENT.into()) };
                seen.guards.insert(task, heard);
            }
            Query::CallClaims(node, task) => {
                let outcome = is_connected.then(|| self.node.call_claims(&task));
                seen.claim_tasks.insert((node, task), outcome.ok_or(Obstacle::Silent(SILENT.into())));
            }
            Query::SendStamp(version, stage) => {
                let stamp = self.database.stamp(&version, stage, &mut self.node.next_uid);
                if is_connected {
                    self.node.take_stamp(stamp);
                }
                let obstacle =
                    (!is_connected && self.is_node_ready()).then(|| Obstacle::Silent(SILENT.into()));
                seen.unstamped.insert((version, stage), Vec::from_iter(obstacle));
            }
            Query::Confirm(pods) => seen.unconfirmed.insert(pods, (!is_connected).then(|| HOME.to_owned())),
            Query::Directories(node) => {
                let kept = |path: &String| Directory {
                    path: path.clone(),
                    role: Role::Replaced,
                    ..Directory::default()
                };
                seen.directories.insert(node, self.node.replaced.iter().map(kept).collect());
            }

            // The application has none of what the others are about.
            Query::Images(bundle) => seen.packages.insert(bundle, Package::default()),
            Query::Inspect(targets, depth) => seen.findings.insert((targets, depth), Findings::default()),
            Query::Holders(_) => seen.holders = Some(BTreeSet::new()),
            Query::Snapshot(..) => seen.found = Some(Found::default()),
            Query::ChangedSecrets(..) => seen.changed_secrets = Some(Vec::new()),
            Query::ChangesSource(_) => seen.changes_source = Some(false),
            Query::Kept => seen.kept = Some(Vec::new()),
            Query::ImagesInUse => seen.images_in_use = Some(BTreeSet::new()),
            Query::RestorePolicies(_) => seen.has_policies = Some(true),
            query => panic!("the simulation has no answer to {query:?}"),
        }
    }

    /// Whether the live Job has the template of this one.
    fn fits(&self, job: &Value) -> bool {
        let live = self.database.objects.get(text(job, "/metadata/name"));
        live.is_some_and(|live| live["spec"]["template"] == job["spec"]["template"])
    }

    fn delete_active_jobs(&mut self) {
        for name in self.database.active_jobs() {
            self.database.delete(&name);
        }
    }

    pub(super) fn apply(&mut self, manifest: &Value) {
        self.database.apply(manifest, &mut self.node.next_uid);
    }

    /// Creates a Job. The API refuses that while another has its name.
    fn create(&mut self, job: &Value) {
        let name = text(job, "/metadata/name");
        self.note(format!("create {name}"));
        if !self.database.objects.contains_key(name) {
            self.apply(job);
        }
    }

    /// Deletes the workloads that a version does not have. Hooks and claims stay.
    fn prune(&mut self, version: &Version) {
        for name in ["web", "uploader", "migrate"] {
            if !version.objects.iter().any(|object| object["metadata"]["name"] == name) {
                self.database.delete(name);
            }
        }
    }

    pub(super) fn effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Apply(version, _) | Effect::Revert(version, _) => {
                if matches!(effect, Effect::Revert(..)) {
                    self.prune(version);
                }
                version.objects.iter().filter(|object| !is_job(object)).for_each(|object| self.apply(object));
            }
            Effect::Prune(version, ..) => self.prune(version),
            Effect::CreatePrerequisites(version) => self.apply(&version.objects[0]),
            Effect::CreateJob(version, position, run) => {
                let mut job = version.objects[*position].clone();
                run.annotate(&mut job);
                self.create(&job);
            }
            Effect::CreateHook(version, position, id, run) => {
                let mut hook = version.hooks[*position].clone();
                meta::set_annotation(&mut hook, HOOKS_ID, id);
                run.annotate(&mut hook);
                self.create(&hook);
            }
            Effect::ChangeJob(version, position) => {
                if self.fits(&version.objects[*position]) {
                    self.apply(&version.objects[*position]);
                }
            }
            Effect::DeleteJob(target) | Effect::DeleteHook(target) => self.database.delete(&target.name),
            Effect::MarkRecorded(target) => {
                if let Some(job) = self.database.objects.get_mut(&target.name) {
                    meta::set_annotation(job, sampan_runs::RECORDED, "true");
                }
            }
            Effect::Stamp(version, stage) => {
                drop(self.database.stamp(version, *stage, &mut self.node.next_uid))
            }
            Effect::AdmitNodes => self.database.ahead = None,
            Effect::CheckMemory(..)
            | Effect::StoreVariables
            | Effect::DryRun(..)
            | Effect::Displace(..)
            | Effect::DeletePods(_)
            | Effect::ReplaceStuckPods(_)
            | Effect::CompleteScaling(_)
            | Effect::CollectRecords => {}
        }
    }
}
