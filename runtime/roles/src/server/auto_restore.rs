//! `--snapshot-auto-restore`: a sole server replaces its damaged database by its newest intact snapshot.
//!
//! A record is written before the database is touched, and completed before the server serves. A start that finds it
//! incomplete restores again, whatever the files look like by then.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_backup::{BackupError, Location, Passphrase};
use sampan_client::{EventType, Recorder};
use sampan_raft::{Peers, RaftConfig, RaftStore, Start};
use sampan_store::{Machine, OpenError, Revision, StorageError};
use sampan_util::bounded;
use sampan_util::error::chain;
use serde::{Deserialize, Serialize};

use super::cluster_secret::ClusterSecret;
use super::open_error::explain;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;
use sampan_config::snapshot_text;

/// The snapshot that the store keeps beside its data.
pub(crate) const LAST_GOOD: &str = "db/last-good.snapshot";
/// The record of the last automatic restore.
const RECORD: &str = "db/restored.json";

/// The content of [`RECORD`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Restore {
    time: Timestamp,
    damage: String,
    /// The cluster's id before the restore, which gives it a new one.
    cluster: String,
    snapshot: String,
    /// When the snapshot was made.
    snapshot_time: Timestamp,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Progress {
    #[serde(rename = "Begun")]
    Started,
    Restored,
    /// The event was recorded.
    Announced,
}

impl fmt::Display for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [time, back] =
            [self.time, self.snapshot_time].map(|time| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
        write!(
            f,
            "at {time} the database went back to {back} ({}), because {}; later writes are lost, and the damaged files are kept in db/damaged-*",
            self.snapshot, self.damage
        )
    }
}

fn read(data_dir: &Path) -> Option<Restore> {
    sampan_util::kept::read_json(&data_dir.join(RECORD))
}

fn write(data_dir: &Path, restore: &Restore) -> Result<(), CommandError> {
    let (path, cannot) =
        (data_dir.join(RECORD), || format!("failed to write {RECORD} in {}", data_dir.display()));
    sampan_util::kept::write_json(&path, restore).with_context(cannot)
}

/// The file that exists only while a server has no other members; see [`RaftConfig::sole_marker`].
pub(crate) fn sole_marker(data_dir: &Path) -> PathBuf {
    data_dir.join(sampan_upgrade::Directory::SOLE)
}

/// The last restore that was completed.
pub fn last(data_dir: &Path) -> Option<Restore> {
    read(data_dir).filter(|restore| restore.progress != Progress::Started)
}

/// The damage for which a restore was begun and not completed.
pub(crate) fn interrupted(data_dir: &Path) -> Option<String> {
    read(data_dir).filter(|restore| restore.progress == Progress::Started).map(|restore| restore.damage)
}

/// Forgets an incomplete restore, because the database was mended in another way.
pub(crate) fn abandon(data_dir: &Path) {
    if interrupted(data_dir).is_some() {
        let path = data_dir.join(RECORD);
        if let Err(error) = std::fs::remove_file(&path).and_then(|()| sampan_util::file::sync_parent(&path)) {
            tracing::warn!(%error, path = %path.display(), "failed to remove the record of an incomplete restore");
        }
    }
}

/// Restores the newest snapshot that can be restored, and opens the store.
pub(crate) async fn restore(
    settings: &Settings,
    config: RaftConfig,
    peers: Arc<dyn Peers>,
    damage: String,
) -> Result<Arc<RaftStore>, CommandError> {
    let data_dir = &settings.node.data_dir;
    let refuse =
        |why: &str| CommandError::new(format!("{damage}; it was not restored automatically, because {why}"));
    let Ok(cluster) = bounded::read_small_string(sole_marker(data_dir)) else {
        return Err(refuse(
            "this server may be one of several: remove it with 'sampan member remove' on another and join again with an \
             empty --data-dir, or run 'sampan snapshot restore'",
        ));
    };
    let (candidates, passphrases) = candidates(settings).await?;
    let earlier = read(data_dir);
    let was_begun = earlier.as_ref().is_some_and(|earlier| earlier.progress == Progress::Started);
    let clusters: Vec<String> = [cluster].into_iter().chain(earlier.map(|earlier| earlier.cluster)).collect();
    let cluster = if was_begun { clusters.last() } else { clusters.first() }.cloned().unwrap_or_default();
    let mut why = "there is no intact snapshot; 'sampan snapshot restore FILE' restores one from elsewhere";
    for location in candidates {
        let Some((snapshot_time, mut contents)) = open(&location, &passphrases, &clusters).await else {
            continue;
        };
        let mut record = Restore {
            time: Timestamp::now(),
            damage: damage.clone(),
            cluster: cluster.clone(),
            snapshot: location.to_string(),
            snapshot_time,
            progress: Progress::Started,
        };
        write(data_dir, &record)?;
        let opened =
            match Machine::rebuild_from(config.store.clone(), Path::new(&record.snapshot), &mut contents)
                .await
            {
                Ok(opened) => opened,
                // An older snapshot is no cure for a full disk.
                Err(OpenError::Snapshot { source: StorageError::NoSpace, .. }) => {
                    why = "the disk is full";
                    break;
                }
                Err(error @ OpenError::Snapshot { .. }) => {
                    tracing::warn!(error = chain(&error), "skipping a snapshot");
                    continue;
                }
                Err(error) => return Err(explain(error.into(), data_dir)),
            };
        let store = RaftStore::open_over(config, opened, Start::Bootstrap, peers).await;
        let store = store.map_err(|error| explain(error, data_dir))?;
        if let Err(error) = super::restored::Restored::record(data_dir, None) {
            tracing::warn!(%error, "failed to record the restore; it may count against the probation of a release");
        }
        record.progress = Progress::Restored;
        write(data_dir, &record)?;
        tracing::warn!("{record}");
        return Ok(store);
    }
    if !was_begun {
        abandon(data_dir);
    }
    Err(refuse(why))
}

/// The snapshots beside the database and those of the schedule, the newest first, with the passphrases that they may have. They
/// are ordered by revision, because clocks may be wrong.
async fn candidates(settings: &Settings) -> Result<(Vec<Location>, Vec<Passphrase>), CommandError> {
    let data_dir = &settings.node.data_dir;
    let scheduled = snapshot_text::of_server(&settings.snapshots)
        .read(&data_dir.join("snapshots"), &|name| std::env::var(name).ok())
        .with_context(|| "invalid settings for scheduled snapshots".to_owned())?;
    let mut found: Vec<(Revision, Location)> = Vec::new();
    let beside = [data_dir.join(LAST_GOOD), sampan_upgrade::Directory::new(data_dir).snapshot()];
    for location in
        beside.iter().filter(|path| path.exists()).flat_map(|path| Location::file(path)).collect::<Vec<_>>()
    {
        match sampan_backup::status(&location, None).await {
            Ok(summary) => found.push((summary.revision, location)),
            Err(error) => tracing::warn!(%location, error = chain(&error), "skipping a snapshot"),
        }
    }
    for place in scheduled.destinations {
        let listed = sampan_backup::list(&place).await.unwrap_or_else(|error| {
            tracing::warn!(%place, error = chain(&error), "failed to list snapshots");
            Vec::new()
        });
        let own = listed.into_iter().filter(|listed| listed.node == settings.node.name);
        found.extend(
            own.map(|listed| (listed.revision, Location { destination: place.clone(), name: listed.name })),
        );
    }
    found.sort_by_key(|(revision, _)| std::cmp::Reverse(*revision));
    let given = scheduled.seal.map(|seal| seal.passphrase);
    let own = ClusterSecret::read(data_dir).ok().map(|secret| secret.passphrase());
    Ok((found.into_iter().map(|(_, location)| location).collect(), given.into_iter().chain(own).collect()))
}

/// Opens a snapshot if it is intact and of this cluster; returns when it was made.
async fn open(
    location: &Location,
    passphrases: &[Passphrase],
    clusters: &[String],
) -> Option<(Timestamp, sampan_backup::Contents)> {
    let skip = |why: String| tracing::warn!(%location, error = why, "skipping a snapshot");
    let summary = sampan_backup::status(location, None).await.map_err(|error| skip(chain(&error))).ok()?;
    // Machines with the same name may share a bucket. The snapshot beside the database names no cluster.
    if summary.cluster.as_ref().is_some_and(|of| !clusters.contains(of)) {
        skip("it is of another cluster".to_owned());
        return None;
    }
    let modified =
        || Timestamp::try_from(std::fs::metadata(location.to_string()).ok()?.modified().ok()?).ok();
    let time = summary.created.or_else(modified)?;
    let mut contents = sampan_backup::open(location, None).await;
    for passphrase in passphrases {
        if matches!(contents, Err(BackupError::PassphraseNeeded | BackupError::PassphraseWrong)) {
            contents = sampan_backup::open(location, Some(passphrase)).await;
        }
    }
    Some((time, contents.map_err(|error| skip(chain(&error))).ok()?))
}

/// Records the event of a restore that has none yet.
pub(crate) fn announce(settings: &Settings, api: &ApiServer) {
    let (data_dir, name) = (&settings.node.data_dir, &settings.node.name);
    let Some(restore) = read(data_dir).filter(|restore| restore.progress == Progress::Restored) else {
        return;
    };
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:restore")), "default");
    let node = ObjectReference {
        kind: Some("Node".to_owned()),
        name: Some(name.clone()),
        uid: Some(name.clone()),
        ..ObjectReference::default()
    };
    Recorder::new(client, "sampan", name).event(
        &node,
        EventType::Warning,
        "DatabaseRestored",
        restore.to_string(),
    );
    // If this fails, the next start records the event again.
    drop(write(data_dir, &Restore { progress: Progress::Announced, ..restore }));
}
