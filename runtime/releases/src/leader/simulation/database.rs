//! The simulated database, which a backup copies whole, with the Job controller.

use std::collections::BTreeMap;

use sampan_runs::{ANNOTATION, Attempt, RECORDED, Run};
use serde_json::{Value, json};

use crate::model::calls::stamps::{Stage, Stamp};
use crate::model::state::Status;
use crate::model::workloads::{is, is_job, text};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node with its claim is cordoned.
    Unscheduled,
    Pending,
    Running,
    Succeeded,
    Failed,
    /// A restart of the node has ended it.
    Interrupted,
    /// A drain has deleted it.
    Evicted,
    /// The record of runs has not let it start, for this reason.
    Refused(&'static str),
}

/// The pod of a Job. The simulated Jobs have no retries.
#[derive(Clone, Debug)]
pub(super) struct Pod {
    pub(super) uid: String,
    pub(super) spec: Value,
    pub(super) attempt: Attempt,
    pub(super) phase: Phase,
}

#[derive(Clone, Default)]
pub(super) struct Database {
    pub(super) status: Status,
    /// By their names.
    pub(super) objects: BTreeMap<String, Value>,
    /// By the UIDs of their Jobs.
    pub(super) pods: BTreeMap<String, Pod>,
    /// The pod of each Deployment, by the Deployment's name.
    pub(super) replicas: BTreeMap<String, Value>,
    /// Whether the node with the claim is drained.
    pub(super) is_cordoned: bool,
    pub(super) stamps: Vec<Stamp>,
    /// The version by which the site is ahead.
    pub(super) ahead: Option<String>,
    /// The same if it has not completed its update to it.
    pub(super) unfinished: Option<String>,
}

/// A new UID. The counter is not in the database, so a restore repeats none.
pub(super) fn new_uid(counter: &mut u64) -> String {
    *counter += 1;
    format!("uid-{counter}")
}

fn has_ended(job: &Value) -> bool {
    is(job, "Complete") || is(job, "Failed")
}

impl Database {
    /// Creates an object, or gives it the spec of a manifest.
    pub(super) fn apply(&mut self, manifest: &Value, uids: &mut u64) {
        let live = self.objects.entry(text(manifest, "/metadata/name").to_owned()).or_insert_with(|| {
            let mut created = manifest.clone();
            created["metadata"]["uid"] = json!(new_uid(uids));
            created["metadata"]["generation"] = json!(1);
            created
        });
        if live["spec"] != manifest["spec"] {
            live["spec"] = manifest["spec"].clone();
            live["metadata"]["generation"] = json!(live["metadata"]["generation"].as_u64().unwrap() + 1);
        }
    }

    /// Deletes an object with its pod, or marks it if it has finalizers.
    pub(super) fn delete(&mut self, name: &str) {
        let Some(live) = self.objects.get_mut(name) else { return };
        if live["metadata"]["finalizers"].is_array() {
            live["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
            return;
        }
        self.pods.remove(text(live, "/metadata/uid"));
        self.objects.remove(name);
    }

    /// The names of the Jobs that have not ended, and are not suspended.
    pub(super) fn active_jobs(&self) -> Vec<String> {
        let is_active = |job: &Value| is_job(job) && !has_ended(job) && job["spec"]["suspend"] != true;
        self.objects.iter().filter(|(_, job)| is_active(job)).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn stamp(&mut self, version: &str, stage: Stage, uids: &mut u64) -> Stamp {
        if !self.stamps.last().is_some_and(|last| last.version == version && last.stage >= stage) {
            self.stamps.push(Stamp { id: new_uid(uids), version: version.to_owned(), stage });
        }
        self.stamps.last().unwrap().clone()
    }

    /// Takes in the report of a node that connects.
    pub(super) fn hear_stamp(&mut self, stamp: Option<&Stamp>) {
        if let Some(stamp) = stamp.filter(|stamp| stamp.is_ahead_of(&self.stamps)) {
            // The simulated versions have one digit, so they are in order as text.
            self.ahead = self.ahead.take().max(Some(stamp.version.clone()));
            self.unfinished = (stamp.stage == Stage::Switching).then(|| stamp.version.clone());
        }
    }

    /// Creates the pods of Jobs, copies their ends, and deletes the Jobs whose time to live is over.
    pub(super) fn control_jobs(&mut self, uids: &mut u64) {
        let mut expired = Vec::new();
        for (name, job) in self.objects.iter_mut().filter(|(_, object)| is_job(object)) {
            let annotations = &job["metadata"]["annotations"];
            let awaits_record = annotations[ANNOTATION].is_string() && annotations[RECORDED].is_null();
            if has_ended(job) {
                if !awaits_record && job["spec"]["ttlSecondsAfterFinished"].is_number() {
                    expired.push(name.clone());
                }
                continue;
            }
            if job["metadata"]["deletionTimestamp"].is_string() {
                continue;
            }
            let condition = |kind: &str| json!({"conditions": [{"type": kind, "status": "True"}]});
            if job["spec"]["suspend"] == true {
                job["status"] = condition("Suspended");
                continue;
            }
            let uid = text(job, "/metadata/uid");
            let pod = self.pods.entry(uid.to_owned()).or_insert_with(|| {
                let run = Run::of(job).unwrap_or_else(|| Run { name: uid.to_owned(), ..Run::default() });
                let attempt = Attempt { retries: Some(0), ..Attempt::new(run) };
                Pod { uid: new_uid(uids), spec: job["spec"].clone(), attempt, phase: Phase::Unscheduled }
            });
            pod.phase = match (pod.phase, self.is_cordoned) {
                (Phase::Unscheduled, false) => Phase::Pending,
                (Phase::Pending | Phase::Running, true) => Phase::Evicted,
                (phase, _) => phase,
            };
            job["status"] = match pod.phase {
                Phase::Unscheduled | Phase::Pending | Phase::Running => json!({"active": 1}),
                Phase::Succeeded => condition("Complete"),
                _ => json!({"failed": 1, "conditions": [{"type": "Failed", "status": "True"}]}),
            };
        }
        for name in expired {
            self.delete(&name);
        }
    }
}
