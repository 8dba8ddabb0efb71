//! One of several servers on a read-only disk. It can neither store entries nor vote, so it leaves the database to the
//! others, and runs its node as their agent: its pods stay in the cluster, and its Node reports the disk.

use std::process::ExitCode;

use sampan_join::{Joined, KeyId, Member};
use sampan_kubelet::disk::DiskState;
use sampan_raft::RaftStore;

use super::{auto_restore, own_node, store};
use crate::agent;
use sampan_base::error::CommandError;
use sampan_base::mode::Mode;
use sampan_config::settings::Settings;
use sampan_node::ranges::NodeRanges;
use sampan_process::disk;
use sampan_process::running::RunningServices;
use sampan_process::stop::Stop;

/// What such a server needs to run as an agent.
pub(super) struct StandIn {
    /// Its identity, with the other members as its servers.
    joined: Joined,
    ranges: NodeRanges,
}

impl StandIn {
    /// `None` if the server starts as usual; what is wrong with its files is reported then.
    pub(super) async fn find(settings: &Settings) -> Option<Self> {
        let data_dir = &settings.node.data_dir;
        let may_have_others = settings.mode == Mode::Server && !auto_restore::sole_marker(data_dir).exists();
        if !settings.agent || !may_have_others || disk::state(data_dir) != DiskState::ReadOnly {
            return None;
        }
        let mut joined = sampan_join::joined(&data_dir.join("tls")).ok()??;
        let ranges = own_node::stored_ranges(&data_dir.join(own_node::RANGES_FILE), settings.port)?;
        let mut config = store::config(data_dir);
        config.keys = joined.sealing_keys().unwrap_or(config.keys);
        let own = joined.key.id().member_id();
        // A card that fails may have damaged the database: then the servers that it joined must do.
        if let Ok(members) = RaftStore::stored_members(config).await {
            let known = |member: sampan_raft::Member| Member {
                id: member.id,
                name: member.name,
                addresses: member.addresses,
                key: KeyId(member.key),
            };
            joined.servers = members.into_iter().map(known).collect();
        }
        joined.servers.retain(|member| member.id != own);
        (!joined.servers.is_empty()).then_some(Self { joined, ranges })
    }

    pub(super) async fn run(
        self,
        settings: &Settings,
        process: &RunningServices,
        stop: &mut Stop,
    ) -> Result<ExitCode, CommandError> {
        process.start(&settings.node);
        let _control = sampan_process::health::ControlSocket::start(
            &settings.node,
            &process.health,
            &process.supervisor,
        );
        tracing::error!(
            "the disk is read-only: this server neither votes nor serves the API, and runs its pods as an agent of the others"
        );
        agent::stand_in(&settings.node, process, self.joined, self.ranges, stop).await
    }
}
