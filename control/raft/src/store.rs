//! The store: one member of the group, as the API server sees it.
//!
//! A transaction is prepared where it is proposed, on the leader. What changes nothing is answered
//! without the log; what changes volatile keys is evaluated by the leader, one at a time, and its
//! effects go through the log; everything else goes through the log as it is.

mod keeper;
mod leadership;
mod open;
mod room;
mod unlogged;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use parking_lot::Mutex;
use sampan_store::wal::LogId;
use sampan_store::{
    Background, ClusterId, Command, EncodedTxnResponse, Machine, RangeRequest, RangeResponse, Revision,
    Stats, Storage, StorageError, Txn, TxnResponse, Urgency, WatchRequest, WatchStream,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::config::Timing;
use crate::contacts::Contacts;
use crate::directory::Directory;
use crate::election::Elections;
use crate::forward::{self, Forwarder};
use crate::log::Log;
use crate::machine::{Progress, StateMachine};
use crate::membership::{self, Changes};
use crate::quorum::LeaderAbsence;
use crate::reads::{self, Reads};
use crate::snapshot_stream::Inbox;
use crate::types::{MemberId, Proposal, Reply, TypeConfig};
use crate::volatile_batch::{self, VolatileTurns};
use crate::volatile_sync;
pub use leadership::Leadership;

/// What is kept of the log for members that lag, in bytes.
pub(crate) const TAIL_BYTES: usize = 4 << 20;
/// How many revisions volatile keys may use up before they cost the log an entry,
const RESERVE: u64 = 10_000;
/// and how many of them are left when the next block is reserved: others use revisions, too.
const MARGIN: u64 = 1_000;

/// openraft over our types.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

type WriteResult = Result<
    openraft::raft::ClientWriteResponse<TypeConfig>,
    RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
>;

/// One member of a replicated store; see [`sampan_store::Storage`] for what it promises.
///
/// Close it with [`RaftStore::close`]; one that is merely dropped ends as in a crash, which loses
/// nothing but makes the next start replay the log.
pub struct RaftStore {
    pub(crate) core: Arc<Core>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for RaftStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftStore").field("id", &self.core.id).finish_non_exhaustive()
    }
}

/// What the store's handle and its tasks share.
pub(crate) struct Core {
    pub(crate) id: MemberId,
    pub(crate) raft: Raft,
    pub(crate) machine: Arc<Machine>,
    pub(crate) log: Log,
    pub(crate) timing: Timing,
    pub(crate) background: Background,
    pub(crate) directory: Arc<Directory>,
    pub(crate) forward: Forwarder,
    /// When each member last responded to this one's heartbeats or pre-votes.
    pub(crate) contacts: Arc<Contacts>,
    pub(crate) elections: Elections,
    pub(crate) inbox: Inbox,
    pub(crate) reads: Reads,
    pub(crate) changes: Changes,
    pub(crate) absence: LeaderAbsence,
    /// See [`crate::RaftConfig::sole_marker`].
    pub(crate) sole_marker: Option<std::path::PathBuf>,
    /// This member's own addresses, which are newer than what others know.
    pub(crate) addresses: watch::Sender<Vec<String>>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) volatile_turns: VolatileTurns,
    /// Itself, for tasks that go on without their callers.
    pub(crate) me: Weak<Core>,
    unsaved: room::Unsaved,
    gate: unlogged::Gate,
    /// What this member had lost, if it was being rebuilt when it was opened.
    pub(crate) floor: Option<crate::rebuild::Floor>,
    closing: AtomicBool,
    /// Cancelled when this member stops serving, other members included.
    pub(crate) ended: CancellationToken,
}

/// Why a proposal of this member did not come to an answer.
#[derive(Debug)]
pub(crate) enum LocalError {
    /// This member does not lead: nothing was proposed.
    NotLeader {
        /// The leader, where it is known.
        leader: Option<MemberId>,
    },
    /// It was proposed, and may take place or not.
    Unknown {
        /// What happened.
        why: String,
    },
    /// It was refused and does not take place; or, where the store is unavailable, may have.
    Storage(StorageError),
}

impl From<StorageError> for LocalError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl Core {
    /// The cluster's id; none until a member has led.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.machine.status().cluster
    }

    /// Whether the store is closing.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    fn check_open(&self) -> Result<(), StorageError> {
        if self.is_closing() {
            return Err(StorageError::Unavailable { why: "it was closed".into() });
        }
        Ok(())
    }

    /// Whether this member leads, is alone, and has applied everything: its state is the newest.
    pub(crate) fn is_sole_leader(&self) -> bool {
        self.log.is_alone() && self.leadership.borrow().mine
    }

    /// Runs a transaction on this member, the leader. `sent` is set to true as soon as the transaction may take
    /// effect.
    pub(crate) async fn propose(&self, txn: Txn, sent: &AtomicBool) -> Result<TxnResponse, LocalError> {
        self.check_open()?;
        let urgency = self.machine.config().urgency.map_or(Urgency::Ordinary, |classify| classify(&txn));
        let prepared = self.machine.prepare(txn)?;
        self.until_leading().await?;
        if prepared.volatile {
            if self.machine.is_read_only() {
                self.room_in_memory(0)?;
            }
            volatile_sync::wait_for_keys(self).await;
            sent.store(true, Ordering::Relaxed);
            return volatile_batch::run(self, prepared.txn).await;
        }
        if let Some(answer) = self.unchanged(&prepared.txn).await? {
            return Ok(self.machine.response(answer)?);
        }
        let proposal = Proposal::new(Command::Txn { floor: 0, txn: prepared.txn });
        let is_reproducible = sampan_store::is_reproducible();
        let room = if is_reproducible && self.machine.is_read_only() {
            self.room_in_memory(proposal.0.weight()).map_err(LocalError::from)
        } else {
            self.room(urgency, proposal.0.weight()).await
        };
        let reply = match room {
            Ok(()) => {
                if is_reproducible {
                    self.log.allow_in_memory(&proposal);
                }
                sent.store(true, Ordering::Relaxed);
                self.submit(proposal).await?
            }
            Err(LocalError::Storage(refusal @ (StorageError::NoSpace | StorageError::ReadOnly)))
                if urgency == Urgency::Renewal =>
            {
                if self.machine.is_read_only() {
                    self.room_for_renewal()?;
                }
                Box::pin(self.apply_unlogged(&proposal.0, refusal)).await?
            }
            Err(error) => return Err(error),
        };
        match reply {
            Reply::Txn(answer) => Ok(self.machine.response(answer)?),
            other => Err(unexpected(&other)),
        }
    }

    /// Answers a transaction that changes nothing, after making sure that no newer leader has written
    /// since.
    async fn unchanged(&self, txn: &Txn) -> Result<Option<EncodedTxnResponse>, LocalError> {
        let answer = self.machine.answer_unchanged(txn)?;
        if answer.is_none() || self.is_sole_leader() {
            return Ok(answer);
        }
        self.confirm().await?;
        Ok(self.machine.answer_unchanged(txn)?)
    }

    /// Makes sure that no newer leader has written since this member's state.
    pub(crate) async fn confirm(&self) -> Result<(), LocalError> {
        let index = reads::local_index(self).await?;
        Ok(self.applied_index(index, Instant::now() + forward::REQUEST_TIMEOUT).await?)
    }

    /// Reserves revisions, so that those of unsynced entries are not used again after a crash.
    pub(crate) async fn reserve(&self) -> Result<(), LocalError> {
        match self.next_reservation() {
            Some(reservation) => self.write(reservation).await.map(drop),
            None => Ok(()),
        }
    }

    /// The command that reserves further revisions, if it is due.
    fn next_reservation(&self) -> Option<Command> {
        let status = self.machine.status();
        let is_due = self.log.is_alone() && status.reserved <= status.revision + MARGIN;
        is_due.then_some(Command::Reserve { upto: status.revision + RESERVE })
    }

    /// Compacts history before a revision, here, on the leader.
    pub(crate) async fn propose_compact(&self, revision: Revision) -> Result<(), LocalError> {
        self.check_open()?;
        self.machine.check_compaction(revision.0)?;
        self.until_leading().await?;
        // Deleted objects free their space only when their history is compacted.
        self.room(Urgency::Cleanup, 0).await?;
        self.write(Command::Compact { revision: revision.0 }).await.map(drop)
    }

    /// Puts a command through the log, and waits until it is applied here. A command that the group's
    /// level does not allow yet is refused, except the one that raises the level.
    pub(crate) async fn write(&self, command: Command) -> Result<Reply, LocalError> {
        self.submit(Proposal::new(command)).await
    }

    async fn submit(&self, proposal: Proposal) -> Result<Reply, LocalError> {
        let command = &*proposal.0;
        if command.level() > self.level() && !matches!(command, Command::Level { .. }) {
            let why = format!("the cluster's level does not support the command \"{}\" yet", command.name());
            return Err(StorageError::Unavailable { why }.into());
        }
        // openraft accepts entries for longer. Their callers would not learn whether they take effect.
        if !membership::has_quorum(self) {
            return Err(LocalError::NotLeader {
                leader: forward::leader(self).filter(|leader| *leader != self.id),
            });
        }
        self.write_aligned(proposal).await
    }

    fn outcome(&self, written: WriteResult) -> Result<Reply, LocalError> {
        match written {
            Ok(response) => match response.data {
                Reply::Refused(error) => Err(LocalError::Storage(error)),
                Reply::Failed(why) => Err(LocalError::Unknown { why }),
                reply => Ok(reply),
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(LocalError::NotLeader { leader: to.leader_id })
            }
            Err(RaftError::APIError(error)) => Err(LocalError::Unknown { why: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(LocalError::Storage(self.ended(&fatal.to_string()))),
        }
    }

    /// The error for requests after consensus has stopped.
    fn ended(&self, fatal: &str) -> StorageError {
        if self.is_closing() {
            return StorageError::Unavailable { why: "it was closed".into() };
        }
        self.machine.check().err().unwrap_or_else(|| StorageError::Unavailable { why: fatal.to_owned() })
    }

    /// Waits until the entry of an index, as openraft counts, is applied here.
    pub(crate) async fn applied_index(&self, index: u64, deadline: Instant) -> Result<(), StorageError> {
        self.applied(deadline, |machine| machine.applied() > LogId { term: machine.applied().term, index })
            .await
    }

    /// Waits until a revision is there.
    pub(crate) async fn applied_revision(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        self.applied(deadline, |machine| machine.revision() >= revision).await
    }

    async fn applied(&self, deadline: Instant, done: impl Fn(&Machine) -> bool) -> Result<(), StorageError> {
        if done(&self.machine) {
            return Ok(());
        }
        let mut applied = self.progress.applied.subscribe();
        let waiting = async {
            while !done(&self.machine) {
                self.check_open()?;
                self.machine.check()?;
                if applied.changed().await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let late = |_| StorageError::Unavailable { why: "this member lags behind".into() };
        timeout_at(deadline, waiting).await.map_err(late)?
    }
}

fn unexpected(reply: &Reply) -> LocalError {
    LocalError::Unknown { why: format!("unexpected response: {reply:?}") }
}

impl RaftStore {
    /// Where a request concerns volatile keys, waits a while until this member has them.
    async fn wait_for_volatile(&self, start: &Bytes, end: Option<&Bytes>) {
        if self.core.machine.touches_volatile(start, end) {
            volatile_sync::wait_for_keys(&self.core).await;
        }
    }

    /// The cluster's id; none until a leader was seen for the first time.
    pub fn cluster_id(&self) -> ClusterId {
        self.core.cluster()
    }

    /// Writes this member's last good snapshot now. Blocks.
    pub fn renew_last_good(&self) -> Result<(), StorageError> {
        self.core.machine.renew_last_good()
    }

    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.core.id
    }

    /// The leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.subscribe()
    }

    /// Whether this member has found its device read-only. That lasts until it is opened again.
    pub fn is_read_only(&self) -> bool {
        self.core.machine.is_read_only()
    }

    /// How long a sync of this member's log usually takes at present; `None` if it has hardly written lately.
    pub fn sync_time(&self) -> Option<Duration> {
        self.core.log.sync_time()
    }

    /// Why this member's last write to its device has failed, unless that is only full or read-only.
    pub fn write_error(&self) -> Option<String> {
        self.core.machine.write_error()
    }

    /// Waits until this member has failed for good, and returns why. Only opening it again helps then.
    pub async fn failed(&self) -> String {
        let mut progress = self.core.machine.progress();
        loop {
            if let Some(why) = self.core.machine.failure() {
                return why;
            }
            if progress.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Figures for metrics.
    pub fn stats(&self) -> Stats {
        self.core.machine.stats()
    }

    /// How far this member's log has come: the indexes of the last entry that is known to be
    /// committed, and of the last one applied; 0 without any.
    pub fn log_position(&self) -> (u64, u64) {
        let metrics = self.core.raft.data_metrics();
        let now = metrics.borrow_watched();
        let applied = self.core.machine.applied().index;
        (now.local_committed.map_or(applied, |id| (id.index + 1).max(applied)), applied)
    }

    /// Brings everything acknowledged so far into the tables. It happens by itself as well.
    pub async fn checkpoint(&self) -> Result<(), StorageError> {
        self.core.check_open()?;
        self.core.machine.checkpoint().await
    }

    /// Begins a checkpoint if the tables are empty. Until they have an entry, a log that is lost whole passes for a new one.
    pub fn begin_first_checkpoint(&self) {
        if self.core.machine.checkpointed().applied.index == 0 {
            self.core.machine.begin_checkpoint();
        }
    }

    /// Adds a key to this member's key file, which it seals new values with from now on; returns
    /// its number.
    pub async fn rotate_key(&self) -> Result<u32, StorageError> {
        self.core.machine.rotate_key().await
    }

    /// Writes every value that is not sealed with the newest key again, so that it is; returns how
    /// many.
    pub async fn reseal(&self) -> Result<u64, StorageError> {
        self.core.machine.reseal(self).await
    }

    /// Closes the store: hands over leadership, writes everything into the tables, closes the files and
    /// releases the directory. Later requests are refused.
    pub async fn close(&self) -> Result<(), StorageError> {
        if self.core.closing.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        membership::hand_over(&self.core).await;
        self.end_tasks();
        let checked = self.core.machine.check();
        self.core.machine.finish().await;
        // Consensus may have stopped by itself before.
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::debug!(%error, "Raft had already stopped");
        }
        let core = Arc::clone(&self.core);
        self.core
            .background
            .run(move || {
                core.log.close(true);
                core.machine.halt();
                Ok(())
            })
            .await?;
        self.core.progress.applied.send_modify(|_| {});
        checked
    }

    fn end_tasks(&self) {
        self.core.ended.cancel();
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
    }
}

impl Drop for RaftStore {
    fn drop(&mut self) {
        self.core.closing.store(true, Ordering::SeqCst);
        self.end_tasks();
        // No checkpoint and no snapshot: this may be a panic, and callers in a hurry drop.
        self.core.log.close(false);
        self.core.machine.halt();
    }
}

#[async_trait]
impl Storage for RaftStore {
    fn revision(&self) -> Revision {
        self.core.machine.revision()
    }

    async fn current_revision(&self) -> Result<Revision, StorageError> {
        self.core.check_open()?;
        if self.core.is_sole_leader() {
            return Ok(self.core.machine.revision());
        }
        reads::current_revision(&self.core).await
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, StorageError> {
        self.range_within(request, usize::MAX).await
    }

    async fn range_within(&self, request: RangeRequest, bytes: usize) -> Result<RangeResponse, StorageError> {
        self.wait_for_volatile(&request.start, request.end.as_ref()).await;
        if request.revision.is_none_or(|revision| revision > self.core.machine.revision()) {
            self.current_revision().await?;
        }
        self.core.check_open()?;
        self.core.machine.range_within(request, bytes).await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnResponse, StorageError> {
        forward::txn(&self.core, txn).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StorageError> {
        self.wait_for_volatile(&request.start, request.end.as_ref()).await;
        self.core.check_open()?;
        self.core.machine.watch(&request)
    }

    async fn compact(&self, revision: Revision) -> Result<(), StorageError> {
        forward::compact(&self.core, revision).await
    }

    async fn snapshot(&self, to: &mut (dyn AsyncWrite + Send + Unpin)) -> Result<Revision, StorageError> {
        self.current_revision().await?;
        self.core.machine.snapshot(to).await
    }

    async fn restore(&self, from: &mut (dyn AsyncRead + Send + Unpin)) -> Result<Revision, StorageError> {
        self.core.check_open()?;
        if !self.core.is_sole_leader() {
            return Err(StorageError::Invalid { why: "restore needs a stopped cluster".into() });
        }
        self.core.machine.restore(from).await
    }
}
