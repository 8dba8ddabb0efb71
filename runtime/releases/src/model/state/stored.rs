//! An update as the status has it. Every released version reads and writes this form, also in the middle of an update, so its
//! stages are a step with flags.

use std::collections::BTreeSet;
use std::ops::Not;

use jiff::Timestamp;
use sampan_bundle::HookEvent;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Basis, Hooks, PeerWait, Revision, Round, Stage, Step, Tolerance, Undo, Update};
use crate::model::health::Clock;
use crate::model::serving::Baseline;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    #[serde(flatten)]
    revision: Revision,
    step: Step,
    since: Timestamp,
    #[serde(default)]
    message: String,
    #[serde(default, skip_serializing_if = "Not::not")]
    awaits_peer: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_peer_late: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_abandoned: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_withdrawn: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_repeatable: bool,
    #[serde(default)]
    held_since: Option<Timestamp>,
    #[serde(default)]
    snapshot: String,
    #[serde(default)]
    post_hooks: Option<HookEvent>,
    #[serde(default)]
    hooks: Option<Hooks>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    exempt: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unchanged: BTreeSet<String>,
    #[serde(flatten)]
    tolerance: Tolerance,
    #[serde(default)]
    clock: Clock,
    #[serde(default)]
    has_leftovers: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    was_prepared: bool,
    #[serde(default, skip_serializing_if = "Baseline::is_empty")]
    baseline: Baseline,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_recovery: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copy: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    is_copied: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    has_run_rollback_hooks: bool,
}

impl Stored {
    fn stage(&self) -> Stage {
        match (self.step, self.hooks.clone()) {
            (Step::Preparing, _) if self.has_leftovers => Stage::Cleaning,
            (Step::Preparing, _) => Stage::Preparing,
            (Step::Checking, _) => Stage::Checking,
            (Step::Waiting, _) => Stage::Waiting,
            (Step::Applying, hooks) if self.copy.is_some() && !self.is_copied => Stage::Copying(hooks),
            (Step::Applying, Some(hooks)) => Stage::PreHooks(hooks),
            (Step::Applying, None) => Stage::Applying,
            (Step::Verifying, Some(hooks)) => Stage::PostHooks(hooks),
            (Step::Verifying, None) if self.is_peer_late => Stage::Trial(PeerWait::Late),
            (Step::Verifying, None) if self.awaits_peer => Stage::Trial(PeerWait::Waiting),
            (Step::Verifying, None) => Stage::Trial(PeerWait::None),
            (Step::Pruning, _) => Stage::Pruning,
            (Step::RollingBack, _) if self.has_run_rollback_hooks => Stage::Reverting,
            (Step::RollingBack, hooks) => Stage::PreRollback(hooks),
            (Step::Restoring, Some(hooks)) => Stage::PostRollback(hooks),
            (Step::Restoring, None) => Stage::Restoring,
        }
    }
}

impl<'de> Deserialize<'de> for Update {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = Stored::deserialize(deserializer)?;
        Ok(Self {
            stage: stored.stage(),
            revision: stored.revision,
            since: stored.since,
            message: stored.message,
            clock: stored.clock,
            round: if stored.was_prepared { Round::Repeated } else { Round::First },
            held_since: stored.held_since,
            snapshot: stored.snapshot,
            post_hooks: stored.post_hooks,
            exempt: stored.exempt,
            unchanged: stored.unchanged,
            tolerance: stored.tolerance,
            baseline: stored.baseline,
            basis: if stored.is_recovery { Basis::RecoveredData } else { Basis::Objects },
            copy: stored.copy,
            is_repeatable: stored.is_repeatable,
            undo: match (stored.is_abandoned, stored.is_withdrawn) {
                (true, _) => Undo::Abandoned,
                (_, true) => Undo::Withdrawn,
                _ => Undo::Failed,
            },
        })
    }
}

impl Serialize for Update {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = Stored {
            revision: self.revision.clone(),
            step: self.step(),
            since: self.since,
            message: self.message.clone(),
            awaits_peer: self.awaits_peer(),
            is_peer_late: self.stage == Stage::Trial(PeerWait::Late),
            is_abandoned: self.undo == Undo::Abandoned,
            is_withdrawn: self.undo == Undo::Withdrawn,
            is_repeatable: self.is_repeatable,
            held_since: self.held_since,
            snapshot: self.snapshot.clone(),
            post_hooks: self.post_hooks,
            hooks: self.hooks().cloned(),
            exempt: self.exempt.clone(),
            unchanged: self.unchanged.clone(),
            tolerance: self.tolerance.clone(),
            clock: self.clock,
            has_leftovers: self.stage == Stage::Cleaning,
            was_prepared: self.round == Round::Repeated,
            baseline: self.baseline.clone(),
            is_recovery: self.basis == Basis::RecoveredData,
            copy: self.copy.clone(),
            is_copied: self.copy.is_some() && !matches!(self.stage, Stage::Copying(_)),
            has_run_rollback_hooks: self.stage == Stage::Reverting,
        };
        stored.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// An update as version 0.6 stores it.
    fn released(fields: &Value) -> Value {
        let mut update = json!({
            "version": "2", "digest": "sha256:2", "record": "r", "origin": "File", "variables": "", "naming": "Pinned",
            "since": "2026-12-01T10:00:00Z", "message": "", "heldSince": null, "snapshot": "s", "postHooks": "post-upgrade",
            "hooks": null, "clock": {"seconds": 5, "starts": 1}, "hasLeftovers": false,
        });
        update.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        update
    }

    #[test]
    fn each_stage_of_a_released_version_is_read_and_written_back_as_it_was() {
        let stored =
            json!({"event": "pre-upgrade", "since": "2026-12-01T10:00:00Z", "done": 1, "failure": null});
        let hooks = || serde_json::from_value::<Hooks>(stored.clone()).unwrap();
        for (fields, stage) in [
            (json!({"step": "Preparing", "hasLeftovers": true}), Stage::Cleaning),
            (json!({"step": "Preparing", "wasPrepared": true}), Stage::Preparing),
            (json!({"step": "Checking"}), Stage::Checking),
            (json!({"step": "Waiting", "heldSince": "2026-12-01T10:00:00Z"}), Stage::Waiting),
            (json!({"step": "Applying", "copy": "c", "hooks": stored}), Stage::Copying(Some(hooks()))),
            (
                json!({"step": "Applying", "copy": "c", "isCopied": true, "hooks": stored}),
                Stage::PreHooks(hooks()),
            ),
            (json!({"step": "Applying", "isRecovery": true, "exempt": ["a"]}), Stage::Applying),
            (json!({"step": "Verifying"}), Stage::Trial(PeerWait::None)),
            (json!({"step": "Verifying", "awaitsPeer": true}), Stage::Trial(PeerWait::Waiting)),
            (
                json!({"step": "Verifying", "awaitsPeer": true, "isPeerLate": true}),
                Stage::Trial(PeerWait::Late),
            ),
            (json!({"step": "Verifying", "hooks": stored}), Stage::PostHooks(hooks())),
            (json!({"step": "Pruning"}), Stage::Pruning),
            (json!({"step": "RollingBack", "isAbandoned": true}), Stage::PreRollback(None)),
            (json!({"step": "RollingBack", "hooks": stored}), Stage::PreRollback(Some(hooks()))),
            (json!({"step": "RollingBack", "hasRunRollbackHooks": true}), Stage::Reverting),
            (json!({"step": "Restoring"}), Stage::Restoring),
            (json!({"step": "Restoring", "hooks": stored}), Stage::PostRollback(hooks())),
        ] {
            let update: Update = serde_json::from_value(released(&fields)).unwrap();
            assert_eq!(update.stage, stage);
            assert_eq!(json!(update), released(&fields));
        }
    }
}
