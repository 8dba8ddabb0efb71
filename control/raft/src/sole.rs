//! The marker of a sole member: a file that exists only while this member is the whole group. When the database is
//! damaged, it tells whether going back to a snapshot can contradict another member.
//!
//! It has the cluster's id. It is written after the last other member's removal is committed, and removed before
//! another member is proposed, so a crash can only leave it missing. The members themselves are
//! recorded too, for a [`crate::rebuild`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::Membership;
use openraft::async_runtime::WatchReceiver as _;
use sampan_util::bounded;
use sampan_util::file;

use crate::rebuild::Group;
use crate::store::Core;
use crate::types::{Member, MemberId, StoredMembership};

/// Keeps the marker and the members current until Raft ends.
pub(crate) async fn run(core: Arc<Core>) {
    let Some(path) = &core.sole_marker else { return };
    let (mut metrics, mut leadership) = (core.raft.server_metrics(), core.leadership.subscribe());
    loop {
        let members = core.changes.without_newcomers().await;
        let (effective, committed) = {
            let now = metrics.borrow_watched();
            let is_sole = |stored: &StoredMembership| is_only(core.id, stored.membership());
            (is_sole(&now.membership_config), is_sole(&now.committed_membership_config))
        };
        // The metrics may lag behind the log.
        let logged = core.log.membership().is_none_or(|(_, members)| is_only(core.id, &members));
        let updated = match (effective && logged, committed) {
            (true, true) => write(path, &core.cluster().to_string()),
            (true, false) => Ok(()),
            (false, _) => remove(&core),
        };
        drop(members);
        if let Err(error) = updated {
            tracing::warn!(%error, path = %path.display(), "failed to record whether this server is the only one");
        }
        let group = Group::new(core.cluster().0, metrics.borrow_watched().membership_config.membership());
        if let Err(error) = group.record(core.machine.config()) {
            tracing::warn!(%error, "failed to record the servers from which this one can be rebuilt");
        }
        // A new cluster gets its id when its first leader begins.
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

fn is_only(id: MemberId, members: &Membership<MemberId, Member>) -> bool {
    members.nodes().map(|(member, _)| *member).eq([id])
}

fn write(path: &Path, cluster: &str) -> io::Result<()> {
    if bounded::read_small(path).is_ok_and(|held| held == cluster.as_bytes()) {
        return Ok(());
    }
    file::replace_private(path, cluster.as_bytes())
}

/// Removes the marker durably.
pub(crate) fn remove(core: &Core) -> io::Result<()> {
    let Some(path) = &core.sole_marker else { return Ok(()) };
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| file::sync_parent(path)),
    }
}
