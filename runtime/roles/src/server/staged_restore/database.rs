//! Replaces the database by the state of a staged snapshot.

use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use sampan_store::{Machine, OpenError, RangeRequest, Revision};
use serde::{Deserialize, Serialize};

use crate::server::open_error::explain;
use crate::server::{auto_restore, store};
use sampan_base::error::{CommandError, WithContext};

/// What a restored database has.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Rebuilt {
    pub(super) revision: Revision,
    /// Its volumes; `None` if they cannot be read without the server's encryption configuration.
    pub(super) volumes: Option<Vec<PersistentVolume>>,
}

/// Why a restore has stopped.
pub(super) enum RebuildError {
    /// The database is still the old one.
    Unchanged(CommandError),
    /// It may have been replaced.
    Interrupted(CommandError),
}

impl From<CommandError> for RebuildError {
    fn from(error: CommandError) -> Self {
        Self::Interrupted(error)
    }
}

impl From<RebuildError> for CommandError {
    fn from(error: RebuildError) -> Self {
        match error {
            RebuildError::Unchanged(error) | RebuildError::Interrupted(error) => error,
        }
    }
}

/// Replaces the store's state by that of the snapshot with this name; the old one is moved aside.
pub(super) async fn rebuild(
    data_dir: &Path,
    snapshot: std::fs::File,
    name: &str,
) -> Result<Rebuilt, RebuildError> {
    let mut snapshot = tokio::io::BufReader::new(tokio::fs::File::from_std(snapshot));
    let opened = Machine::rebuild_from(store::config(data_dir), Path::new(name), &mut snapshot).await;
    let machine = match opened {
        Ok(opened) => opened.machine,
        Err(error @ (OpenError::Unusable { .. } | OpenError::Corrupt { .. } | OpenError::NoSpace { .. })) => {
            return Err(RebuildError::Interrupted(explain(error.into(), data_dir)));
        }
        Err(error) => return Err(RebuildError::Unchanged(explain(error.into(), data_dir))),
    };
    auto_restore::abandon(data_dir);
    let revision = machine.revision();
    let stored = machine.range(RangeRequest::prefix(store::VOLUMES)).await.ok();
    let volumes = stored
        .and_then(|stored| stored.kvs.iter().map(|pair| serde_json::from_slice(&pair.value).ok()).collect());
    // Otherwise the next start would wait for the former cluster to add this server.
    let reset = machine.set_joining(None);
    machine.finish().await;
    let ended = tokio::task::spawn_blocking(move || machine.halt()).await;
    ended.with_context(|| "the database cannot be closed".to_owned())?;
    reset.with_context(|| "failed to record that this server no longer joins a cluster".to_owned())?;
    Ok(Rebuilt { revision, volumes })
}
