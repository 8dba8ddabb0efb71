//! Requests that only the leader can answer, from members that do not lead.
//!
//! One stream to the leader carries any number of requests at once. A request that the leader
//! certainly did not accept is sent again, to the next leader; a write whose answer was lost is
//! not: the caller learns that its outcome is unknown. So a write is not sent to a leader that has
//! fallen silent: it waits for the next one, as long as an election may take. After a write, the
//! member answers once it has applied that revision itself, so that its client reads what it wrote.

mod lane;
mod leader_search;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use sampan_store::{Revision, StorageError, Txn, TxnResponse};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::Timing;
use crate::contacts::Contacts;
use crate::directory::Directory;
use crate::pacemaker;
use crate::peers::{Link, PeerError, Peers, SuspectOnDrop};
use crate::quorum;
use crate::reads;
use crate::store::{Core, LocalError};
use crate::types::{Member, MemberId};
use crate::wire::{Admin, ForwardRequest, ForwardResponse, Kind, MemberStatus, MembershipError, WireError};
use lane::Lane;
use leader_search::{Outcome, forward_to_leader};

/// How long a request may take in all, a change of the leader included.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a change of the group may take: a new member has to catch up.
pub(crate) const ADMIN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a former leader that is still reachable has to answer the requests that it got before.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait before the leader is tried again.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a stream to the leader may take to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits for its answer before the leader is probed, and how long a probe may take. A
/// leader with a slow disk answers requests late, but probes at once.
const PROBE: Duration = Duration::from_millis(500);
/// A member that is silent for less than this is not suspected.
const MEANINGFUL: Duration = Duration::from_millis(250);

/// The route to the leader.
pub(crate) struct Forwarder {
    directory: Arc<Directory>,
    peers: Arc<dyn Peers>,
    lane: AsyncMutex<Option<Arc<Lane>>>,
    /// When each member last acted as leader: sent entries, or a heartbeat.
    pub(crate) heard: Contacts,
}

/// Why there is no answer.
#[derive(Debug)]
enum ForwardFailure {
    /// The request was certainly not accepted.
    Unsent(String),
    /// It is not known whether it was done.
    Unknown(String),
}

impl Forwarder {
    /// Without any stream yet.
    pub(crate) fn new(directory: Arc<Directory>, peers: Arc<dyn Peers>) -> Self {
        Self { directory, peers, lane: AsyncMutex::new(None), heard: Contacts::default() }
    }

    /// The route to every member.
    pub(crate) fn peers(&self) -> &Arc<dyn Peers> {
        &self.peers
    }

    /// Sends one request to `leader` and waits for its answer.
    async fn ask(
        &self,
        core: &Core,
        leader: MemberId,
        ask: ForwardRequest,
        deadline: Instant,
    ) -> Result<ForwardResponse, ForwardFailure> {
        let lane = self.lane(core, leader, deadline).await?;
        let mut asking = std::pin::pin!(lane.ask(core, ask, deadline));
        let answer = loop {
            tokio::select! {
                biased;
                answer = &mut asking => break answer,
                () = self.probe(&lane) => {}
            }
        };
        if matches!(answer, Err(ForwardFailure::Unknown(_))) {
            self.peers.suspect(leader);
            self.forget(&lane).await;
        }
        answer
    }

    /// Once a request has waited for a while, checks that the leader is still at the other end of the
    /// lane: if not, the connection is dropped, and all calls that wait on the lane fail.
    async fn probe(&self, lane: &Lane) {
        tokio::time::sleep(PROBE).await;
        if let Some(member) = self.directory.member(lane.leader).filter(|_| lane.is_probe_due(PROBE)) {
            // Any answer shows that the leader is reachable.
            drop(self.open(&member, PROBE).await);
        }
    }

    /// Opens a stream and waits until the member accepts it. A member that does not answer is suspected,
    /// also when the caller stops waiting.
    async fn open(&self, member: &Member, within: Duration) -> Result<Link, PeerError> {
        let unanswered = SuspectOnDrop::new(&*self.peers, member.id, MEANINGFUL);
        let opened = timeout(within, async {
            let mut link =
                self.peers.stream(member, self.directory.open(member.id, Kind::Forward), within).await?;
            link.admitted().await?;
            Ok(link)
        });
        let late = PeerError::Timeout { member: member.id, within };
        let opened = opened.await.unwrap_or(Err(late));
        if !matches!(opened, Err(PeerError::Timeout { .. })) {
            unanswered.answered();
        }
        opened
    }

    /// The stream to `leader`: the present one, or a new one. Opening it ends when another member leads,
    /// so that no request waits for a leader that is down.
    async fn lane(
        &self,
        core: &Core,
        leader: MemberId,
        deadline: Instant,
    ) -> Result<Arc<Lane>, ForwardFailure> {
        let mut slot = self.lane.lock().await;
        if let Some(lane) = slot.as_ref().filter(|lane| lane.leader == leader && lane.is_alive()) {
            return Ok(Arc::clone(lane));
        }
        *slot = None;
        let unsent = |error: &PeerError| {
            self.directory.observe_peer_error(error);
            ForwardFailure::Unsent(error.to_string())
        };
        let member = self.directory.member(leader);
        let member =
            member.ok_or_else(|| ForwardFailure::Unsent("the leader's member record is not known".into()))?;
        let within = OPEN_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let link = tokio::select! {
            biased;
            opened = self.open(&member, within) => opened.map_err(|error| unsent(&error))?,
            () = leader_changed(core, leader) => return Err(ForwardFailure::Unsent("the leader changed".into())),
        };
        let lane = Arc::new(Lane::start(link));
        *slot = Some(Arc::clone(&lane));
        Ok(lane)
    }

    async fn forget(&self, lane: &Arc<Lane>) {
        let mut slot = self.lane.lock().await;
        if slot.as_ref().is_some_and(|current| Arc::ptr_eq(current, lane)) {
            *slot = None;
        }
    }
}

/// Ends when another member than `leader` leads.
async fn leader_changed(core: &Core, leader: MemberId) {
    let mut metrics = core.raft.server_metrics();
    while metrics.borrow_watched().current_leader.is_none_or(|now| now == leader) {
        if metrics.changed().await.is_err() {
            break;
        }
    }
}

/// Ends when `leader` no longer leads and, if it is still reachable, has had the time to answer earlier
/// requests.
async fn deposed(core: &Core, leader: MemberId) {
    leader_changed(core, leader).await;
    if !is_silent(core.timing, core.forward.heard.silence(leader)) {
        tokio::time::sleep(FORMER_LEADER_TIMEOUT).await;
    }
}

/// Whether a leader that has been silent for this long is probably down. The limit is longer than the interval between
/// an idle leader's heartbeats, and shorter than an election timeout.
fn is_silent(timing: Timing, silence: Option<Duration>) -> bool {
    silence.is_some_and(|silence| silence >= pacemaker::pace(timing, true) * 5 / 4)
}

/// The leader, as far as this member knows.
pub(crate) fn leader(core: &Core) -> Option<MemberId> {
    core.raft.server_metrics().borrow_watched().current_leader
}

/// Waits until a member other than `not` leads, or for a short while.
pub(crate) async fn wait_for_other_leader(core: &Core, not: Option<MemberId>, deadline: Instant) {
    let mut metrics = core.raft.server_metrics();
    let until = deadline.min(Instant::now() + PAUSE);
    while metrics.borrow_watched().current_leader == not {
        if !matches!(timeout_at(until, metrics.changed()).await, Ok(Ok(()))) {
            tokio::time::sleep_until(until).await;
            return;
        }
    }
    // A leader that answers "not leader" at once must not be asked in a busy loop.
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// A transaction, here or at the leader; returns once this member has applied it.
///
/// # Errors
/// As [`sampan_store::Storage::txn`]; [`StorageError::Unavailable`] where there is no leader, and
/// [`StorageError::NoQuorum`] also where the outcome is unknown.
pub(crate) async fn txn(core: &Core, txn: Txn) -> Result<TxnResponse, StorageError> {
    let sent = AtomicBool::new(false);
    let led = led_txn(core, txn, &sent);
    if core.log.is_alone() {
        return led.await;
    }
    match quorum::needed(core, led).await {
        // Clients repeat a request after this error, and would apply the write twice.
        Ok(Err(StorageError::Unavailable { why })) if sent.load(Ordering::Relaxed) => {
            Err(StorageError::NoQuorum {
                why: format!("{why}; this write may still take effect"),
                in_doubt: true,
            })
        }
        Ok(done) => done,
        Err(lost) => {
            let in_doubt = sent.load(Ordering::Relaxed);
            let doubt = if in_doubt { "; this write may still take effect" } else { "" };
            Err(StorageError::NoQuorum { why: format!("{lost}{doubt}"), in_doubt })
        }
    }
}

async fn led_txn(core: &Core, txn: Txn, sent: &AtomicBool) -> Result<TxnResponse, StorageError> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut ask = ForwardRequest::Txn(txn);
    loop {
        match forward_to_leader(core, &ask, deadline, sent).await? {
            Outcome::Here => {
                let ForwardRequest::Txn(txn) = ask else { return Err(unexpected()) };
                match core.propose(txn.clone(), sent).await {
                    Ok(response) => return Ok(response),
                    Err(LocalError::NotLeader { leader }) => {
                        sent.store(false, Ordering::Relaxed);
                        wait_for_other_leader(core, leader, deadline).await;
                    }
                    Err(LocalError::Unknown { why }) => return Err(unknown(&why)),
                    Err(LocalError::Storage(error)) => return Err(error),
                }
                if Instant::now() >= deadline {
                    return Err(StorageError::Unavailable { why: "there is no leader".into() });
                }
                ask = ForwardRequest::Txn(txn);
            }
            Outcome::ForwardResponse(ForwardResponse::Txn(response)) => {
                // The leader has executed the transaction: if the wait below is cut short, the write counts as in
                // doubt.
                sent.store(true, Ordering::Relaxed);
                core.applied_revision(response.revision, deadline).await?;
                return Ok(response);
            }
            Outcome::ForwardResponse(answer) => return Err(failure(answer)),
        }
    }
}

/// A compaction, here or at the leader; returns once this member has applied it.
///
/// # Errors
/// As [`sampan_store::Storage::compact`].
pub(crate) async fn compact(core: &Arc<Core>, revision: Revision) -> Result<(), StorageError> {
    let led = quorum::needed(core, led_compact(core, revision)).await;
    led.unwrap_or_else(|lost| Err(StorageError::NoQuorum { why: lost.to_string(), in_doubt: true }))
}

async fn led_compact(core: &Arc<Core>, revision: Revision) -> Result<(), StorageError> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    loop {
        match forward_to_leader(core, &ForwardRequest::Compact(revision), deadline, &AtomicBool::default())
            .await?
        {
            Outcome::Here => match core.propose_compact(revision).await {
                Ok(()) => return Ok(()),
                Err(LocalError::NotLeader { leader }) if Instant::now() < deadline => {
                    wait_for_other_leader(core, leader, deadline).await;
                }
                Err(error) => return Err(refused(error)),
            },
            // A compaction is no revision of its own: a read of the newest state waits for it.
            Outcome::ForwardResponse(ForwardResponse::Done { .. }) => {
                return reads::current_revision(core).await.map(drop);
            }
            Outcome::ForwardResponse(answer) => return Err(failure(answer)),
        }
    }
}

/// The index that a linearizable read must have applied, from the leader; `None` where this
/// member leads by now.
///
/// # Errors
/// [`WireError::Unavailable`] where there is no leader.
pub(crate) async fn read_index(core: &Core, deadline: Instant) -> Result<Option<u64>, WireError> {
    match forward_to_leader(core, &ForwardRequest::ReadIndex, deadline, &AtomicBool::default()).await? {
        Outcome::Here => Ok(None),
        Outcome::ForwardResponse(ForwardResponse::ReadIndex { index }) => Ok(Some(index)),
        Outcome::ForwardResponse(answer) => Err(failure(answer).into()),
    }
}

/// The leader's answer to a change of the group.
pub(crate) enum Changed {
    /// It was done.
    Done,
    /// The status of every member.
    MemberStatuses(Vec<MemberStatus>),
    /// This member leads by now.
    Here,
}

/// A change of the group, at the leader.
///
/// # Errors
/// The leader's, and [`MembershipError::Unavailable`] where there is none.
pub(crate) async fn admin(core: &Core, admin: Admin, deadline: Instant) -> Result<Changed, MembershipError> {
    let unavailable = |why: String| MembershipError::Unavailable { why };
    let (ask, sent) = (ForwardRequest::Admin(admin), AtomicBool::new(false));
    let answer = quorum::needed(core, forward_to_leader(core, &ask, deadline, &sent)).await;
    let answer = answer.map_err(|lost| {
        let doubt = if sent.load(Ordering::Relaxed) { "; the change may still take effect" } else { "" };
        unavailable(format!("{lost}{doubt}"))
    })?;
    match answer.map_err(|error| unavailable(error.to_string()))? {
        Outcome::Here => Ok(Changed::Here),
        Outcome::ForwardResponse(ForwardResponse::Done { .. }) => Ok(Changed::Done),
        Outcome::ForwardResponse(ForwardResponse::MemberStatuses(member_statuses)) => {
            Ok(Changed::MemberStatuses(member_statuses))
        }
        Outcome::ForwardResponse(ForwardResponse::Membership(error)) => Err(error),
        Outcome::ForwardResponse(answer) => Err(unavailable(failure(answer).to_string())),
    }
}

/// Answers a request that came from another member.
pub(crate) async fn answer(core: &Arc<Core>, ask: ForwardRequest) -> ForwardResponse {
    if core.is_closing() {
        // This member hands over leadership: the caller asks the next leader.
        return ForwardResponse::NotLeader { leader: None };
    }
    match ask {
        ForwardRequest::Txn(txn) => match core.propose(txn, &AtomicBool::default()).await {
            Ok(response) => ForwardResponse::Txn(response),
            Err(error) => local_failure(error),
        },
        ForwardRequest::Compact(revision) => match core.propose_compact(revision).await {
            Ok(()) => ForwardResponse::Done { revision: core.machine.revision() },
            Err(error) => local_failure(error),
        },
        ForwardRequest::ReadIndex => match crate::reads::local_index(core).await {
            Ok(index) => ForwardResponse::ReadIndex { index },
            Err(error) => local_failure(error),
        },
        ForwardRequest::Admin(admin) => crate::membership::answer(core, admin).await,
    }
}

fn local_failure(error: LocalError) -> ForwardResponse {
    match error {
        LocalError::NotLeader { leader } => ForwardResponse::NotLeader { leader },
        LocalError::Unknown { why } => ForwardResponse::Unknown { why },
        // The member that forwarded the request determines by itself whether there is a quorum.
        LocalError::Storage(StorageError::NoQuorum { .. }) => ForwardResponse::NotLeader { leader: None },
        LocalError::Storage(error) => ForwardResponse::Failed(error.into()),
    }
}

fn refused(error: LocalError) -> StorageError {
    match error {
        LocalError::NotLeader { .. } => StorageError::Unavailable { why: "there is no leader".into() },
        LocalError::Unknown { why } => unknown(&why),
        LocalError::Storage(error) => error,
    }
}

fn failure(answer: ForwardResponse) -> StorageError {
    match answer {
        ForwardResponse::Failed(error) => error.into(),
        ForwardResponse::Unknown { why } => unknown(&why),
        ForwardResponse::NotLeader { .. } => StorageError::Unavailable { why: "there is no leader".into() },
        ForwardResponse::Membership(error) => StorageError::Unavailable { why: error.to_string() },
        ForwardResponse::Txn(_)
        | ForwardResponse::Done { .. }
        | ForwardResponse::ReadIndex { .. }
        | ForwardResponse::MemberStatuses(_) => unexpected(),
    }
}

fn unknown(why: &str) -> StorageError {
    StorageError::Unavailable { why: format!("the outcome is unknown: {why}") }
}

fn unexpected() -> StorageError {
    StorageError::Unavailable { why: "the leader's response does not match the request".into() }
}
