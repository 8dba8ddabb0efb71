//! The scheduled backups at one destination: whose they are, and what each lacks.
//!
//! A backup with unsound parts has a *mark* beside it: a file with a line for each such part, with a hash of its name. The mark is
//! written before the backup gets its name, so no crash makes a backup look better than it is.

use std::collections::{BTreeSet, HashMap};

use sampan_util::error::chain;
use sha2::{Digest as _, Sha256};

use crate::open::cluster_of;
use crate::{BackupError, BackupName, Destination, Existing, Listed, Location};

/// The suffix of a mark's name.
const MARK: &str = ".incomplete";
/// The most bytes that are read of a mark.
const MAX_MARK: u64 = 1 << 20;

/// A backup at a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// What its name tells, and its size.
    pub listed: Listed,
    /// Whether this cluster has made it. A restore begins a new cluster.
    pub is_own: bool,
    /// The lines of its mark.
    pub(super) lacks: BTreeSet<String>,
}

impl Stored {
    /// Whether all its parts were saved, and each as of one moment.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.lacks.is_empty()
    }
}

/// See the module.
pub struct Catalog {
    destination: Destination,
    cluster: String,
    /// The clusters of the backups, by their headers; `None` for a file that has none.
    clusters: HashMap<String, Option<String>>,
}

impl Catalog {
    /// The catalog of a destination, as the cluster with this ID sees it.
    #[must_use]
    pub fn new(destination: Destination, cluster: String) -> Self {
        Self { destination, cluster, clusters: HashMap::new() }
    }

    /// The backups, the newest first.
    ///
    /// # Errors
    /// When the destination or a mark cannot be read.
    pub async fn list(&mut self) -> Result<Vec<Stored>, BackupError> {
        let entries = self.destination.entries().await?;
        self.clusters.retain(|name, _| entries.iter().any(|entry| entry.name == *name));
        let mut stored = Vec::new();
        for listed in crate::open::scheduled(&entries) {
            let mark = mark_of(&self.destination.at(&listed.name));
            let has_mark = entries.iter().any(|entry| entry.name == mark.name);
            let lacks = if has_mark { read_mark(&mark).await? } else { BTreeSet::new() };
            let is_own = self.read_cluster(&listed.name).await.as_ref() == Some(&self.cluster);
            stored.push(Stored { listed, is_own, lacks });
        }
        Ok(stored)
    }

    /// Deletes a scheduled backup with its mark. One that is gone already is no error.
    ///
    /// # Errors
    /// When the name is not that of a scheduled backup, or the destination refuses.
    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        if name.contains('/') || BackupName::parse(name).is_none() {
            return Err(BackupError::setting(format!("{name:?} is not the name of a scheduled backup")));
        }
        let backup = self.destination.at(name);
        for location in [&backup, &mark_of(&backup)] {
            match location.delete().await {
                Ok(()) | Err(BackupError::Missing { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        tracing::info!(location = %backup, "deleted a backup");
        Ok(())
    }

    async fn read_cluster(&mut self, name: &str) -> Option<String> {
        if let Some(known) = self.clusters.get(name) {
            return known.clone();
        }
        let location = self.destination.at(name);
        let cluster = match cluster_of(&location).await {
            Ok(cluster) => cluster,
            // It was deleted meanwhile.
            Err(BackupError::Missing { .. }) => return None,
            Err(error @ (BackupError::Unsound { .. } | BackupError::Newer { .. })) => {
                tracing::warn!(%location, error = chain(&error), "ignoring a file that is not a usable backup");
                None
            }
            // An archived object, or one that these keys may not read. The next listing tries it again.
            Err(error) => {
                tracing::warn!(%location, error = chain(&error), "failed to read a backup; it is neither counted nor deleted");
                return None;
            }
        };
        self.clusters.insert(name.to_owned(), cluster.clone());
        cluster
    }
}

pub(super) fn mark_of(backup: &Location) -> Location {
    backup.destination.at(format!("{}{MARK}", backup.name))
}

/// Writes the mark of a backup that lacks the parts with these names.
pub(super) async fn write_mark(backup: &Location, parts: &[String]) -> Result<(), BackupError> {
    let line = |name: &String| sampan_util::hex::encode(&Sha256::digest(name)) + "\n";
    let lines: String = parts.iter().map(line).collect();
    let mark = mark_of(backup);
    // An upload in parts would ask for the memory of a whole one, while that of the backup holds its own.
    if let Destination::Bucket(bucket) = &mark.destination {
        return bucket.put(&mark.name, lines.into()).await;
    }
    let mut file = mark.create(Existing::Replace).await?;
    file.write(lines.into()).await?;
    file.commit().await
}

async fn read_mark(mark: &Location) -> Result<BTreeSet<String>, BackupError> {
    let read = sampan_util::bounded::read_to_end_async(mark.read().await?, MAX_MARK).await;
    let bytes = read.map_err(|error| BackupError::io("reading", mark, error))?;
    Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}
