//! Leadership: what a new leader does before it serves.
//!
//! Its first command marks the beginning of its leadership. Once this member has applied it, it has
//! applied everything before it, and new revisions are higher than all earlier ones.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use sampan_store::{ClusterId, Command, StorageError};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Core, LocalError};
use crate::forward::REQUEST_TIMEOUT;
use crate::membership;
use crate::types::MemberId;

/// How soon a beginning that was refused is tried again: a new leader may propose nothing before a
/// quorum has answered it, which takes as long as a message.
const SOON: Duration = Duration::from_millis(5);
/// How often a beginning that failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The present leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, where one is known.
    pub leader: Option<MemberId>,
    /// Its term.
    pub term: u64,
    /// Whether this member leads and serves.
    pub mine: bool,
    /// Whether this member leads but cannot serve, as its device is full.
    pub full: bool,
}

impl Core {
    /// Waits until this member serves as the leader.
    pub(crate) async fn until_leading(&self) -> Result<(), LocalError> {
        let now = *self.leadership.borrow();
        if now.mine {
            return Ok(());
        }
        let mut leadership = self.leadership.subscribe();
        let waiting = async {
            loop {
                let now = *leadership.borrow_and_update();
                if now.mine {
                    return Ok(());
                }
                if now.full {
                    return Err(StorageError::NoSpace.into());
                }
                self.check_open()?;
                self.machine.check()?;
                if now.leader != Some(self.id) {
                    return Err(LocalError::NotLeader { leader: now.leader });
                }
                if leadership.changed().await.is_err() {
                    return Err(LocalError::NotLeader { leader: None });
                }
            }
        };
        let late = |_| LocalError::NotLeader { leader: None };
        timeout_at(Instant::now() + REQUEST_TIMEOUT, waiting).await.map_err(late)?
    }
}

/// Follows changes of the leader, and begins to lead whenever it is this member.
pub(super) async fn follow(core: Arc<Core>) {
    let mut metrics = core.raft.server_metrics();
    loop {
        let (leader, term) = {
            let now = metrics.borrow_watched();
            (now.current_leader, now.vote.leader_id.term)
        };
        let before = *core.leadership.borrow();
        if leader != Some(core.id) {
            core.leadership.send_if_modified(|now| {
                let next = Leadership { leader, term, mine: false, full: false };
                std::mem::replace(now, next) != next
            });
        } else if !(before.mine && before.term == term) {
            if before.leader != leader || before.term != term {
                core.leadership.send_replace(Leadership { leader, term, mine: false, full: false });
            }
            if let Err(pause) = begin(&core, term).await {
                sleep(pause).await;
                continue;
            }
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Begins to lead; an error is how long to wait before it is tried again.
async fn begin(core: &Arc<Core>, term: u64) -> Result<(), Duration> {
    let cluster = match core.cluster() {
        known if !known.is_none() => known,
        _ => match ClusterId::generate() {
            Ok(cluster) => cluster,
            Err(error) => {
                tracing::error!(%error, "failed to read random bytes");
                return Err(RETRY_INTERVAL);
            }
        },
    };
    let skip = !core.machine.config().volatile_prefixes.is_empty();
    let begun = async {
        core.skip_unsaved_revisions().await?;
        core.skip_lost_revisions().await?;
        // The log may have named the cluster meanwhile; then this ID is ignored.
        core.write(Command::BeginLeadership { cluster, skip }).await?;
        core.forget_lost_history().await
    };
    let (full, pause) = match begun.await {
        Ok(()) => {
            let still = {
                let metrics = core.raft.server_metrics();
                let now = metrics.borrow_watched();
                now.current_leader == Some(core.id) && now.vote.leader_id.term == term
            };
            if !still {
                // Another leader committed it; the next change of the metrics says which.
                return Ok(());
            }
            let leader = Some(core.id);
            core.leadership.send_replace(Leadership { leader, term, mine: true, full: false });
            tracing::info!(term, cluster = %core.cluster(), "this member is now the leader");
            sampan_util::spawn(membership::finish(Arc::clone(core)));
            return Ok(());
        }
        // Another member leads by now, or soon; or no member has answered this one yet.
        Err(LocalError::NotLeader { .. }) => (false, SOON),
        Err(LocalError::Unknown { .. }) => (false, RETRY_INTERVAL),
        Err(LocalError::Storage(StorageError::NoSpace)) => (true, RETRY_INTERVAL),
        Err(LocalError::Storage(error)) => {
            tracing::debug!(%error, "this member cannot serve as the leader yet");
            (false, RETRY_INTERVAL)
        }
    };
    core.leadership.send_if_modified(|now| std::mem::replace(&mut now.full, full) != full);
    Err(pause)
}
