//! Changes of the group: members join as learners, get votes, change their addresses, lead, leave.
//!
//! The leader makes them, one at a time; any other member passes a request on to it.
//! What a change may do is decided by pure functions over a [`View`]; the rest waits and acts.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout, timeout_at};

use crate::election::LONG_TIMEOUT;
use crate::forward::{self, ADMIN_TIMEOUT, Changed};
use crate::level;
use crate::quorum::{Cause, NoQuorum};
use crate::sole;
use crate::store::{Core, RaftStore};
use crate::types::{Member, MemberId, RaftLogId, TypeConfig};
use crate::wire::{Admin, ForwardResponse, MemberStatus, MembershipError};
use plan::{Removal, SILENT, Step, View, caught_up, plan_promote, plan_record, plan_remove, plan_transfer};

/// How long a new member may take to catch up (a snapshot, mostly).
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long one change may take to be decided.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the next leader may take to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a change waits for the one before it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps changes one at a time.
#[derive(Default)]
pub(crate) struct Changes {
    one: Mutex<()>,
    /// Held while a member is added, and while the members are asked which level they understand.
    newcomers: Mutex<()>,
}

impl Changes {
    /// Waits for the change that is under way, which may be a member's that says where it is now.
    async fn turn(&self) -> Result<MutexGuard<'_, ()>, MembershipError> {
        timeout(QUEUE_TIMEOUT, self.one.lock()).await.map_err(|_| MembershipError::Busy)
    }

    /// Keeps newcomers out.
    pub(crate) async fn without_newcomers(&self) -> MutexGuard<'_, ()> {
        self.newcomers.lock().await
    }
}

/// All members but this one.
pub(crate) fn others(core: &Core) -> Vec<Member> {
    View::of(core).members.into_values().filter(|member| member.id != core.id).collect()
}

/// Whether this member, which leads, has had answers from a quorum recently.
pub(crate) fn has_quorum(core: &Core) -> bool {
    // Each write asks, so the usual case comes first.
    let acknowledged_at = core.raft.metrics().borrow_watched().last_quorum_acked;
    let recently = SILENT.max(2 * crate::pacemaker::pace(core.timing, true));
    if core.log.is_alone() || acknowledged_at.is_some_and(|at| at.elapsed() < recently) {
        return true;
    }
    let view = View::of(core);
    view.quorum(&view.voters).is_ok()
}

/// The error for requests that fail because there is no quorum; it names the voters and the cause.
pub(crate) fn without_quorum(core: &Core) -> NoQuorum {
    let view = View::of(core);
    let names: Vec<String> = view.voters.iter().map(|id| view.name(*id)).collect();
    let is_leader = forward::leader(core) == Some(core.id);
    let silent_for = |limit: Duration| -> Vec<String> {
        let is_silent = |id: MemberId| match is_leader {
            true => {
                !view.reachable.contains(&id)
                    && core.contacts.silence(id).is_none_or(|silence| silence >= limit)
            }
            false => core.contacts.is_overdue(id, limit),
        };
        view.voters.iter().filter(|id| is_silent(**id)).map(|id| view.name(*id)).collect()
    };
    let breaks_majority = |silent: &[String]| 2 * silent.len() >= names.len();
    let (silent, gone) = (silent_for(SILENT), silent_for(LONG_TIMEOUT));
    let named_leader = core.elections.search().and_then(|search| search.leader);
    let cause = match named_leader {
        Some((leader, at)) if at.elapsed() < SILENT && core.contacts.is_overdue(leader, SILENT) => {
            Cause::LeaderUnreachable(view.name(leader))
        }
        _ if breaks_majority(&gone) => Cause::MajorityGone(gone.join(", ")),
        _ if breaks_majority(&silent) => Cause::Silent(silent.join(", ")),
        _ => Cause::Electing,
    };
    NoQuorum::of(&names, cause)
}

/// Why a change did not happen here.
#[derive(Debug)]
enum ChangeError {
    /// This member does not lead: nothing happened.
    NotLeader,
    Refused(MembershipError),
}

impl From<MembershipError> for ChangeError {
    fn from(error: MembershipError) -> Self {
        Self::Refused(error)
    }
}

/// Makes a change where this member leads.
async fn change_as_leader(core: &Core, admin: &Admin) -> Result<Option<Vec<MemberStatus>>, ChangeError> {
    if forward::leader(core) != Some(core.id) {
        return Err(ChangeError::NotLeader);
    }
    if !matches!(admin, Admin::MemberStatuses | Admin::TransferLeadership(_)) {
        if core.machine.is_read_only() {
            let why = sampan_store::StorageError::ReadOnly.to_string();
            return Err(MembershipError::Unavailable { why }.into());
        }
        settle(core).await?;
    }
    match admin {
        Admin::MemberStatuses => return Ok(Some(View::of(core).listed_statuses(Some(core.id)))),
        Admin::AddLearner(member) => {
            add(core, member).await?;
            wait_caught_up(core, member.id).await?;
        }
        Admin::Update(member) => {
            let step = |view: &View| {
                view.known(member.id)?;
                plan_record(view, member)
            };
            decide(core, step, Demotion::None).await?;
        }
        Admin::Promote(id) => {
            if !View::of(core).voters.contains(id) {
                wait_caught_up(core, *id).await?;
            }
            with_retries(core, |view| plan_promote(view, *id)).await?;
            decide(core, |view| plan_promote(view, *id), Demotion::None).await?;
        }
        Admin::Remove(id) => remove(core, *id).await?,
        Admin::TransferLeadership(to) => transfer(core, *to).await?,
    }
    Ok(None)
}

/// Adds a member without a vote, unless it is too old for the group.
async fn add(core: &Core, member: &Member) -> Result<(), ChangeError> {
    let _alone = core.changes.without_newcomers().await;
    level::check_newcomer(core, member).await?;
    if member.id != core.id {
        core.prepare_for_newcomer().await.map_err(|_| MembershipError::Unavailable {
            why: "this server's disk is full, so its log is not complete".into(),
        })?;
        sole::remove(core).map_err(|error| MembershipError::Unavailable {
            why: format!("failed to record that this server is not the only one: {error}"),
        })?;
    }
    decide(core, |view: &View| plan_record(view, member), Demotion::None).await
}

/// Ends a change of voters that a former leader left halfway.
async fn settle(core: &Core) -> Result<(), ChangeError> {
    if !View::of(core).joint {
        return Ok(());
    }
    let _one = core.changes.turn().await?;
    propose(core, ChangeMembers::AddVoterIds(BTreeSet::new()), Demotion::None).await
}

/// While this member leads: completes a change of voters that a former leader left halfway. Until then
/// every decision needs the majority of both sets of voters.
pub(crate) async fn finish(core: Arc<Core>) {
    let unfinished = async {
        while forward::leader(&core) == Some(core.id) && View::of(&core).joint {
            if let Err(error) = settle(&core).await {
                tracing::debug!(?error, "a membership change is not finished yet");
            }
            tokio::time::sleep(SILENT / 20).await;
        }
    };
    tokio::select! {
        biased;
        () = core.ended.cancelled() => {}
        () = unfinished => {}
    }
}

async fn remove(core: &Core, id: MemberId) -> Result<(), ChangeError> {
    match with_retries(core, |view| plan_remove(view, id)).await? {
        Removal::HandOver => {
            transfer(core, None).await?;
            // The next leader is asked to do it.
            Err(ChangeError::NotLeader)
        }
        Removal::Step(_) => {
            let step = |view: &View| match plan_remove(view, id)? {
                Removal::Step(step) => Ok(Some(step)),
                Removal::HandOver => Err(MembershipError::Busy),
            };
            decide(core, step, Demotion::Entirely).await
        }
    }
}

/// Runs a plan, and repeats it for a while where a member does not answer: a new leader has not heard
/// from all members yet.
async fn with_retries<T>(
    core: &Core,
    plan: impl Fn(&View) -> Result<T, MembershipError>,
) -> Result<T, MembershipError> {
    let deadline = Instant::now() + SILENT;
    loop {
        let view = View::of(core);
        match plan(&view) {
            Err(MembershipError::QuorumLost { .. } | MembershipError::NotCaughtUp { .. })
                if view.voters.len() > 1 && Instant::now() < deadline =>
            {
                tokio::time::sleep(SILENT / 20).await;
            }
            planned => return planned,
        }
    }
}

/// What becomes of a voter that a step takes the vote from.
#[derive(Clone, Copy)]
enum Demotion {
    /// There is none.
    None,
    /// It does not stay as a learner.
    Entirely,
}

/// Plans a step and has it decided, one at a time.
async fn decide(
    core: &Core,
    plan: impl FnOnce(&View) -> Result<Option<Step>, MembershipError>,
    leaving: Demotion,
) -> Result<(), ChangeError> {
    let _one = core.changes.turn().await?;
    let Some(step) = plan(&View::of(core))? else { return Ok(()) };
    propose(core, step, leaving).await
}

async fn propose(core: &Core, step: Step, leaving: Demotion) -> Result<(), ChangeError> {
    tracing::info!(%step, "changing the membership");
    let stay = matches!(leaving, Demotion::None);
    let raft = core.raft.clone();
    // openraft takes two steps, the second of which must not be left out because the caller has stopped waiting:
    // the group would need the majority of its former voters, too, for good.
    let deadline = Instant::now() + SILENT + syncs_of_election(core);
    let changing = sampan_util::spawn(async move {
        loop {
            match raft.change_membership(step.clone(), stay).await {
                // A new leader has to commit an entry first, as when the former one has handed over to be removed.
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::UncommittedLeaderLog(_),
                ))) if Instant::now() < deadline => tokio::time::sleep(SILENT / 20).await,
                result => return result,
            }
        }
    });
    let error = match timeout(COMMIT_TIMEOUT, changing).await {
        Ok(Ok(Ok(done))) => {
            wait_for_metrics(core, done.log_id).await;
            return Ok(());
        }
        Ok(Ok(Err(error))) => error,
        Ok(Err(_)) => {
            return Err(MembershipError::Unavailable { why: "this member is stopping".into() }.into());
        }
        Err(_) => {
            let why = format!(
                "the membership change was not committed in {} s; it may still be",
                COMMIT_TIMEOUT.as_secs()
            );
            return Err(MembershipError::Unavailable { why }.into());
        }
    };
    Err(change_error(error))
}

/// Waits until the metrics, which [`View`] is made of, show a change that was decided.
async fn wait_for_metrics(core: &Core, at: RaftLogId) {
    let mut metrics = core.raft.metrics();
    let shown = async {
        while *metrics.borrow_watched().committed_membership_config.log_id() < Some(at) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    // Where they do not, the next plan is made of what they show.
    let _ = timeout(SILENT, shown).await;
}

fn change_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ChangeError {
    let unavailable = |why: String| ChangeError::Refused(MembershipError::Unavailable { why });
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ChangeError::NotLeader,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            unavailable("the leader changed; check whether the change was made".into())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                MembershipError::Busy.into()
            }
            other => MembershipError::Invalid { why: other.to_string() }.into(),
        },
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => MembershipError::Busy.into(),
        RaftError::Fatal(fatal) => unavailable(fatal.to_string()),
    }
}

/// Waits until a member has everything that was there when this was called, and not much less
/// than everything by then.
async fn wait_caught_up(core: &Core, id: MemberId) -> Result<(), ChangeError> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let goal = View::of(core).last;
    let mut metrics = core.raft.metrics();
    loop {
        let view = View::of(core);
        let matched = view.matched.get(&id).copied().unwrap_or_default();
        let behind = match caught_up(&view, view.known(id)?) {
            Ok(()) if id == view.me || matched >= goal => return Ok(()),
            Ok(()) => MembershipError::NotCaughtUp {
                name: view.name(id),
                lag: format!("{} log entries", goal - matched),
            },
            Err(behind) => behind,
        };
        if forward::leader(core) != Some(core.id) {
            return Err(MembershipError::Unavailable { why: "the leader changed".into() }.into());
        }
        if Instant::now() >= deadline {
            return Err(behind.into());
        }
        // Metrics do not change while time passes without an answer: look again anyway.
        let until = deadline.min(Instant::now() + SILENT / 2);
        if let Ok(Err(_)) = timeout_at(until, metrics.changed()).await {
            return Err(MembershipError::Unavailable { why: "this member has stopped".into() }.into());
        }
    }
}

async fn transfer(core: &Core, to: Option<MemberId>) -> Result<(), ChangeError> {
    let Some(to) = with_retries(core, |view| plan_transfer(view, to)).await? else { return Ok(()) };
    let unavailable = |why: String| ChangeError::Refused(MembershipError::Unavailable { why });
    core.raft.trigger().transfer_leader(to).await.map_err(|fatal| unavailable(fatal.to_string()))?;
    let mut metrics = core.raft.server_metrics();
    let taken_over = async {
        loop {
            let leader = metrics.borrow_watched().current_leader;
            if leader.is_some_and(|leader| leader != core.id) || metrics.changed().await.is_err() {
                return;
            }
        }
    };
    let name = View::of(core).name(to);
    let limit = TRANSFER_TIMEOUT + syncs_of_election(core);
    let outcome = timeout(limit, taken_over).await;
    outcome.map_err(|_| unavailable(format!("{name} did not take over leadership in {} s", limit.as_secs())))
}

/// How long the disks delay a new leader, if the others' are like this member's.
fn syncs_of_election(core: &Core) -> Duration {
    6 * core.log.sync_time().unwrap_or_default()
}

/// Before this member stops: hands leadership to another member, if there is one.
pub(crate) async fn hand_over(core: &Core) {
    if forward::leader(core) != Some(core.id) || View::of(core).voters.len() < 2 {
        return;
    }
    match transfer(core, None).await {
        Ok(()) => tracing::info!("transferred leadership to another member"),
        Err(ChangeError::NotLeader) => {}
        Err(ChangeError::Refused(error)) => tracing::warn!(%error, "failed to transfer leadership"),
    }
}

/// Sends the other members this member's addresses, where the membership has different ones. The
/// addresses may change again meanwhile: it ends once the membership has the newest ones.
pub(crate) async fn announce(core: Arc<Core>) {
    let mut addresses = core.addresses.subscribe();
    loop {
        let now = addresses.borrow_and_update().clone();
        let known = core.directory.member(core.id);
        if known.as_ref().is_some_and(|known| known.addresses == now) {
            return;
        }
        if let Some(known) = known {
            match change(&core, Admin::Update(Member { addresses: now.clone(), ..known })).await {
                Ok(_) => {
                    tracing::info!(addresses = ?now, "published this member's addresses to the other members")
                }
                Err(MembershipError::Invalid { .. } | MembershipError::NotMember { .. }) => return,
                Err(error) => {
                    tracing::debug!(%error, "failed to publish this member's addresses to the other members")
                }
            }
        }
        tokio::select! {
            biased;
            _ = addresses.changed() => {}
            () = tokio::time::sleep(SILENT) => {}
        }
    }
}

/// Answers another member's request for a change.
pub(crate) async fn answer(core: &Arc<Core>, admin: Admin) -> ForwardResponse {
    match change_as_leader(core, &admin).await {
        Ok(Some(member_statuses)) => ForwardResponse::MemberStatuses(member_statuses),
        Ok(None) => ForwardResponse::Done { revision: core.machine.revision() },
        Err(ChangeError::NotLeader) => ForwardResponse::NotLeader { leader: forward::leader(core) },
        Err(ChangeError::Refused(error)) => ForwardResponse::Membership(error),
    }
}

/// Has the leader make a change.
async fn change(core: &Core, admin: Admin) -> Result<Vec<MemberStatus>, MembershipError> {
    let deadline = Instant::now() + ADMIN_TIMEOUT;
    loop {
        match forward::admin(core, admin.clone(), deadline).await? {
            Changed::Done => return Ok(Vec::new()),
            Changed::MemberStatuses(member_statuses) => return Ok(member_statuses),
            Changed::Here => match change_as_leader(core, &admin).await {
                Ok(member_statuses) => return Ok(member_statuses.unwrap_or_default()),
                Err(ChangeError::Refused(error)) => return Err(error),
                Err(ChangeError::NotLeader) if Instant::now() < deadline => {
                    forward::wait_for_other_leader(core, Some(core.id), deadline).await;
                }
                Err(ChangeError::NotLeader) => {
                    return Err(MembershipError::Unavailable { why: "there is no leader".into() });
                }
            },
        }
    }
}

impl RaftStore {
    /// Whether a change of voters is under way: until it is done the majority of those before and
    /// that of those after it decide together.
    pub fn is_changing(&self) -> bool {
        View::of(&self.core).joint
    }

    /// Which servers must run so that they can elect a leader, as a sentence; `None` if there is a leader with a
    /// quorum, and while this member knows no voters. The leader that a member remembers from before its restart does
    /// not count.
    pub fn who_must_run(&self) -> Option<String> {
        let known = !View::of(&self.core).voters.is_empty();
        (known && !crate::quorum::is_led(&self.core)).then(|| without_quorum(&self.core).to_string())
    }

    /// Takes a member in, without a vote, and returns once it has caught up with the log. A member
    /// that is there already keeps its vote; its record is brought up to date.
    ///
    /// # Errors
    /// [`MembershipError`]. One that has not caught up in time stays a learner.
    pub async fn add_learner(&self, member: Member) -> Result<(), MembershipError> {
        change(&self.core, Admin::AddLearner(member)).await.map(drop)
    }

    /// Gives a learner a vote, once it has caught up.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn promote(&self, id: MemberId) -> Result<(), MembershipError> {
        change(&self.core, Admin::Promote(id)).await.map(drop)
    }

    /// Adds a member, and gives it a vote once it has caught up.
    ///
    /// # Errors
    /// [`MembershipError`]; what was done stays.
    pub async fn add_voter(&self, member: Member) -> Result<(), MembershipError> {
        let id = member.id;
        self.add_learner(member).await?;
        self.promote(id).await
    }

    /// Removes a member, this one or the leader included. The removed member learns it from the others'
    /// next refusal.
    ///
    /// # Errors
    /// [`MembershipError::QuorumLost`] where too few voters would be left that answer, and others.
    pub async fn remove(&self, id: MemberId) -> Result<(), MembershipError> {
        change(&self.core, Admin::Remove(id)).await.map(drop)
    }

    /// Replaces a member's record: its addresses, or its name. A member whose addresses changed must do
    /// so itself, or it announces the former ones again.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn update_member(&self, member: Member) -> Result<(), MembershipError> {
        if member.id == self.core.id {
            self.core.addresses.send_replace(member.addresses.clone());
        }
        change(&self.core, Admin::Update(member)).await.map(drop)
    }

    /// Transfers leadership to another voter: the given one, or the one with the most entries.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), MembershipError> {
        change(&self.core, Admin::TransferLeadership(to)).await.map(drop)
    }

    /// The members as this one knows them, in the order of their ids. Only the leader knows how far
    /// members lag and which ones answer.
    pub fn members(&self) -> Vec<MemberStatus> {
        View::of(&self.core).member_statuses(forward::leader(&self.core))
    }

    /// Like [`Self::members`], with those whose removal is not committed yet, and with none of them as the leader.
    pub fn listed_members(&self) -> Vec<MemberStatus> {
        let mut statuses = View::of(&self.core).listed_statuses(None);
        // Its pre-votes show which voters respond.
        if self.core.elections.search().is_some_and(|search| search.since.elapsed() >= SILENT) {
            for status in statuses.iter_mut().filter(|status| status.voter) {
                status.reachable = Some(!self.core.contacts.is_overdue(status.member.id, SILENT));
            }
        }
        statuses
    }

    /// The members as the leader sees them, including those whose removal is not committed yet.
    ///
    /// # Errors
    /// [`MembershipError::Unavailable`] where there is none.
    pub async fn member_statuses(&self) -> Result<Vec<MemberStatus>, MembershipError> {
        change(&self.core, Admin::MemberStatuses).await
    }
}
