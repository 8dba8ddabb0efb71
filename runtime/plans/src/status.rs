//! The `status` of a Plan: the durable state of its upgrade, and the summary for people. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use sampan_api::phases::PlanPhase;
use sampan_rollout::waves::Waves;
use serde::{Deserialize, Serialize};

use crate::protocol::Binary;

/// The length limit of a message, in characters.
const MAX_MESSAGE: usize = 400;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) observed_generation: i64,
    pub(crate) phase: PlanPhase,
    pub(crate) message: String,
    /// Such as `2/5`.
    pub(crate) upgraded: String,
    /// The machines that are being upgraded.
    pub(crate) applying: Vec<String>,
    pub(crate) conditions: Vec<Condition>,
    /// Why the Plan has stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    /// The binary for each architecture. All machines get these, even if the source changes.
    pub(crate) binaries: BTreeMap<String, Binary>,
    /// The selected machines, servers first.
    pub(crate) machines: Vec<Entry>,
    /// The waves of the agents, if the Plan has a rollout policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waves: Option<Waves>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Condition {
    pub(crate) r#type: String,
    pub(crate) status: String,
    pub(crate) reason: PlanPhase,
    pub(crate) observed_generation: i64,
    pub(crate) last_transition_time: Timestamp,
}

/// The step of one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// It waits for its turn, or is offline.
    #[default]
    Pending,
    /// It gets and checks the binary.
    Staging,
    /// It is ready to restart.
    Staged,
    /// It was told to restart, and the outcome is not known.
    Upgrading,
    Done,
    Failed,
    /// A Plan cannot upgrade it as it is.
    Unsupported,
}

/// One machine in the status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Entry {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) server: bool,
    pub(crate) step: Step,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) message: String,
    /// The version that it last reported.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) version: String,
    /// What a pending machine has reported. Without it, the machine is polled and does not get a turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) running: Option<Running>,
    /// See [`crate::machines::Machine::identity`].
    pub(crate) identity: u32,
    /// Since when pods hold its restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held_since: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trial: Option<Trial>,
    /// How often it was rolled back because its link was cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) interruptions: Option<u32>,
    /// Whether it has confirmed the binary in this generation of the Plan. If it goes back later, it is not upgraded again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) confirmed: bool,
}

/// The binary that a machine runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) arch: String,
    /// The beginning of its digest.
    pub(crate) sha256: String,
}

/// The restart of a machine with a new binary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Trial {
    /// The generation of the Plan that began it.
    pub(crate) generation: i64,
    pub(crate) sha256: String,
    /// The ID of the newest record in the machine's journal before; empty if there was none.
    pub(crate) before: String,
    /// By this time the machine is back with the old or the new version, if its link works.
    pub(crate) deadline: Timestamp,
    /// Whether it did not respond after that time.
    pub(crate) is_overdue: bool,
}

impl Entry {
    /// Whether the Plan works on this machine.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.step, Step::Staging | Step::Staged | Step::Upgrading)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_overdue)
    }

    /// Moves to a step, and drops what belongs to other steps.
    pub(crate) fn set(&mut self, step: Step, message: &str) {
        (self.step, self.message) = (step, shorten(message));
        self.held_since.take_if(|_| step != Step::Staged);
        self.trial.take_if(|_| step != Step::Upgrading);
        self.running.take_if(|_| !matches!(step, Step::Staging | Step::Staged));
    }

    fn describe(&self) -> String {
        format!("{}: {}", self.name, self.message)
    }
}

pub(crate) fn shorten(message: &str) -> String {
    message.chars().take(MAX_MESSAGE).collect()
}

impl Status {
    /// Derives the fields for people. `waiting` is what the whole Plan waits for.
    pub(crate) fn summarize(&mut self, waiting: Option<String>, now: Timestamp) {
        let all = &self.machines;
        let done = all.iter().filter(|entry| entry.step == Step::Done).count();
        self.upgraded = format!("{done}/{}", all.len());
        self.applying =
            all.iter().filter(|entry| entry.is_active()).map(|entry| entry.name.clone()).collect();
        let active = all.iter().filter(|entry| entry.is_active()).min_by_key(|entry| entry.is_overdue());
        let stuck = all.iter().find(|entry| entry.step != Step::Done && !entry.message.is_empty());
        let failed: Vec<&Entry> = all.iter().filter(|entry| entry.step == Step::Failed).collect();
        let (phase, message) = match (&self.failure, active) {
            (Some(failure), _) => (PlanPhase::Failed, failure.clone()),
            (None, Some(entry)) => (PlanPhase::Upgrading, entry.describe()),
            _ if all.is_empty() => (PlanPhase::Waiting, "the nodeSelector selects no machine".to_owned()),
            _ if done == all.len() => (PlanPhase::Complete, String::new()),
            // The thresholds of the waves have allowed these failures.
            _ if done + failed.len() == all.len() => {
                let first = failed.first().map(|entry| entry.describe()).unwrap_or_default();
                (PlanPhase::Complete, format!("{} failed ({first})", failed.len()))
            }
            _ => (PlanPhase::Waiting, waiting.or_else(|| stuck.map(Entry::describe)).unwrap_or_default()),
        };
        self.phase = phase;
        self.message = message;
        let before = std::mem::take(&mut self.conditions);
        for kind in ["Complete", "Failed"] {
            let status = if kind == phase.as_ref() { "True" } else { "False" };
            let same = before.iter().find(|old| old.r#type == kind && old.status == status);
            self.conditions.push(Condition {
                r#type: kind.to_owned(),
                status: status.to_owned(),
                reason: phase,
                observed_generation: self.observed_generation,
                last_transition_time: same.map_or(now, |old| old.last_transition_time),
            });
        }
    }
}
