//! A container together with its program. A guest refers to its container, so the container itself holds nothing that
//! refers to guests.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use sampan_cri::{ContainerCounters, ContainerStats};

use crate::container::{Container, Termination};
use crate::guest::HostState;
use crate::guest::program::Program;
use crate::record::Records;

/// See the module's description.
pub(super) struct LinkedContainer {
    pub container: Arc<Container>,
    /// What its instances share; see [`HostState::of`].
    pub host: Option<Arc<HostState>>,
    program: Mutex<Option<Arc<Program>>>,
}

impl LinkedContainer {
    pub(super) fn new(container: Container, host: Option<Arc<HostState>>, program: Arc<Program>) -> Self {
        Self { container: Arc::new(container), host, program: Mutex::new(Some(program)) }
    }

    /// Its linked image; `None` after its end.
    pub(super) fn program(&self) -> Option<Arc<Program>> {
        self.program.lock().clone()
    }

    /// Its resource usage.
    pub(super) fn stats(&self) -> ContainerStats {
        let container = &self.container;
        let serves_http = self.program().is_some_and(|program| program.serves_http());
        ContainerStats {
            cpu_nanos: container.account.cpu.used(),
            memory_bytes: container.account.used(),
            memory_peak_bytes: container.account.peak(),
            log_bytes: container.log.bytes_on_disk(),
            requests: if serves_http { Some(container.requests.count()) } else { None },
        }
    }

    /// Its CPU throttling, network traffic and slow statements.
    pub(super) fn counters(&self) -> ContainerCounters {
        let slow_statements = self.host.as_ref().and_then(|host| host.count_slow_statements());
        ContainerCounters { slow_statements, ..self.container.counters() }
    }

    /// Whether its program says that it is not ready.
    pub(super) fn declares_unready(&self) -> bool {
        self.host.as_ref().is_some_and(|host| !host.lifecycle.is_ready())
    }

    /// Whether it would end within moments if it were asked to now: a command that cannot notice the request and serves
    /// no client, or a handler without long requests.
    pub(super) async fn stops_promptly(&self) -> bool {
        match self.program() {
            Some(program) if program.command().is_some() => {
                let notices_stop = program.imports.shutdown || self.container.stdin.awaited();
                !notices_stop && !self.container.exchanges.are_under_way(Instant::now())
            }
            _ => self.container.requests.are_short().await,
        }
    }

    /// Records its end, and lets go of its program. The caller sends the event.
    pub(super) async fn finish(&self, ended: Termination, records: &Records) {
        self.container.threads.await_visits().await;
        let ended = self.container.sync_volumes(ended).await;
        self.container.close_log(&ended).await;
        // This comes before its files are removed: a command that fails for lack of them then counts as killed.
        self.program.lock().take();
        self.container.finish(ended, records).await;
    }
}
