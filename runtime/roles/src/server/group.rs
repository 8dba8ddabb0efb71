//! The group of servers, in the forms that other parts need.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sampan_join::{KeyId, Member, MemberState, Membership, MembershipError};
use sampan_raft::{MemberId, RaftStore};
use sampan_store::Level;
use sampan_transport::{Purpose, Stream, TransportError};
use sampan_tunnel::{ServerInfo, Servers, ServersView};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::etcd_urls;
use super::peers::OtherServers;

/// How often the members are read, in addition to changes of leadership.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether this server is the leader, updated until `shutdown`.
pub(super) fn leading(store: &RaftStore) -> watch::Receiver<bool> {
    let mut leadership = store.leadership();
    let (mine, leading) = watch::channel(leadership.borrow().mine);
    sampan_util::spawn(async move {
        loop {
            let now = leadership.borrow_and_update().mine;
            mine.send_if_modified(|mine| std::mem::replace(mine, now) != now);
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                () = mine.closed() => return,
            }
        }
    });
    leading
}

/// The group for the API's administrative routes.
pub(super) struct Group(pub(super) Arc<RaftStore>);

#[async_trait]
impl Membership for Group {
    async fn list(&self) -> Result<Vec<MemberState>, MembershipError> {
        let (member_statuses, levels) = tokio::join!(self.0.member_statuses(), self.0.levels());
        // Without a leader, the members are reported from this server's own data, and none of them as the leader.
        let members = member_statuses.unwrap_or_else(|_| self.0.listed_members());
        let understands = |id: u64| levels.members.iter().find(|(member, _)| *member == id)?.1;
        let state = |status: sampan_raft::MemberStatus| MemberState {
            level: understands(status.member.id).map(Level::number),
            group_level: Some(levels.group.number()),
            member: Member {
                id: status.member.id,
                name: status.member.name,
                addresses: status.member.addresses,
                key: KeyId(status.member.key),
            },
            voter: status.voter,
            leader: status.leader,
            reachable: status.reachable,
            lag: status.lag,
        };
        Ok(members.into_iter().map(state).collect())
    }

    async fn add_learner(&self, member: Member) -> Result<(), MembershipError> {
        self.0.add_learner(to_raft(member)).await.map_err(membership_error)
    }

    async fn promote(&self, id: u64) -> Result<(), MembershipError> {
        self.0.promote(id).await.map_err(membership_error)
    }

    async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.0.remove(id).await.map_err(membership_error)?;
        if id != self.0.id() {
            etcd_urls::forget(&self.0, id).await;
        }
        Ok(())
    }

    async fn update(&self, id: u64, addresses: Vec<String>) -> Result<(), MembershipError> {
        let known = self.0.members().into_iter().find(|status| status.member.id == id);
        let Some(known) = known else {
            return Err(MembershipError::NotFound(sampan_join::format_member_id(id)));
        };
        let member = sampan_raft::Member { addresses, ..known.member };
        self.0.update_member(member).await.map_err(membership_error)
    }
}

fn to_raft(member: Member) -> sampan_raft::Member {
    sampan_raft::Member { id: member.id, name: member.name, addresses: member.addresses, key: member.key.0 }
}

fn membership_error(error: sampan_raft::MembershipError) -> MembershipError {
    use sampan_raft::MembershipError as Raft;
    match error {
        Raft::NotMember { id } => MembershipError::NotFound(sampan_join::format_member_id(id)),
        error @ Raft::Unavailable { .. } => MembershipError::Unavailable(sampan_util::error::chain(&error)),
        error @ Raft::TooOld { .. } => MembershipError::TooOld(sampan_util::error::chain(&error)),
        error => MembershipError::Refused(sampan_util::error::chain(&error)),
    }
}

/// The group for nodes, which choose a server to connect to.
pub(super) struct Directory {
    view: watch::Receiver<ServersView>,
    others: OtherServers,
}

impl Directory {
    pub(super) fn new(view: watch::Receiver<ServersView>, others: OtherServers) -> Self {
        Self { view, others }
    }
}

#[async_trait]
impl Servers for Directory {
    fn view(&self) -> watch::Receiver<ServersView> {
        self.view.clone()
    }

    async fn open(&self, server: &ServerInfo, purpose: Purpose) -> Result<Stream, TransportError> {
        self.others.open(server, purpose).await
    }
}

/// The servers and their leader, updated until `shutdown`.
pub(super) async fn follow(
    store: Arc<RaftStore>,
    view: watch::Sender<ServersView>,
    shutdown: CancellationToken,
) {
    let mut leadership = store.leadership();
    loop {
        let leader = leadership.borrow_and_update().leader;
        let now = servers_view(&store, leader);
        view.send_if_modified(|held| {
            let changed = *held != now;
            *held = now;
            changed
        });
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = shutdown.cancelled() => return,
        }
    }
}

/// The servers as this one knows them at present.
pub(super) fn servers_view(store: &RaftStore, leader: Option<MemberId>) -> ServersView {
    let members = store.members();
    let key = |id: MemberId| {
        let found = members.iter().find(|status| status.member.id == id)?;
        Some(sampan_transport::KeyId(found.member.key))
    };
    let leader = leader.and_then(key);
    let servers = members
        .iter()
        .map(|status| ServerInfo {
            name: status.member.name.clone(),
            key: sampan_transport::KeyId(status.member.key),
            addresses: status.member.addresses.clone(),
        })
        .collect();
    ServersView { servers, leader }
}
