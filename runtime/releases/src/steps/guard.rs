//! The leader's side of the guards on a site's nodes, which go back alone if the link fails. See `guard` for the other side.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_agent::stand_in::ObjectName;
use sampan_readiness::service;
use sampan_rollout::node_call::{self, CallError};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Worker;
use super::probe::exempt_name;
use super::settings::has_new_settings;
use crate::api::Release;
use crate::error::ReleaseError;
use crate::guard::{Answer, GUARD, GuardedPort, Order, Progress, Task, Terms, name_of};
use crate::records;
use crate::serving;
use crate::state::{Report, Revision, Status, Step, Switch};
use crate::workloads::{is, text};

/// The nodes are asked at most this often while nothing depends on their answer.
const ASK_INTERVAL: Duration = Duration::from_secs(15);

/// What this leader has told the guards.
#[derive(Default)]
pub(super) struct GuardCalls {
    /// Whether all nodes have heard that nothing is to be guarded.
    are_disarmed: bool,
    /// When they were last asked, unless a node has changed since.
    asked: Option<Instant>,
}

/// What the nodes of a site have answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Heard {
    /// None has gone back.
    Nothing,
    /// One may have, and cannot be asked; with the message.
    Silence(String),
    /// One has, for this reason.
    WentBack(String),
}

fn id_of(revision: &Revision) -> String {
    records::key(&json!([revision.bundle.digest, revision.variables]))
}

/// An object without its metadata, whose changes nodes need not see.
fn content(object: &Value) -> Vec<(&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata").collect()
}

impl Release {
    /// Calls the site's nodes that are ready.
    async fn call_guards(&self, task: Task) -> Result<Heard, ReleaseError> {
        let order = json!(Order { release: self.name.clone(), task });
        let mut nodes = self.nodes().await?;
        nodes.retain(|node| is(node, "Ready"));
        let mut heard =
            if nodes.is_empty() { Heard::Silence("no node is ready".to_owned()) } else { Heard::Nothing };
        for node in &nodes {
            let name = text(node, "/metadata/name");
            match node_call::call(&self.client, name, GUARD, &order).await.map(serde_json::from_value) {
                Ok(Ok(Answer { went_back: Some(why), .. })) => {
                    return Ok(Heard::WentBack(format!("node {name} has gone back without a server: {why}")));
                }
                Ok(Ok(Answer { is_unsaved: false, .. })) | Err(CallError::Unsupported) => {}
                Ok(Ok(Answer { is_unsaved: true, .. })) => {
                    heard =
                        Heard::Silence(format!("node {name} cannot write what it needs after a power cut"));
                }
                _ => heard = Heard::Silence(format!("node {name} does not respond")),
            }
        }
        Ok(heard)
    }
}

impl Worker<'_> {
    /// Has a site's nodes keep the running version, just before the switch from `previous` to `objects`.
    pub(super) async fn arm_guards(
        &mut self,
        revision: &Revision,
        (objects, previous): (&[Value], &[Value]),
        switch: &Switch,
    ) -> Result<(), Report> {
        let (release, spec) = (self.release, &self.release.spec);
        let Some(site) = &release.site else { return Ok(()) };
        let is_changed = |object: &&Value| {
            let is_same =
                |before: &Value| name_of(before) == name_of(object) && content(before) == content(object);
            !previous.iter().any(is_same) || has_new_settings(object, objects, previous)
        };
        let mut judged = release.readiness_targets(Some(revision)).await?;
        judged.retain(|target| !switch.exempt.contains(&exempt_name(target)));
        let all: BTreeSet<ObjectName> = objects.iter().chain(previous).map(name_of).collect();
        let mut ports = Vec::new();
        for service in objects
            .iter()
            .filter(|object| text(object, "/kind") == "Service" && !service::needs_no_pods(object))
        {
            let target = release.applier.target(service).await.map_err(ReleaseError::from)?;
            let has_worked =
                |port: &&Value| switch.baseline.worked.contains(&serving::key(&target, &service::part(port)));
            let guarded = |port: &Value| GuardedPort::new(service, port, objects);
            ports.extend(service::ports(service).iter().filter(has_worked).map(guarded));
        }
        let terms = Terms {
            ports,
            copy: switch.copy.clone(),
            id: id_of(revision),
            version: revision.bundle.version.clone(),
            namespace: site.namespace.clone(),
            objects: all.into_iter().collect(),
            changed: objects.iter().filter(is_changed).map(name_of).collect(),
            judged: judged
                .into_iter()
                .map(|target| ObjectName { kind: target.kind, name: target.name })
                .collect(),
            ready_timeout: spec.ready_timeout().as_secs(),
            min_ready: spec.min_ready().as_secs(),
            probation: spec.probation().as_secs(),
        };
        // The nodes have just answered, so the next question can wait.
        self.guards = GuardCalls { are_disarmed: false, asked: Some(Instant::now()) };
        match release.call_guards(Task::Arm(terms)).await? {
            Heard::Nothing => Ok(()),
            Heard::Silence(why) | Heard::WentBack(why) => Err(Report::Pending(why)),
        }
    }

    /// Asks a site's nodes whether they have gone back from a revision. Unless the answer `is_needed` for a verdict, that
    /// is done only from time to time.
    pub(super) async fn ask_guards(
        &mut self,
        revision: &Revision,
        progress: Progress,
        is_needed: bool,
    ) -> Result<Heard, ReleaseError> {
        let is_due = is_needed || self.guards.asked.is_none_or(|asked| asked.elapsed() >= ASK_INTERVAL);
        if self.release.site.is_none() || !is_due {
            return Ok(Heard::Nothing);
        }
        self.guards.asked = Some(Instant::now());
        self.release.call_guards(Task::Ask { id: id_of(revision), progress }).await
    }

    /// Releases the guards when there is nothing to go back from any more. A node that has gone back follows the servers
    /// again from then on, so the previous version's objects must be back first.
    pub(super) async fn disarm_guards(&mut self, status: &Status) -> Result<(), ReleaseError> {
        let is_guarded = match status.next.as_ref().map(|next| next.step) {
            Some(Step::Restoring) => false,
            _ => status.has_switched() || status.probation.is_some(),
        };
        if is_guarded {
            self.guards.are_disarmed = false;
        } else if self.release.site.is_some() && !self.guards.are_disarmed {
            self.guards.are_disarmed = self.release.call_guards(Task::Disarm).await? == Heard::Nothing;
        }
        Ok(())
    }
}
