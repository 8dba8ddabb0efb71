//! The scheduled backups at one destination: whose they are, and what each lacks.
//!
//! A backup with unsound parts has a *mark* beside it: a file with a line for each such part, with a hash of its name. The mark is
//! written before the backup gets its name, so no crash makes a backup look better than it is.

use std::collections::{BTreeSet, HashMap};

use sampan_util::error::chain;
use sha2::{Digest as _, Sha256};

use crate::destination::Entry;
use crate::format::Header;
use crate::open::header_of;
use crate::{BackupError, BackupName, Destination, Existing, Listed, Location, shared_file};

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
    /// Whether it was saved with parts.
    pub(super) has_parts: bool,
    /// The lines of its mark, and a word for each other thing that a new machine would miss.
    pub(super) lacks: BTreeSet<String>,
}

/// What a sound backup has. The user may have chosen to leave either out.
#[derive(Clone, Copy, Debug)]
pub struct Required {
    /// The cluster's keys.
    pub keys: bool,
    /// Parts.
    pub parts: bool,
}

impl Stored {
    /// Whether it has all that is [required](Required), and each part as of one moment.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.lacks.is_empty()
    }
}

/// See the module.
pub struct Catalog {
    destination: Destination,
    cluster: String,
    required: Required,
    /// The headers of the files; `None` for a file that has none.
    headers: HashMap<String, Option<Header>>,
}

impl Catalog {
    /// The catalog of a destination, as the cluster with this ID sees it.
    #[must_use]
    pub fn new(destination: Destination, cluster: String, required: Required) -> Self {
        Self { destination, cluster, required, headers: HashMap::new() }
    }

    /// The backups, the newest first.
    ///
    /// # Errors
    /// When the destination or a mark cannot be read.
    pub async fn list(&mut self) -> Result<Vec<Stored>, BackupError> {
        let entries = self.destination.entries().await?;
        self.headers.retain(|name, _| entries.iter().any(|entry| entry.name == *name));
        let mut stored = Vec::new();
        for listed in crate::open::scheduled(&entries) {
            let mark = mark_of(&self.destination.at(&listed.name));
            let exists = |name: &str| entries.iter().any(|entry| entry.name == name);
            let mut lacks = if exists(&mark.name) { read_mark(&mark).await? } else { BTreeSet::new() };
            let Ok(Some(header)) = self.header(&listed.name).await else {
                lacks.insert("header".to_owned());
                stored.push(Stored { listed, is_own: false, has_parts: false, lacks });
                continue;
            };
            if self.required.keys && header.private.is_none() {
                lacks.insert("keys".to_owned());
            }
            if self.required.parts && !header.parts {
                lacks.insert("parts".to_owned());
            }
            lacks.extend(header.shared.into_iter().filter(|id| !exists(&shared_file::name(id))));
            stored.push(Stored {
                listed,
                is_own: header.cluster == self.cluster,
                has_parts: header.parts,
                lacks,
            });
        }
        Ok(stored)
    }

    /// Deletes a scheduled backup with its mark, and the shared files that only it needs. One that is gone already is no error.
    ///
    /// # Errors
    /// When the name is not that of a scheduled backup, or the destination refuses.
    pub async fn delete(&mut self, name: &str) -> Result<(), BackupError> {
        if name.contains('/') || BackupName::parse(name).is_none() {
            return Err(BackupError::setting(format!("{name:?} is not the name of a scheduled backup")));
        }
        let shared = self.header(name).await.ok().flatten().map(|header| header.shared).unwrap_or_default();
        let backup = self.destination.at(name);
        for location in [&backup, &mark_of(&backup)] {
            match location.delete().await {
                Ok(()) | Err(BackupError::Missing { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        tracing::info!(location = %backup, "deleted a backup");
        if shared.is_empty() {
            return Ok(());
        }
        self.delete_shared(&|id| shared.iter().any(|own| own == id)).await
    }

    /// Deletes the shared files that no backup needs, among those whose IDs `may_go`. Another cluster may be about to need the rest.
    pub(super) async fn delete_shared(
        &mut self,
        may_go: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BackupError> {
        let entries = self.destination.entries().await?;
        let ids = entries.iter().filter_map(|entry| shared_file::id(&entry.name));
        let mut unused: BTreeSet<&str> = ids.filter(|id| may_go(id)).collect();
        // A user may have renamed a backup to keep it. Those are read only if the scheduled ones leave a file unused.
        let mut others: Vec<&Entry> =
            entries.iter().filter(|entry| shared_file::id(&entry.name).is_none()).collect();
        others.sort_by_key(|entry| BackupName::parse(&entry.name).is_none());
        for entry in others {
            if unused.is_empty() {
                break;
            }
            match self.header(&entry.name).await {
                Ok(header) => {
                    unused.retain(|id| header.iter().flat_map(|header| &header.shared).all(|used| used != id))
                }
                Err(error) => {
                    tracing::warn!(
                        name = entry.name,
                        error = chain(&error),
                        "failed to read a file that may be a backup, so no shared file is deleted"
                    );
                    return Ok(());
                }
            }
        }
        for id in unused {
            self.destination.at(shared_file::name(id)).delete().await?;
        }
        Ok(())
    }

    /// The header of a file; `None` if it is gone or is no backup.
    async fn header(&mut self, name: &str) -> Result<Option<Header>, BackupError> {
        if let Some(known) = self.headers.get(name) {
            return Ok(known.clone());
        }
        let location = self.destination.at(name);
        let is_scheduled = BackupName::parse(name).is_some();
        let header = match header_of(&location).await {
            Ok(header) => header,
            // It was deleted meanwhile.
            Err(BackupError::Missing { .. }) => return Ok(None),
            Err(error @ BackupError::Unsound { .. }) => {
                if is_scheduled {
                    tracing::warn!(%location, error = chain(&error), "ignoring a file that is not a usable backup");
                }
                None
            }
            // An archived object, one of a newer version, or one that these keys may not read. The next listing tries it again.
            Err(error) => {
                if is_scheduled {
                    tracing::warn!(%location, error = chain(&error), "failed to read a backup; it is neither counted nor deleted");
                }
                return Err(error);
            }
        };
        self.headers.insert(name.to_owned(), header.clone());
        Ok(header)
    }
}

/// Whether a backup has a mark, or lacks one of its shared files. That takes no passphrase to tell.
pub async fn is_incomplete(backup: &Location) -> bool {
    let header = header_of(backup).await.ok().flatten();
    for id in header.iter().flat_map(|header| &header.shared) {
        if !backup.destination.at(shared_file::name(id)).exists().await {
            return true;
        }
    }
    mark_of(backup).exists().await
}

/// The line of a mark for what has this name.
pub(super) fn line_of(name: &str) -> String {
    sampan_util::hex::encode(&Sha256::digest(name))
}

pub(super) fn mark_of(backup: &Location) -> Location {
    backup.destination.at(format!("{}{MARK}", backup.name))
}

/// Writes the mark of a backup that lacks the parts with these names.
pub(super) async fn write_mark(backup: &Location, parts: &[String]) -> Result<(), BackupError> {
    let lines: String = parts.iter().map(|name| line_of(name) + "\n").collect();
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
