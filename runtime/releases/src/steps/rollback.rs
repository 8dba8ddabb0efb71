//! The two steps of a rollback. As in Helm, the hooks are those of the version that comes back. Unlike there, one that
//! fails does not stop the rollback: nobody may be there to complete it.

use jiff::Timestamp;
use sampan_bundle::HookEvent;
use sampan_manifests::DataDeletion;
use serde_json::Value;

use super::guard::Heard;
use super::scaling::{WHEN_SCALED, deletes_when_scaled};

use super::hooks::has_hooks;

use super::{MAX_CHECK_AGE, Worker};

use crate::guard::Progress;
use crate::installer::Task;
use crate::package::Rendering;
use crate::state::{Hooks, Naming, PendingEvent, Report, Status, Update};

impl Worker<'_> {
    /// Runs the hooks `pre-rollback`, and restores the previous version's objects and data.
    pub(super) async fn roll_back(&mut self, status: &Status, next: &Update) -> Result<Report, Report> {
        let release = self.release;
        // Nothing has failed, so there is no reason to disturb the site outside its window.
        let has_begun = next.hooks.is_some() || next.has_run_rollback_hooks || self.has_removed_pods;
        if next.is_abandoned
            && !has_begun
            && let Ok(Some(opens)) = release.window().next_opening(Timestamp::now())
        {
            return Ok(Report::Pending(format!("the maintenance window opens at {opens}")));
        }
        let mut previous = Rendering::default();
        if let Some(revision) = status.fallback() {
            previous = release.render(revision).await?;
            // A node that fails here gets its tags when the update is over.
            if next.revision.naming == Naming::Tags
                && let Err(report) =
                    release.distribute_images(&previous, Task::Tag, &mut self.completed).await?.online()
                && self.age() < MAX_CHECK_AGE
            {
                return Err(report);
            }
        }
        if !next.has_run_rollback_hooks && has_hooks(&previous, HookEvent::PreRollback) {
            // A node that has gone back alone has put its copies back. A hook would undo a migration that the data lacks.
            if next.hooks.is_none() && status.copy_of(next).is_some() {
                let heard = Box::pin(self.ask_guards(&next.revision, Progress::Applied, true)).await?;
                if matches!(heard, Heard::WentBack(_)) {
                    return Ok(Report::Hooks(None));
                }
            }
            return Box::pin(self.run_rollback_hooks(next, HookEvent::PreRollback, &previous)).await;
        }

        let claims = Box::pin(self.close_claims(status, next)).await?;
        let (mut snapshot, _lease) = release.load::<Value>(&next.snapshot).await?;
        let snapshot = snapshot.as_array_mut().map(Vec::as_mut_slice).unwrap_or_default();
        // Nobody has asked for fewer replicas. The policy returns when those of the failed version are gone.
        for set in previous.objects.iter_mut().chain(snapshot.iter_mut()).filter(|it| deletes_when_scaled(it))
        {
            set.pointer_mut(WHEN_SCALED).into_iter().for_each(|policy| *policy = "Retain".into());
        }
        // A version that has failed must not turn ready because its failed Job deletes itself.
        if status.fallback().is_some_and(|revision| status.has_failed(revision)) {
            previous.objects.iter_mut().for_each(|object| drop(sampan_manifests::remove_ttl(object)));
        }
        release.roll_back(previous, snapshot, DataDeletion::Withdraw).await?;
        if claims.is_empty() {
            return Ok(Report::Done);
        }
        Box::pin(self.put_back(next, &claims)).await?;
        // The next turn applies the objects once more, for the pods among them.
        Ok(Report::Pending("the claims have their copies".to_owned()))
    }

    /// Waits for the previous version's workloads, and runs the hooks `post-rollback`.
    pub(super) async fn restore(&mut self, status: &Status, next: &Update) -> Result<Report, Report> {
        let release = self.release;
        let mut previous = Rendering::default();
        if let Some(revision) = status.fallback() {
            let mut shortfall = None;
            if next.hooks.is_none() {
                match Box::pin(self.watch(revision, next)).await? {
                    // Nothing follows from a verdict on this version, and the next one must not wait.
                    Report::Done | Report::AwaitingPeer(_) => {}
                    Report::Failed(why) => shortfall = Some(why),
                    report => return Ok(report),
                }
            }
            previous = release.render(revision).await?;
            if !release.restore_policies(&previous).await? && self.age() < release.spec.ready_timeout() {
                return Ok(Report::Pending("the failed version's replicas have not ended yet".to_owned()));
            }
            if let Some(why) = shortfall {
                let message = format!("version {} is restored, but {why}", revision.bundle.version);
                release.record(PendingEvent { is_warning: true, reason: "NotReady", message });
            }
            // They also run for workloads that are not ready, which may need them.
            if has_hooks(&previous, HookEvent::PostRollback) {
                match Box::pin(self.run_rollback_hooks(next, HookEvent::PostRollback, &previous)).await? {
                    Report::Hooks(None) => {}
                    report => return Ok(report),
                }
            }
        }
        // A version that cannot be read any more must not keep its rollback from ending.
        if let Ok(failed) = release.render(&next.revision).await {
            release
                .remark(&next.revision, "ClaimKept", release.left_claims(&failed, &previous).await?)
                .await?;
        }
        drop(previous);
        Box::pin(self.record_final_state(status.fallback(), status.source_change.clone())).await?;
        Ok(Report::Done)
    }

    /// Begins or continues the hooks of an event; the report is `Hooks(None)` when they are over.
    async fn run_rollback_hooks(
        &mut self,
        next: &Update,
        event: HookEvent,
        previous: &Rendering,
    ) -> Result<Report, Report> {
        let Some(progress) = &next.hooks else {
            return Ok(Report::Hooks(Hooks::of(Some(event), Timestamp::now())));
        };
        match self.run_hooks(next, progress, previous).await {
            Err(Report::Failed(why)) => {
                let message = format!("The rollback goes on, although {why}");
                self.release.remark(&next.revision, "HookFailed", vec![message]).await?;
                Ok(Report::Hooks(None))
            }
            report => report,
        }
    }
}
