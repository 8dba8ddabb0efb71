//! The store in the data directory: which keys are kept in memory only, which are encrypted, and the messages if
//! it cannot be opened.

use std::path::Path;

use bytes::Bytes;
use sampan_store::{DurableConfig, Level, Machine, Revision, StorageError};
use tokio::io::AsyncRead;

use crate::cluster_keys;
use crate::error::{CommandError, Doing};

/// Keys in memory only: leases of nodes, events, and renewals of the etcd API's leases. They are written often and
/// matter little after a restart.
const VOLATILE: [&str; 3] = [
    "/registry/coordination.k8s.io/leases/kube-node-lease/",
    "/registry/core/events/",
    sampan_etcd::RENEWALS,
];
/// Keys whose values are encrypted on the disk.
const SEALED: [&str; 2] = ["/registry/core/secrets/", sampan_join::SEALED_PREFIX];

/// The configuration of a data directory's store.
pub(crate) fn config(data_dir: &Path) -> DurableConfig {
    let prefixes =
        |texts: &[&'static str]| texts.iter().map(|text| Bytes::from_static(text.as_bytes())).collect();
    let mut config = DurableConfig::new(data_dir.join("db"));
    config.volatile_prefixes = prefixes(&VOLATILE);
    config.sealed_prefixes = prefixes(&SEALED);
    config.keys = cluster_keys::sealing_keys(data_dir);
    config
}

/// Replaces the store's state by a snapshot's; the old one is moved aside.
pub(crate) async fn rebuild(
    data_dir: &Path,
    snapshot: &mut (dyn AsyncRead + Send + Unpin),
    name: &str,
) -> Result<Revision, CommandError> {
    let opened = Machine::rebuild_from(config(data_dir), Path::new(name), snapshot).await;
    let opened = opened.map_err(|error| explain(error.into(), data_dir))?;
    let revision = opened.machine.revision();
    let machine = opened.machine;
    machine.finish().await;
    let ended = tokio::task::spawn_blocking(move || machine.halt()).await;
    ended.doing(|| "the database cannot be closed".to_owned())?;
    Ok(revision)
}

/// How to open the directory of a cluster at level `found` if this process supports only levels up to `known`.
fn newer_format(found: Level, known: Level) -> String {
    if known < Level::NEWEST && found <= Level::NEWEST {
        return format!(
            "its cluster has changed to level {found}, which cannot be reverted: leave out --emulated-version"
        );
    }
    "use the newer sampan that wrote it".to_owned()
}

/// Whether a snapshot could not be used because its values are encrypted with keys that this server does not have.
fn lacks_keys(error: &StorageError) -> bool {
    sampan_util::error::chain(error).contains("sealed with key")
}

/// A message in one line that says why the store cannot be opened, and how to correct it.
pub(crate) fn explain(error: sampan_raft::OpenError, data_dir: &Path) -> CommandError {
    use sampan_store::OpenError as Store;
    let mend = match &error {
        sampan_raft::OpenError::Store(Store::Corrupt { last_good_snapshot: Some(snapshot), .. }) => format!(
            "'sampan snapshot restore {} --data-dir {}' restores it",
            snapshot.display(),
            data_dir.display()
        ),
        sampan_raft::OpenError::Store(Store::Corrupt { last_good_snapshot: None, .. }) => {
            format!(
                "'sampan snapshot restore FILE --data-dir {}' restores a snapshot",
                data_dir.display()
            )
        }
        sampan_raft::OpenError::Store(Store::Locked { .. }) => {
            "stop it, or name another directory with --data-dir".to_owned()
        }
        sampan_raft::OpenError::Store(Store::NewerFormat { found, supported, .. }) => {
            newer_format(Level::of_format(*found), Level::of_format(*supported))
        }
        sampan_raft::OpenError::Store(Store::Keys { .. }) => {
            "put back a copy with mode 600 (each server of the cluster has one), or restore a snapshot that was saved \
             with --passphrase-file: 'sampan snapshot restore FILE --passphrase-file FILE --on-other-keys replace'"
                .to_owned()
        }
        sampan_raft::OpenError::Foreign { .. } => format!(
            "{} is not the key with which this server joined: put back a copy, or run 'sampan member remove NAME' on \
             another server and join again with an empty --data-dir",
            data_dir.join("tls").join(sampan_join::KEY_FILE).display()
        ),
        sampan_raft::OpenError::Store(Store::NoSpace { .. }) => "free some disk space".to_owned(),
        sampan_raft::OpenError::Store(Store::Snapshot { source, .. }) if lacks_keys(source) => {
            "restore it where the keys of its cluster are, or restore one that was saved with --passphrase-file, which \
             contains them"
                .to_owned()
        }
        _ => "name another directory with --data-dir".to_owned(),
    };
    CommandError::new(format!("{}; {mend}", sampan_util::error::chain(&error)))
}
