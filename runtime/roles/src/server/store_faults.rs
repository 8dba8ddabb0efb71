//! What a server does when its database is damaged, or when writes to it fail.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_base::error::CommandError;
use sampan_process::running::RunningServices;
use sampan_process::standalone;
use sampan_raft::{OpenError, Peers, RaftConfig, RaftStore};
use sampan_store::StorageError;
use sampan_util::kept;

use super::auto_restore;

/// Rebuilds a damaged database from the other servers, and says meanwhile which ones it waits for.
pub(super) async fn rebuild_from_others(
    process: &RunningServices,
    config: RaftConfig,
    peers: Arc<dyn Peers>,
    damage: &str,
) -> Result<Option<Arc<RaftStore>>, OpenError> {
    let (dir, logged) = (config.store.dir.clone(), Mutex::new(String::new()));
    let waiting = |silent: &[&str]| {
        let message = format!(
            "{damage}; it is rebuilt when these servers respond: {}. If they are lost, restore a snapshot, or start an \
             intact server with --force-new-cluster",
            silent.join(", ")
        );
        if std::mem::replace(&mut *logged.lock(), message.clone()) != message {
            process.supervisor.waiting(&message);
            // The rebuild changes the directory, which ends the finding.
            kept::lost_as(&dir, message);
        }
    };
    RaftStore::rebuild_from_others(config, peers, &waiting).await
}

/// Responds to tables that are found damaged or unreadable while the server runs.
pub(super) fn on_damaged_tables(data_dir: &Path, may_restore: bool, error: &StorageError) {
    let why = sampan_util::error::chain(error);
    // After a read has failed, the tables refuse all others until they are opened again. A sole server that has only met a
    // damaged record goes on with the rest: its next start would stop its pods too.
    let has_cure =
        may_restore || !auto_restore::sole_marker(data_dir).exists() || matches!(error, StorageError::Io(_));
    if !has_cure || standalone::installed().is_none() {
        let tables = data_dir.join("db/state.redb");
        // The file changes with each checkpoint, and the finding must stand until the next start.
        kept::lost_as(&data_dir.join("db/lock"), kept::describe_loss(&tables, why));
    } else if !standalone::is_restarting() {
        tracing::error!(why, "the database is damaged; restarting to repair it");
        standalone::restart();
    }
}

/// Restarts the service when its store has failed: the start reads from the device what is really there. Never returns.
pub(super) async fn restart_after_failure<T>(store: &RaftStore) -> T {
    let why = store.failed().await;
    // On a read-only disk, `disk::follow` decides.
    if standalone::installed().is_some() && !store.is_read_only() {
        tracing::error!(why, "the database has failed; restarting to open it again");
        standalone::restart();
    }
    std::future::pending().await
}

/// The error with which a process that cannot restart itself ends when its store has failed.
pub(super) async fn failure_without_restart(store: &RaftStore) -> CommandError {
    let why = store.failed().await;
    if standalone::installed().is_some() || store.is_read_only() {
        std::future::pending::<()>().await;
    }
    CommandError::new(format!("the database has failed: {why}; the next start opens it again"))
}

/// The check of `/readyz` that the last write has succeeded.
pub(super) fn health_check(store: &Arc<RaftStore>) -> sampan_apiserver::HealthCheck {
    let store = Arc::downgrade(store);
    let passes = Arc::new(move || store.upgrade().is_some_and(|store| store.write_error().is_none()));
    sampan_apiserver::HealthCheck { name: "store-writes", passes }
}
