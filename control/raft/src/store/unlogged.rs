//! Keeps a sole member's changes without a log entry apart from its entries; see [`sampan_store::Machine::apply_unlogged`].
//!
//! Proposals share a gate until they are applied. An unlogged change and a realignment have it alone.

use std::sync::atomic::{AtomicBool, Ordering};

use sampan_store::{Applied, Command, StorageError};
use tokio::sync::RwLock;

use super::{Core, LocalError};
use crate::types::{Proposal, Reply};

/// See the module's description.
#[derive(Default)]
pub(crate) struct Gate {
    lock: RwLock<()>,
    /// Whether a proposal may be on its way although its caller has left the gate.
    has_abandoned: AtomicBool,
    /// Whether this process has ever applied a change without a log entry.
    was_used: AtomicBool,
}

/// Sets a flag if it is dropped before it is disarmed.
struct SetOnDrop<'a>(Option<&'a AtomicBool>);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(flag) = self.0 {
            flag.store(true, Ordering::SeqCst);
        }
    }
}

impl Core {
    /// Puts a proposal through the log, after a realignment if it needs one.
    pub(super) async fn write_aligned(&self, proposal: Proposal) -> Result<Reply, LocalError> {
        // These two have the same effect at any revision, and a read-only log is never replayed.
        let is_absolute = matches!(*proposal.0, Command::Reserve { .. } | Command::Compact { .. });
        let shared = self.gate.lock.read().await;
        if is_absolute || !self.machine.has_unlogged() || self.machine.is_read_only() {
            return self.write_entry(proposal).await;
        }
        drop(shared);
        let alone = self.gate.lock.write().await;
        Box::pin(self.realign()).await?;
        let _shared = alone.downgrade();
        self.write_entry(proposal).await
    }

    /// The caller holds the gate.
    async fn write_entry(&self, proposal: Proposal) -> Result<Reply, LocalError> {
        let mut abandoned = SetOnDrop(Some(&self.gate.has_abandoned));
        let written = self.raft.client_write(proposal).await;
        abandoned.0 = None;
        self.outcome(written)
    }

    /// The caller has the gate alone.
    async fn realign(&self) -> Result<(), LocalError> {
        if self.machine.has_unlogged() {
            for command in self.machine.realignment()? {
                self.write_entry(Proposal::new(command)).await?;
            }
            self.machine.finish_realignment();
        }
        Ok(())
    }

    /// Applies a command without a log entry. Fails with `refusal` if this member is not alone.
    pub(crate) async fn apply_unlogged(
        &self,
        command: &Command,
        refusal: StorageError,
    ) -> Result<Reply, LocalError> {
        let _members = self.changes.without_newcomers().await;
        if !self.is_sole_leader() {
            return Err(refusal.into());
        }
        let _alone = self.gate.lock.write().await;
        if self.gate.has_abandoned.swap(false, Ordering::SeqCst) {
            // Entries are applied in order, so an abandoned one is done when this one is.
            self.write_entry(Proposal::new(Command::Reserve { upto: 0 })).await?;
        }
        if let Some(reservation) = self.next_reservation() {
            self.write_entry(Proposal::new(reservation)).await?;
        }
        self.gate.was_used.store(true, Ordering::SeqCst);
        Ok(match self.machine.apply_unlogged(command)? {
            Applied::Nothing => Reply::Done,
            Applied::Txn(answer) => Reply::Txn(answer),
            Applied::Revision(revision) => Reply::Revision(revision),
        })
    }

    /// Prepares the log for a second member, which may replay it. The caller keeps other newcomers out.
    pub(crate) async fn prepare_for_newcomer(&self) -> Result<(), LocalError> {
        if !self.gate.was_used.load(Ordering::SeqCst) {
            return Ok(());
        }
        {
            let _alone = self.gate.lock.write().await;
            self.realign().await?;
        }
        // The log has no trace of the unlogged volatile keys, so the newcomer would not know that it lacks them.
        self.write(Command::Lost).await?;
        self.gate.was_used.store(false, Ordering::SeqCst);
        Ok(())
    }
}
