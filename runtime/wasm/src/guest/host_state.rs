//! What the instances of a container share through the interfaces beyond WASI.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use sampan_cri::ContainerEvent;
use tokio::sync::{OnceCell, broadcast};

use super::holders::Granted;
use super::idle::IdleEngines;
use super::lifecycle::Lifecycle;
use super::program::{LoadError, Program, RunMode};
use crate::mqtt::Publishers;

/// Compiles and links the guest that runs SQLite.
pub(crate) type SqliteLoader =
    Box<dyn Fn() -> BoxFuture<'static, Result<Arc<Program>, LoadError>> + Send + Sync>;

/// The guest that runs SQLite cannot be compiled or linked.
#[derive(Debug, thiserror::Error)]
#[error("failed to load SQLite")]
pub(crate) struct SqliteLoadError(#[source] LoadError);

/// See the module's description.
pub(crate) struct HostState {
    /// Readiness and grace period.
    pub lifecycle: Lifecycle,
    /// The connections on which they publish MQTT messages.
    pub publishers: Publishers,
    /// The lowest level of `wasi:logging` that they write, and when that was read.
    pub log_level: Mutex<Option<(usize, Instant)>>,
    /// The interfaces of the embedding program that the container is granted.
    pub custom: Option<Granted>,
    /// The instances of SQLite that have no connection.
    pub idle_sqlite: IdleEngines,
    /// How many of their statements were slow.
    pub slow_statements: AtomicU64,
    load_sqlite: SqliteLoader,
    sqlite: OnceCell<Arc<Program>>,
}

impl HostState {
    /// The state for a container of this program; `None` if it has no triggers, and can use none of these interfaces.
    pub(crate) fn of(
        program: &Arc<Program>,
        events: &broadcast::Sender<ContainerEvent>,
        load_sqlite: SqliteLoader,
        custom: Option<Granted>,
    ) -> Option<Arc<Self>> {
        let has_triggers = program.config.application.is_some() || matches!(program.run, RunMode::Reactor);
        if !has_triggers && custom.is_none() && !program.components().any(|component| component.imports.any) {
            return None;
        }
        // A handler has no instance before its first request, and gets no request before it is ready.
        let ready = !program.imports.readiness || program.command().is_none();
        Some(Arc::new(Self {
            lifecycle: Lifecycle::new(ready, events.clone()),
            publishers: Publishers::default(),
            log_level: Mutex::default(),
            custom,
            idle_sqlite: IdleEngines::default(),
            slow_statements: AtomicU64::new(0),
            load_sqlite,
            sqlite: OnceCell::new(),
        }))
    }

    /// How many statements were slow; `None` if the container has used no database.
    pub(crate) fn count_slow_statements(&self) -> Option<u64> {
        self.sqlite.initialized().then(|| self.slow_statements.load(std::sync::atomic::Ordering::Relaxed))
    }

    /// The guest that runs SQLite; the first call loads it.
    ///
    /// # Errors
    /// When it cannot be compiled.
    pub(crate) async fn sqlite(&self) -> Result<Arc<Program>, SqliteLoadError> {
        let loaded = self.sqlite.get_or_try_init(&self.load_sqlite).await;
        loaded.cloned().map_err(SqliteLoadError)
    }
}
