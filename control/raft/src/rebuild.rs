//! Rebuilds a member whose database is damaged from the other members.
//!
//! An empty member has forgotten its votes and the entries that it has acknowledged. If it simply took part again, it could
//! vote twice in a term, or elect a leader that lacks a committed entry. So it first asks so many others that each quorum has
//! one of them, and takes their newest term and entry as its *floor*. It begins in the term after that, which makes the
//! leader step down and forget what it knew of this member's log. Until its own log has reached the floor, it stands for no
//! election, and votes only for candidates that have reached it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::Membership;
use sampan_store::wal::{self, LogId};
use sampan_store::{DurableConfig, Machine};
use sampan_util::{file, kept};
use serde::{Deserialize, Serialize};

use crate::config::{OpenError, RaftConfig, Start};
use crate::log::Log;
use crate::peers::Peers;
use crate::store::{Core, RaftStore};
use crate::types::{Member, MemberId, to_wal};
use crate::wire::{self, Kind, LogPosition, Message, Open, VoteAnswer, VoteRequest, convert};

/// The time limit for another member's response, and the pause before those that have not responded are asked again.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// The group, in a file apart from the database.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    cluster: u64,
    /// One set of voters; two during a change of voters.
    voters: Vec<BTreeSet<MemberId>>,
    members: Vec<Member>,
}

/// The most that a member can have promised before it lost its database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floor {
    term: u64,
    last: LogId,
}

impl Group {
    pub(crate) fn new(cluster: u64, membership: &Membership<MemberId, Member>) -> Self {
        let members = membership.nodes().map(|(_, member)| member.clone()).collect();
        Self { cluster, voters: membership.get_joint_config().clone(), members }
    }

    /// Writes the file if it differs.
    pub(crate) fn record(&self, config: &DurableConfig) -> std::io::Result<()> {
        let path = config.members_file();
        if self.members.is_empty() || kept::read_json::<Self>(&path).as_ref() == Some(self) {
            return Ok(());
        }
        kept::write_json(&path, self)
    }

    /// Whether each quorum has one of these members.
    fn meets_each_quorum(&self, members: &BTreeSet<MemberId>) -> bool {
        self.voters.iter().all(|voters| voters.difference(members).count() <= voters.len() / 2)
    }
}

impl Floor {
    /// The floor of a rebuild that is not finished. A damaged file is an error, by which the rebuild begins again.
    pub(crate) fn read(config: &DurableConfig) -> Result<Option<Self>, OpenError> {
        let path = config.rebuilding_file();
        // An error must not pass for a missing file.
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(None);
        }
        let why = "it is not known what this member had lost".to_owned();
        match kept::read_json(&path) {
            Some(floor) => Ok(Some(floor)),
            None => Err(sampan_store::OpenError::Corrupt { path, why, last_good_snapshot: None }.into()),
        }
    }

    /// Makes the log's vote higher than any that this member can have cast.
    pub(crate) async fn raise_vote(self, log: &Log) -> std::io::Result<()> {
        if log.vote().is_some_and(|vote| vote.leader_id.term > self.term) {
            return Ok(());
        }
        // No member has the ID 0, so none gets this member's vote in that term.
        log.append_own(wal::Vote { term: self.term + 1, node: 0, committed: false }, Vec::new()).await
    }
}

impl RaftStore {
    /// Moves this member's database aside, and opens it empty, so that the leader fills it again. Nothing is changed until
    /// enough members have responded; meanwhile `waiting` gets the names of those that have not. `None` if the directory
    /// names no group in which that is possible.
    ///
    /// # Errors
    /// As [`RaftStore::open`].
    pub async fn rebuild_from_others(
        config: RaftConfig,
        peers: Arc<dyn Peers>,
        waiting: &(dyn Fn(&[&str]) + Sync),
    ) -> Result<Option<Arc<Self>>, OpenError> {
        let Some(mut group) = kept::read_json::<Group>(&config.store.members_file()) else { return Ok(None) };
        group.members.retain(|member| member.id != config.member.id);
        if !group.meets_each_quorum(&group.members.iter().map(|member| member.id).collect()) {
            return Ok(None);
        }
        let floor = find_floor(&config, &group, &*peers, waiting).await;
        kept::write_json(&config.store.rebuilding_file(), &floor).map_err(|error| OpenError::Log {
            dir: config.store.dir.display().to_string(),
            why: error.to_string(),
        })?;
        let opened = Machine::open_empty(config.store.clone()).await?;
        Self::open_over(config, opened, Start::Join, peers).await.map(Some)
    }

    /// Whether this member still lacks entries that it had before it was rebuilt.
    pub fn is_rebuilding(&self) -> bool {
        self.core.log.is_rebuilding()
    }
}

async fn find_floor(
    config: &RaftConfig,
    group: &Group,
    peers: &dyn Peers,
    waiting: &(dyn Fn(&[&str]) + Sync),
) -> Floor {
    let mut floor = Floor::default();
    let mut heard = BTreeSet::new();
    loop {
        let mut silent = Vec::new();
        for member in &group.members {
            if heard.contains(&member.id) {
                continue;
            }
            let Some(own) = ask(config, group, peers, member).await else {
                silent.push(member.name.as_str());
                continue;
            };
            heard.insert(member.id);
            floor = Floor { term: floor.term.max(own.term), last: floor.last.max(own.last) };
        }
        if group.meets_each_quorum(&heard) {
            return floor;
        }
        waiting(&silent);
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Another member's term and last entry. The response to a pre-vote has both, and that request changes nothing.
async fn ask(config: &RaftConfig, group: &Group, peers: &dyn Peers, member: &Member) -> Option<Floor> {
    let open = Open {
        version: config.store.level.number(),
        cluster: group.cluster,
        from: config.member.id,
        to: member.id,
        membership: None,
        kind: Kind::Call,
    };
    let vote = wire::Vote { term: 0, candidate: config.member.id, committed: false };
    let request = Message::PreVote(VoteRequest { vote, last: None, transfer: false });
    match peers.call(member, open, request, ASK_INTERVAL).await {
        Ok(Message::Voted(VoteAnswer::Decided { vote, last, .. })) => {
            Some(Floor { term: vote.term, last: to_wal(last.map(convert::log_id)) })
        }
        response => {
            tracing::debug!(%member, ?response, "a member has not told its term and its last entry");
            None
        }
    }
}

/// Whether this member may respond to a candidate whose log ends here.
pub(crate) fn may_vote(core: &Core, last: Option<LogPosition>) -> bool {
    match core.floor {
        Some(floor) if core.log.is_rebuilding() => to_wal(last.map(convert::log_id)) >= floor.last,
        _ => true,
    }
}

/// Waits until this member's log has reached its floor durably, and then lets it stand for elections again.
pub(crate) async fn finish(core: &Core) {
    let Some(floor) = core.floor else { return };
    let mut applied = core.progress.applied.subscribe();
    // An entry of a later term is from a leader that was elected with all committed entries.
    while core.machine.applied().term <= floor.term {
        if applied.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
    let path = core.machine.config().rebuilding_file();
    loop {
        let flushed = core.log.flush().await;
        let removed = flushed.and_then(|()| match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => file::sync_parent(&path),
        });
        let Err(error) = removed else { break };
        tracing::warn!(%error, "failed to record the end of this member's rebuild; retrying");
        tokio::time::sleep(ASK_INTERVAL).await;
    }
    core.log.set_rebuilding(false);
    core.raft.runtime_config().elect(true);
    tracing::info!("this member's database is rebuilt from the other members");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_that_respond_must_meet_each_quorum() {
        let enough = |voters: &[&[u64]], heard: &[u64]| {
            let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
            Group { cluster: 1, voters, members: Vec::new() }
                .meets_each_quorum(&heard.iter().copied().collect())
        };
        assert!(!enough(&[&[1]], &[]));
        assert!(enough(&[&[1, 2]], &[2]));
        assert!(!enough(&[&[1, 2, 3]], &[2]));
        assert!(enough(&[&[1, 2, 3]], &[2, 3]));
        assert!(!enough(&[&[1, 2, 3, 4, 5]], &[2, 3]));
        assert!(enough(&[&[1, 2, 3, 4, 5]], &[2, 3, 4]));
        assert!(!enough(&[&[1, 2], &[1, 2, 3]], &[2]));
    }
}
