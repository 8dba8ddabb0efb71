//! How a member is set up, and why it could not start.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use sampan_store::{ClusterId, DurableConfig, Level};

use crate::election::LONG_TIMEOUT;
use crate::rebuild::Floor;
use crate::types::{Member, MemberId};

/// How a member is set up.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// The data directory and what belongs to it.
    pub store: DurableConfig,
    /// This member.
    pub member: Member,
    /// Heartbeat interval and election timeouts.
    pub timing: Timing,
    /// Keeps the group from rising above this level until [`crate::RaftStore::release_level`], so that this member can
    /// go back to an older build.
    pub held_level: Option<Level>,
    /// A file that exists only while this member is the only one; it has the cluster's id.
    pub sole_marker: Option<PathBuf>,
}

impl RaftConfig {
    /// The defaults.
    pub fn new(store: DurableConfig, member: Member) -> Self {
        Self { store, member, timing: Timing::default(), held_level: None, sole_marker: None }
    }
}

/// Heartbeat interval and election timeouts; the same on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval of a leader's heartbeats, in milliseconds.
    pub heartbeat: u64,
    /// The shortest election timeout, in milliseconds.
    pub election_min: u64,
    /// The longest election timeout, in milliseconds.
    pub election_max: u64,
}

impl Timing {
    /// For how long after an append a member votes for no other leader.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.election_max)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat: 100, election_min: 150, election_max: 300 }
    }
}

/// How a member begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Found a new cluster, unless the data directory belongs to one already.
    Bootstrap,
    /// Wait until a leader adds this member, unless the data directory belongs to a cluster already. A directory
    /// that was restored from a snapshot founds a new cluster.
    Join,
    /// Form a new cluster of this member alone, with everything that its log has.
    ForceNew,
}

/// Why a member could not start, on one line.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Store(#[from] sampan_store::OpenError),
    /// The data directory belongs to another member.
    #[error(
        "data directory {dir} belongs to member {found:016x} of cluster {cluster}; this is member {id:016x}"
    )]
    Foreign {
        /// The directory.
        dir: String,
        /// A member of the group that the directory belongs to.
        found: MemberId,
        /// Its cluster.
        cluster: ClusterId,
        /// This member.
        id: MemberId,
    },
    /// The log cannot be used.
    #[error("the log of data directory {dir} cannot be used: {why}")]
    Log {
        /// The directory.
        dir: String,
        /// Why.
        why: String,
    },
    /// Consensus could not start.
    #[error("failed to start Raft: {why}")]
    Start {
        /// Why.
        why: String,
    },
}

/// What openraft is configured with.
pub(crate) fn openraft(timing: Timing, floor: Option<Floor>) -> Result<Arc<openraft::Config>, OpenError> {
    let long_timeout = u64::try_from(LONG_TIMEOUT.as_millis()).unwrap_or(u64::MAX).max(timing.election_max);
    let config = openraft::Config {
        cluster_name: "sampan".into(),
        heartbeat_interval: timing.heartbeat,
        // `election` applies the short timeouts.
        election_timeout_min: long_timeout / 2,
        election_timeout_max: long_timeout,
        install_snapshot_timeout: 60_000,
        // Checkpoints take the place of openraft's own snapshots, see `keeper`.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        replication_lag_threshold: u64::MAX / 2,
        // `pacemaker` triggers the heartbeats. Elections have a timer of their own.
        enable_tick: false,
        enable_pre_vote: Some(true),
        enable_elect: floor.is_none(),
        // A leader sends entries while it still writes them to disk. After a restart it may lack entries
        // that followers have, and must not propose others at the same indexes of the same term.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| OpenError::Start { why: error.to_string() })
}
