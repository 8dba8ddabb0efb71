//! What the runtime keeps of a container that has ended. Finished pods may stay in any number, so this has none of a
//! container's threads, files and configuration.

use std::sync::{Arc, Weak};

use sampan_cri::{ContainerCounters, ContainerStats, ContainerStatus};

use super::linked::LinkedContainer;
use crate::account::Account;
use crate::container::problems::Problems;

/// See the module's description.
pub(super) struct EndedContainer {
    pub status: ContainerStatus,
    pub counters: ContainerCounters,
    pub declares_unready: bool,
    /// Its last change may be published after its end.
    pub problems: Option<Problems>,
    stats: ContainerStats,
    /// Its commands and blocked calls may hold memory after its end.
    account: Weak<Account>,
}

impl EndedContainer {
    /// A container of this run of the node.
    pub(super) fn of(linked: &LinkedContainer) -> Self {
        Self {
            status: linked.container.status(),
            counters: linked.counters(),
            declares_unready: linked.declares_unready(),
            problems: Some(linked.container.problems.clone()),
            stats: linked.stats(),
            account: Arc::downgrade(&linked.container.account),
        }
    }

    /// A container of an earlier run of the node.
    pub(super) fn recovered(status: ContainerStatus) -> Self {
        Self {
            status,
            counters: ContainerCounters::default(),
            declares_unready: false,
            problems: None,
            stats: ContainerStats::default(),
            account: Weak::new(),
        }
    }

    /// Its resource usage.
    pub(super) fn stats(&self) -> ContainerStats {
        let memory_bytes = self.account.upgrade().map_or(0, |account| account.used());
        ContainerStats { memory_bytes, ..self.stats }
    }
}
