//! Decides when this member stands for election, and when it supports another.
//!
//! openraft has one fixed timeout for two things: how long a leader may go on without a quorum's response, which must be long
//! enough for slow disks and links, and how long followers wait for a dead leader, which should be short. So openraft gets the
//! long one ([`LONG_TIMEOUT`]), and this module applies the short one, the *lease*.
//!
//! An election begins with pre-votes, which change nothing on any disk and are answered at once. A member refuses them while
//! it writes a vote, and afterwards for as long as the others may need for theirs ([`timer`]). So an election takes as long as
//! the disks need, and no second one interrupts it.
//!
//! A leader serves reads for a lease after it has sent what a quorum acknowledged. That is safe because no member votes, not even
//! for itself, within a lease after it has received an append. [`Elections::gate`] puts the two in order.

mod campaign;
mod timer;

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::Instant;

pub(crate) use campaign::run;
use timer::Timer;
pub(crate) use timer::VoteWrites;

use crate::config::Timing;
use crate::store::Core;
use crate::types::{MemberId, Vote};
use crate::wire::{VoteAnswer, VoteRequest, convert};

/// openraft's own timeout. Its elections remain as a last resort, and end a transfer of leadership that has failed.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module's description.
pub(crate) struct Elections {
    timer: Mutex<Timer>,
    /// An append passes it shared, and a vote holds it alone from its check until openraft has it.
    gate: RwLock<()>,
    search: Mutex<Option<Search>>,
}

/// What a member has learnt from its pre-votes since it last heard a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Search {
    pub(crate) since: Instant,
    /// A leader that another member has named, and when it did.
    pub(crate) leader: Option<(MemberId, Instant)>,
}

impl Elections {
    /// A member that starts may have acknowledged an append a moment before.
    pub(crate) fn new(timing: Timing) -> Self {
        let timer = Timer::new(timing.lease(), Instant::now());
        Self { timer: Mutex::new(timer), gate: RwLock::new(()), search: Mutex::new(None) }
    }

    /// `None` while this member leads, or hears a leader.
    pub(crate) fn search(&self) -> Option<Search> {
        *self.search.lock()
    }
}

fn own_vote(core: &Core) -> Vote {
    core.raft.server_metrics().borrow_watched().vote
}

fn is_leader(core: &Core) -> bool {
    crate::forward::leader(core) == Some(core.id)
}

/// Whether this member leads, and has not been without a quorum for long. A leader of openraft never steps down by itself.
fn is_followed(core: &Core) -> bool {
    let acknowledged_at = core.raft.metrics().borrow_watched().last_quorum_acked;
    is_leader(core) && acknowledged_at.is_none_or(|at| at.elapsed() < LONG_TIMEOUT)
}

/// Must be called before openraft gets an append or a snapshot that `leader` has sent in a term.
pub(crate) async fn record_append(core: &Core, leader: MemberId, term: u64) {
    core.forward.heard.record(leader);
    // A deposed leader must not keep the others from electing a new one.
    if term >= own_vote(core).leader_id.term {
        let _order = core.elections.gate.read().await;
        core.elections.timer.lock().record_append(Instant::now());
        *core.elections.search.lock() = None;
    }
}

/// Answers whether this member would vote for a candidate. The terms are not compared: a candidate learns a higher one from
/// the real vote.
pub(crate) fn pre_vote(core: &Core, request: &VoteRequest) -> VoteAnswer {
    core.contacts.record(request.vote.candidate);
    let now = Instant::now();
    let own_last = core.log.last();
    let last = request.last.map(convert::log_id);
    let is_followed = is_followed(core);
    let mut timer = core.elections.timer.lock();
    let granted = last >= own_last && !is_followed && timer.is_idle(now, core.log.vote_writes());
    // Of two members that ask each other at the same time, exactly one goes on.
    if granted && (!timer.is_asking() || (last, request.vote.candidate) > (own_last, core.id)) {
        timer.give_way(now);
    }
    let mut vote = convert::vote(&own_vote(core));
    // The candidate takes a committed vote for a leader that this member still follows.
    vote.committed &= is_followed || timer.has_leader(now);
    VoteAnswer::Decided { vote, granted, last: own_last.map(convert::position) }
}

/// Answers a candidate's request for this member's vote.
pub(crate) async fn vote(core: &Core, request: &VoteRequest) -> VoteAnswer {
    let _order = core.elections.gate.write().await;
    let own = own_vote(core);
    let mut request = convert::raft_vote_request(request, own);
    if !is_leader(core) && !core.elections.timer.lock().has_leader(Instant::now()) {
        // This makes openraft disregard its longer lease.
        request.leadership_transfer_from = Some(own);
    }
    match core.raft.vote(request).await {
        Ok(answer) => convert::vote_answer(&answer),
        Err(error) => VoteAnswer::Failed { why: error.to_string() },
    }
}
