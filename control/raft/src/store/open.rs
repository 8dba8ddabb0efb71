//! Opening a member: its directory, its place in the group, consensus, and its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{EntryPayload, Membership};
use parking_lot::Mutex;
use sampan_store::wal::{self, LogId};
use sampan_store::{Command, DurableConfig, Level, Machine, Opened};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Core, Leadership, RaftStore, keeper, leadership};
use crate::config::{self, OpenError, RaftConfig, Start};
use crate::contacts::Contacts;
use crate::directory::Directory;
use crate::election::{self, Elections};
use crate::forward::Forwarder;
use crate::level;
use crate::log::codec::membership_from;
use crate::log::{Log, no_space};
use crate::machine::StateMachine;
use crate::membership::{self, Changes};
use crate::network::Network;
use crate::pacemaker;
use crate::peers::Peers;
use crate::quorum::LeaderAbsence;
use crate::reads::Reads;
use crate::rebuild::{self, Floor};
use crate::snapshot_stream::Inbox;
use crate::sole;
use crate::types::{Entry, Member, MemberId, from_wal, to_wal};
use crate::volatile_batch::VolatileTurns;
use crate::volatile_sync;

/// How long a member that is alone may take to become the leader before the store is open without it.
const SOLE_ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

type Members = Membership<MemberId, Member>;

impl RaftStore {
    /// Opens a member's data directory, making it if there is none.
    ///
    /// A member that is alone serves when this returns; one of several follows, or has begun to
    /// look for a leader.
    ///
    /// # Errors
    /// [`OpenError`]: nothing was changed in the directory, but for a group that
    /// [`Start::ForceNew`] has formed anew.
    pub async fn open(
        config: RaftConfig,
        start: Start,
        peers: Arc<dyn Peers>,
    ) -> Result<Arc<Self>, OpenError> {
        let opened = Machine::open(config.store.clone()).await?;
        Self::open_over(config, opened, start, peers).await
    }

    /// The members that a data directory names. The member itself is not started.
    ///
    /// # Errors
    /// As [`RaftStore::open`].
    pub async fn stored_members(config: DurableConfig) -> Result<Vec<Member>, OpenError> {
        let dir = config.dir.display().to_string();
        let Opened { machine, wal, entries } = Machine::open(config).await?;
        let machine = Arc::new(machine);
        let members = Log::open(wal, entries, &machine).and_then(|log| {
            let _guard = Guard { log: Some(log.clone()), machine: Arc::clone(&machine) };
            newest_membership(&log, &machine)
        });
        let members = members.map_err(|error| OpenError::Log { dir, why: error.to_string() })?;
        Ok(members.nodes().map(|(_, member)| member.clone()).collect())
    }

    /// Opens a member with the state of a snapshot in the place of what its directory holds,
    /// damaged or not, as a cluster of its own; see [`Machine::rebuild`].
    ///
    /// # Errors
    /// As [`RaftStore::open`]; or the snapshot cannot be used, then nothing was changed.
    pub async fn rebuild(
        config: RaftConfig,
        snapshot: &Path,
        peers: Arc<dyn Peers>,
    ) -> Result<Arc<Self>, OpenError> {
        let opened = Machine::rebuild(config.store.clone(), snapshot).await?;
        Self::open_over(config, opened, Start::Bootstrap, peers).await
    }

    /// Opens a member over a directory that is open already, say one rebuilt from a stream.
    ///
    /// # Errors
    /// As [`RaftStore::open`].
    pub fn open_over(
        config: RaftConfig,
        opened: Opened,
        start: Start,
        peers: Arc<dyn Peers>,
    ) -> BoxFuture<'static, Result<Arc<Self>, OpenError>> {
        Box::pin(async move {
            // Whoever forces a new cluster accepts that this member lacks what it had lost.
            let floor = if start == Start::ForceNew { None } else { Floor::read(&config.store)? };
            let options = config::openraft(config.timing, floor)?;
            let unusable = |error: std::io::Error| OpenError::Log {
                dir: config.store.dir.display().to_string(),
                why: error.to_string(),
            };
            let Opened { machine, wal, entries } = opened;
            let machine = Arc::new(machine);
            let newest = config.store.level;
            check_level(&entries, newest).map_err(unusable)?;
            let log = Log::open(wal, entries, &machine).map_err(unusable)?;
            // Whatever happens from here on, the writer ends before the directory is released.
            let guard = Guard { log: Some(log.clone()), machine: Arc::clone(&machine) };
            let members = match floor {
                Some(floor) => {
                    log.set_rebuilding(true);
                    floor.raise_vote(&log).await.map_err(unusable)?;
                    newest_membership(&log, &machine).map_err(unusable)?
                }
                None => join_or_found(&config, start, &log, &machine).await?,
            };
            log.set_membership(config.member.id, &members);
            let id = config.member.id;
            let status = machine.status();
            let directory = Directory::new(id, status.cluster.0, newest);
            directory.set_level(status.level);
            directory.hold(config.held_level);
            let state_machine =
                StateMachine::new(id, Arc::clone(&machine), log.clone(), Arc::clone(&directory));
            let progress = state_machine.progress();
            let contacts = Arc::new(Contacts::default());
            let network = Network::new(
                Arc::clone(&directory),
                Arc::clone(&peers),
                Arc::clone(&contacts),
                &config.store,
            );
            let raft = openraft::Raft::new(id, options, network, log.clone(), state_machine)
                .await
                .map_err(|error| OpenError::Start { why: error.to_string() })?;
            let core = Arc::new_cyclic(|me| Core {
                id,
                raft,
                machine,
                log,
                timing: config.timing,
                background: config.store.background,
                forward: Forwarder::new(Arc::clone(&directory), peers),
                directory,
                contacts,
                elections: Elections::new(config.timing),
                inbox: Inbox::default(),
                reads: Reads::default(),
                changes: Changes::default(),
                absence: LeaderAbsence::default(),
                sole_marker: config.sole_marker,
                addresses: watch::channel(config.member.addresses).0,
                leadership: watch::channel(Leadership::default()).0,
                progress,
                volatile_turns: VolatileTurns::default(),
                me: Weak::clone(me),
                unsaved: super::room::Unsaved::default(),
                gate: super::unlogged::Gate::default(),
                floor,
                closing: AtomicBool::new(false),
                ended: CancellationToken::new(),
            });
            guard.pass_on();
            let store = Arc::new(Self { core: Arc::clone(&core), tasks: Mutex::default() });
            store.begin(&core).await?;
            Ok(store)
        })
    }

    async fn begin(&self, core: &Arc<Core>) -> Result<(), OpenError> {
        let follow = Arc::clone(&core.directory).follow(core.raft.server_metrics());
        self.tasks.lock().extend([
            sampan_util::spawn(follow),
            sampan_util::spawn(leadership::follow(Arc::clone(core))),
            sampan_util::spawn(election::run(Arc::clone(core))),
            sampan_util::spawn(pacemaker::run(Arc::clone(core))),
            sampan_util::spawn(keeper::purge(Arc::clone(core))),
            sampan_util::spawn(keeper::forget(Arc::clone(core))),
            sampan_util::spawn(keeper::hand_over_when_full(Arc::clone(core))),
            sampan_util::spawn(level::run(Arc::clone(core))),
            sampan_util::spawn(record_group(Arc::clone(core))),
            sampan_util::spawn(volatile_sync::run(Arc::clone(core))),
            sampan_util::spawn(membership::announce(Arc::clone(core))),
        ]);
        if !core.log.is_alone() {
            return Ok(());
        }
        // No other member can lead: there is no election to wait for.
        let failed = |why: String| OpenError::Start { why };
        core.raft.trigger().elect(false).await.map_err(|error| failed(error.to_string()))?;
        let mut leadership = core.leadership.subscribe();
        let begun = leadership.wait_for(|now| now.mine || now.full);
        let progress = core.machine.progress();
        let ended = async {
            let mut progress = progress;
            while core.machine.check().is_ok() && progress.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            _ = begun => {}
            () = ended => {}
            () = tokio::time::sleep(SOLE_ELECTION_TIMEOUT) => {}
        }
        core.machine.check().map_err(|error| failed(error.to_string()))?;
        Ok(())
    }
}

/// Keeps the files about the group current. A rebuild passes through old memberships, which must not be recorded.
async fn record_group(core: Arc<Core>) {
    rebuild::finish(&core).await;
    sole::run(core).await;
}

/// A member that was started to behave as an older build refuses a log above that build's level; the
/// log's reader checks the level of the build itself.
fn check_level(entries: &[(LogId, Bytes)], newest: Level) -> std::io::Result<()> {
    if newest == Level::NEWEST {
        return Ok(());
    }
    for (id, payload) in entries {
        let level = Command::from_bytes(payload).map_or(Level::OLDEST, |command| command.level());
        if level > newest {
            let why =
                format!("log entry {id} requires level {level}, and this member runs at level {newest}");
            return Err(std::io::Error::other(why));
        }
    }
    Ok(())
}

/// Ends log and machine in this order where opening fails.
struct Guard {
    log: Option<Log>,
    machine: Arc<Machine>,
}

impl Guard {
    fn pass_on(mut self) {
        self.log = None;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(log) = self.log.take() {
            log.close(false);
            self.machine.halt();
        }
    }
}

/// What to do with a member's directory, given how it is to begin.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OpenPlan {
    /// The member continues in the directory's group.
    Stays,
    /// The member founds a group of its own.
    Founds,
    /// The directory belongs to another group: the member is refused.
    Foreign { found: MemberId },
}

/// Decides it. `joining`: this member waits to be added to a group, and its log may be from before that.
fn plan_open(id: MemberId, members: &Members, start: Start, joining: bool) -> OpenPlan {
    let known: Vec<MemberId> = members.nodes().map(|(id, _)| *id).collect();
    match start {
        Start::ForceNew => OpenPlan::Founds,
        Start::Join if known.is_empty() => OpenPlan::Stays,
        Start::Bootstrap if known.is_empty() => OpenPlan::Founds,
        Start::Bootstrap | Start::Join if known.contains(&id) => OpenPlan::Stays,
        Start::Join if joining => OpenPlan::Stays,
        // The member was alone and has a new key: no other member knows the former one.
        Start::Bootstrap if known.len() == 1 => OpenPlan::Founds,
        Start::Bootstrap | Start::Join => {
            OpenPlan::Foreign { found: known.first().copied().unwrap_or_default() }
        }
    }
}

/// Makes sure that this member belongs to the directory's group, or founds one; returns the membership.
async fn join_or_found(
    config: &RaftConfig,
    start: Start,
    log: &Log,
    machine: &Machine,
) -> Result<Members, OpenError> {
    let dir = || config.store.dir.display().to_string();
    let unusable = |error: std::io::Error| OpenError::Log { dir: dir(), why: error.to_string() };
    let status = machine.status();
    let members = newest_membership(log, machine).map_err(unusable)?;
    let id = config.member.id;
    let joining = machine.joining().map_err(unusable)? == Some(id);
    // A restore leaves a state without members. Only a member that waits to be added gets its state from a leader.
    let is_restored = members.nodes().next().is_none() && status.applied.index > 0 && !joining;
    match if is_restored { OpenPlan::Founds } else { plan_open(id, &members, start, joining) } {
        OpenPlan::Stays => {
            let waits = !members.nodes().any(|(member, _)| *member == id);
            if waits != joining {
                machine.set_joining(waits.then_some(id)).map_err(unusable)?;
            }
            Ok(members)
        }
        OpenPlan::Foreign { found } => {
            Err(OpenError::Foreign { dir: dir(), found, cluster: status.cluster, id })
        }
        OpenPlan::Founds => {
            let alone = alone(&config.member).map_err(unusable)?;
            let (vote, entry) = founding(id, &alone, log, status.applied).map_err(unusable)?;
            log.set_membership(id, &alone);
            log.append_own(vote, vec![entry]).await.map_err(|error| match no_space(&error) {
                true => sampan_store::OpenError::NoSpace { path: config.store.dir.clone() }.into(),
                false => unusable(error),
            })?;
            drop(std::fs::remove_file(config.store.rebuilding_file()));
            tracing::info!(member = %config.member, "this member now forms a new single-member cluster");
            Ok(alone)
        }
    }
}

fn newest_membership(log: &Log, machine: &Machine) -> std::io::Result<Members> {
    match log.membership() {
        Some((_, members)) => Ok(members),
        None => membership_from(&machine.status().membership),
    }
}

fn alone(member: &Member) -> std::io::Result<Members> {
    Membership::new(vec![BTreeSet::from([member.id])], BTreeMap::from([(member.id, member.clone())]))
        .map_err(std::io::Error::other)
}

/// The vote and the entry that a group of one member begins with, behind everything that its log
/// has.
fn founding(id: MemberId, alone: &Members, log: &Log, applied: LogId) -> std::io::Result<(wal::Vote, Entry)> {
    let last = to_wal(log.last()).max(applied);
    let voted = log.vote().map_or(0, |vote| vote.leader_id.term);
    let term = last.term.max(voted) + 1;
    let log_id = from_wal(LogId { term, index: last.index + 1 })
        .ok_or_else(|| std::io::Error::other("the Raft log has no last entry"))?;
    let vote = wal::Vote { term, node: id, committed: false };
    Ok((vote, Entry { log_id, payload: EntryPayload::Membership(alone.clone()) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[MemberId]) -> Members {
        let nodes: BTreeMap<_, _> =
            ids.iter().map(|id| (*id, Member { id: *id, ..Member::default() })).collect();
        Membership::new(vec![ids.iter().copied().collect()], nodes).unwrap()
    }

    #[test]
    fn a_directory_says_where_its_member_belongs() {
        // members, start, place
        let table = [
            (&[][..], Start::Bootstrap, OpenPlan::Founds),
            (&[], Start::Join, OpenPlan::Stays),
            (&[], Start::ForceNew, OpenPlan::Founds),
            (&[1], Start::Bootstrap, OpenPlan::Stays),
            (&[2], Start::Bootstrap, OpenPlan::Founds),
            (&[2], Start::Join, OpenPlan::Foreign { found: 2 }),
            (&[1, 2, 3], Start::Bootstrap, OpenPlan::Stays),
            (&[1, 2, 3], Start::Join, OpenPlan::Stays),
            (&[2, 3], Start::Bootstrap, OpenPlan::Foreign { found: 2 }),
            (&[1, 2, 3], Start::ForceNew, OpenPlan::Founds),
        ];
        for (known, start, expected) in table {
            let members = if known.is_empty() { Members::default() } else { members(known) };
            assert_eq!(plan_open(1, &members, start, false), expected, "{known:?} {start:?}");
        }
        let others = members(&[2, 3]);
        assert_eq!(
            plan_open(1, &others, Start::Join, true),
            OpenPlan::Stays,
            "the log is from before it came"
        );
        let founding = plan_open(1, &others, Start::Bootstrap, true);
        assert_eq!(founding, OpenPlan::Foreign { found: 2 });
    }
}
