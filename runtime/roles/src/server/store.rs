//! The store in the data directory: which keys are kept in memory only, which are encrypted, and how it is opened.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use sampan_process::running::RunningServices;
use sampan_raft::{OpenError, Peers, RaftConfig, RaftStore, Start};
use sampan_store::{Compare, DurableConfig, Level, LostWrites, Op, Revision, Txn, Urgency};
use sampan_upgrade::Directory;
use sampan_util::{bounded, kept};

use super::open_error::explain;
use super::store_faults::{on_damaged_tables, rebuild_from_others};
use super::{auto_restore, cluster_keys};
use sampan_base::error::CommandError;
use sampan_config::settings::Settings;

/// How often the journal of upgrades is read while it holds the cluster's level.
const HOLD_CHECK: Duration = Duration::from_millis(500);

/// Keys in memory only: leases of nodes, events, and renewals of the etcd API's leases. They are written often and
/// matter little after a restart.
const VOLATILE: [&str; 3] = [
    "/registry/coordination.k8s.io/leases/kube-node-lease/",
    "/registry/core/events/",
    sampan_store::LEASE_RENEWALS,
];
/// Keys whose values are encrypted on the disk.
const SEALED: [&str; 2] = ["/registry/core/secrets/", sampan_join::SEALED_PREFIX];

/// Keys whose changes tell what runs.
const STATUSES: [&str; 4] = [
    "/registry/core/nodes/",
    "/registry/core/pods/",
    "/registry/core/endpoints/",
    "/registry/discovery.k8s.io/endpointslices/",
];
/// A volume's directory is removed only after the volume has been marked as released.
pub(super) const VOLUMES: &str = "/registry/core/persistentvolumes/";

/// The leases of operators. Those of nodes are volatile.
const LEASES: &str = "/registry/coordination.k8s.io/leases/";

/// What a transaction may use of a full disk's last space.
fn urgency(txn: &Txn) -> Urgency {
    const DELETED: &[u8] = b"\"deletionTimestamp\":";
    let creates =
        txn.compares.iter().any(|it| matches!(it, Compare::ModRevision { revision: Revision(0), .. }));
    let Some(Op::Put { key, value }) = txn.success.iter().find(|op| matches!(op, Op::Put { .. })) else {
        let deletes = |op: &Op| matches!(op, Op::Delete { .. } | Op::Revoke { .. });
        return if !txn.success.is_empty() && txn.success.iter().all(deletes) {
            Urgency::Cleanup
        } else {
            Urgency::Ordinary
        };
    };
    if txn.success.iter().any(|op| matches!(op, Op::Delete { .. })) {
        Urgency::Cleanup
    } else if key.starts_with(b"/sampan/") {
        // A server's start may have to record its address.
        Urgency::Status
    } else if creates {
        Urgency::Ordinary
    } else if key.starts_with(VOLUMES.as_bytes()) || value.windows(DELETED.len()).any(|part| part == DELETED)
    {
        Urgency::Cleanup
    } else if key.starts_with(LEASES.as_bytes()) {
        Urgency::Renewal
    } else if STATUSES.iter().any(|prefix| key.starts_with(prefix.as_bytes())) {
        Urgency::Status
    } else {
        Urgency::Ordinary
    }
}

/// The configuration of a data directory's store.
pub fn config(data_dir: &Path) -> DurableConfig {
    let prefixes =
        |texts: &[&'static str]| texts.iter().map(|text| Bytes::from_static(text.as_bytes())).collect();
    let mut config = DurableConfig::new(data_dir.join("db"));
    let memory = sampan_resources::MemoryPlan::of_this_machine();
    config.checkpoint_bytes = usize::try_from(memory.store_overlay()).unwrap_or(config.checkpoint_bytes);
    config.redb_cache_bytes = usize::try_from(memory.store_cache()).unwrap_or(config.redb_cache_bytes);
    config.volatile_prefixes = prefixes(&VOLATILE);
    config.sealed_prefixes = prefixes(&SEALED);
    config.urgency = Some(urgency);
    config.keys = cluster_keys::sealing_keys(data_dir);
    config
}

/// Opens a server's store. It holds the cluster's level while this server's upgrade is undecided. A damaged database is
/// rebuilt from the other servers, or restored if the settings allow that.
pub(crate) async fn open(
    settings: &Settings,
    process: &RunningServices,
    mut config: RaftConfig,
    start: Start,
    peers: Arc<dyn Peers>,
) -> Result<Arc<RaftStore>, CommandError> {
    let data_dir = &settings.node.data_dir;
    let upgrades = Directory::new(data_dir);
    config.held_level = upgrades.held_level().map(Level::of_number);
    config.sole_marker = Some(auto_restore::sole_marker(data_dir));
    let is_held = config.held_level.is_some();
    // What a version on trial takes for damage may be its own fault, which a rollback mends without losing writes.
    let may_restore = settings.snapshots.snapshot_auto_restore && !is_held;
    let is_sole = auto_restore::sole_marker(data_dir).exists();
    if (is_sole || start == Start::ForceNew) && !is_held {
        config.store.lost_writes = LostWrites::Accept;
    }
    let own_dir = data_dir.clone();
    config.store.on_damage = Some(Arc::new(move |error| on_damaged_tables(&own_dir, may_restore, error)));
    if may_restore && let Some(damage) = auto_restore::interrupted(data_dir) {
        return Box::pin(auto_restore::restore(settings, config, peers, damage)).await;
    }
    let store = match RaftStore::open(config.clone(), start, Arc::clone(&peers)).await {
        Ok(store) => store,
        Err(error) => {
            let OpenError::Store(sampan_store::OpenError::Corrupt { path, why, .. }) = &error else {
                return Err(explain(error, data_dir));
            };
            let damage = format!("{} is damaged: {why}", path.display());
            if !is_sole && !is_held && start != Start::ForceNew {
                let rebuilt =
                    Box::pin(rebuild_from_others(process, config.clone(), Arc::clone(&peers), &damage)).await;
                if let Some(store) = rebuilt.map_err(|error| explain(error, data_dir))? {
                    kept::repaired_by(path, why, "the database is rebuilt from the others");
                    return Ok(store);
                }
            }
            if may_restore {
                return Box::pin(auto_restore::restore(settings, config, peers, damage)).await;
            }
            return Err(explain(error, data_dir));
        }
    };
    auto_restore::abandon(data_dir);
    if is_held {
        sampan_util::spawn(release_level(upgrades, Arc::downgrade(&store)));
    }
    Ok(store)
}

/// Lets the cluster's level rise once this server's upgrade is confirmed.
async fn release_level(upgrades: Directory, store: Weak<RaftStore>) {
    while upgrades.last_upgrade().is_none_or(|upgrade| upgrade.state != sampan_upgrade::State::Confirmed) {
        tokio::time::sleep(HOLD_CHECK).await;
    }
    if let Some(store) = store.upgrade() {
        store.release_level();
    }
}

/// The level of a database, without opening it: another process may have it open.
pub fn level(data_dir: &Path) -> Option<Level> {
    let text = bounded::read_small_string(data_dir.join("db/format")).ok()?;
    text.split_whitespace().next_back()?.parse().ok().map(Level::of_format)
}

/// Refuses a database of a newer level than `known`.
pub fn check_format(data_dir: &Path, known: Level) -> Result<(), CommandError> {
    match level(data_dir) {
        Some(found) if found > known => Err(CommandError::new(format!(
            "the database is at level {found}, and this version supports levels up to {known}"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_get_the_last_space_and_statuses_some_of_it() {
        let put = |key: &'static str, revision, value: &'static str| Txn {
            compares: vec![Compare::ModRevision { key: key.into(), revision: Revision(revision) }],
            success: vec![Op::Put { key: key.into(), value: value.into() }],
            failure: Vec::new(),
        };
        let delete = Op::Delete { key: "/registry/core/configmaps/a/b".into(), end: None };
        for (txn, expected) in [
            (put("/registry/core/pods/a/b", 0, "{}"), Urgency::Ordinary),
            (put("/registry/core/configmaps/a/b", 7, "{}"), Urgency::Ordinary),
            (put("/registry/core/pods/a/b", 7, "{}"), Urgency::Status),
            (put("/registry/apps/deployments/a/b", 7, r#"{"deletionTimestamp":"2026"}"#), Urgency::Cleanup),
            (put("/registry/core/persistentvolumes/b", 7, "{}"), Urgency::Cleanup),
            (Txn { compares: Vec::new(), success: vec![delete], failure: Vec::new() }, Urgency::Cleanup),
        ] {
            assert_eq!(urgency(&txn), expected, "{txn:?}");
        }
    }

    #[test]
    fn a_version_is_too_old_for_a_database_of_a_newer_level() {
        let data = tempfile::tempdir().unwrap();
        check_format(data.path(), Level::OLDEST).unwrap();
        std::fs::create_dir(data.path().join("db")).unwrap();
        std::fs::write(data.path().join("db/format"), "sampan-store 3\n").unwrap();
        check_format(data.path(), Level::BATCHES).unwrap();
        assert!(check_format(data.path(), Level::OLDEST).unwrap_err().to_string().contains("level 2"));
    }
}
