//! Asks the voters for their pre-votes once no leader is heard, and starts an election when a quorum has granted them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver as _;
use rand::RngExt as _;
use tokio::time::{Instant, sleep_until};

use super::{LONG_TIMEOUT, Search, is_leader, own_vote};
use crate::peers::PeerError;
use crate::store::Core;
use crate::types::MemberId;
use crate::wire::{Kind, Message, Vote, VoteAnswer, VoteRequest, convert};

/// How long a pre-vote may take. It needs no disk, but perhaps a new connection.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until Raft stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut metrics = core.raft.server_metrics();
    let mut pause = random_pause(&core);
    loop {
        let is_candidate = {
            let now = metrics.borrow_watched();
            let voters: Vec<MemberId> = now.membership_config.membership().voter_ids().collect();
            // A sole voter elects itself.
            now.current_leader != Some(core.id) && voters.len() > 1 && voters.contains(&core.id)
        };
        if !is_candidate {
            *core.elections.search.lock() = None;
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }
        let due = turn_from(&core) + pause;
        if Instant::now() < due {
            // A leader that is heard meanwhile ends the wait for a slow election.
            sleep_until(due.min(Instant::now() + core.timing.lease() + pause)).await;
            continue;
        }
        core.elections.timer.lock().set_asking(true);
        let has_stopped = campaign(&core).await.is_err();
        core.elections.timer.lock().set_asking(false);
        if has_stopped {
            return;
        }
        pause = random_pause(&core);
    }
}

/// The pauses differ, so that two members rarely stand at the same time.
fn random_pause(core: &Core) -> Duration {
    Duration::from_millis(rand::rng().random_range(core.timing.election_min..core.timing.election_max))
}

fn turn_from(core: &Core) -> Instant {
    core.elections.timer.lock().turn_from(Instant::now(), core.log.vote_writes())
}

/// Raft has stopped.
struct Stopped;

/// Asks in rounds, for as long as it is this member's turn. A response counts also if it comes after its round.
async fn campaign(core: &Core) -> Result<(), Stopped> {
    let began = Instant::now();
    let is_own_turn = || turn_from(core) <= began && !is_leader(core);
    let voters =
        core.raft.server_metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
    let others: BTreeSet<MemberId> = voters.iter().flatten().copied().filter(|id| *id != core.id).collect();
    core.elections.search.lock().get_or_insert(Search { since: began, leader: None });

    let mut granted = BTreeSet::from([core.id]);
    let mut overdue = BTreeSet::new();
    let mut requests = FuturesUnordered::new();
    let mut next_round = began;
    while is_own_turn() && began.elapsed() < LONG_TIMEOUT {
        // A member that is being rebuilt may lack entries that it had acknowledged. It asks only to learn who responds.
        let has_quorum = voters.iter().all(|set| 2 * set.intersection(&granted).count() > set.len());
        if has_quorum && !core.log.is_rebuilding() {
            let _order = core.elections.gate.write().await;
            if is_own_turn() {
                core.raft.trigger().elect(false).await.map_err(|_| Stopped)?;
                core.elections.timer.lock().give_way(Instant::now());
            }
            break;
        }
        tokio::select! {
            biased;
            Some((id, is_granted)) = requests.next() => {
                overdue.remove(&id);
                if is_granted {
                    granted.insert(id);
                }
            }
            () = sleep_until(next_round) => {
                // The connection to a member that has restarted stays silent until it is replaced.
                overdue.iter().for_each(|id| core.forward.peers().suspect(*id));
                overdue.clone_from(&others);
                requests.extend(overdue.iter().map(|id| ask(core, *id)));
                next_round = Instant::now() + random_pause(core);
            }
        }
    }
    Ok(())
}

/// Returns the member, and whether it has granted its pre-vote.
async fn ask(core: &Core, id: MemberId) -> (MemberId, bool) {
    core.contacts.record_request(id);
    match request_pre_vote(core, id).await {
        Ok(answer) => {
            core.contacts.record(id);
            let VoteAnswer::Decided { vote, granted, .. } = answer else { return (id, false) };
            if let Some(search) = core.elections.search.lock().as_mut()
                && vote.committed
                && !granted
            {
                search.leader = Some((vote.candidate, Instant::now()));
            }
            (id, granted)
        }
        Err(error) => {
            core.directory.observe_peer_error(&error);
            (id, false)
        }
    }
}

async fn request_pre_vote(core: &Core, id: MemberId) -> Result<VoteAnswer, PeerError> {
    let unknown = || PeerError::Unreachable { member: id, why: "its member record is not known".into() };
    let member = core.directory.member(id).ok_or_else(unknown)?;
    let vote = Vote { term: own_vote(core).leader_id.term + 1, candidate: core.id, committed: false };
    let request = VoteRequest { vote, last: core.log.last().map(convert::position), transfer: false };
    let open = core.directory.open(id, Kind::Call);
    match core.forward.peers().call(&member, open, Message::PreVote(request), PRE_VOTE_TIMEOUT).await? {
        Message::Voted(answer) => Ok(answer),
        _ => Err(PeerError::invalid_answer(id, "unexpected response")),
    }
}
