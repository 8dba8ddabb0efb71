//! Restores the parts of a backup on a stopped server: its own node's claims, the bundles, and its directories.
//!
//! [`Plan::new`] refuses what cannot work. [`Plan::stage`] writes everything to temporary places. [`Staged::commit`] only
//! renames, comes after the database, and may be repeated by a later process.

use std::io;
use std::path::{Path, PathBuf};

use sampan_archive::{MIN_RESERVE, Parser, Pruned, Size, Staging, has_entries};
use sampan_util::file;
use sampan_volumes::{data, directory};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::part::DIRECTORIES;
use crate::survey::Cursor;
use crate::{Part, PartsReader, RecoveryError, Saved, SavedClaim, Survey};
use sampan_util::pipe::ChannelReader;

/// The room for the database and its staged snapshot, as a multiple of that snapshot.
const DATABASE_EXPANSION: u64 = 3;

/// What becomes of a claim or a directory that has data already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnExisting {
    /// Nothing at all is restored.
    Refuse,
    /// It stays as it is.
    Keep,
    /// Its data moves aside.
    Replace,
}

/// The machine on which a backup is restored.
#[derive(Clone, Serialize, Deserialize)]
pub struct Machine {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The directory of its claims.
    pub storage_dir: PathBuf,
    /// The node in the backup whose place it takes.
    pub node: String,
}

impl Machine {
    /// The path that a volume has for this machine. One in another data directory belongs to the server that has run there.
    #[must_use]
    pub fn own_path(&self, path: &str) -> String {
        let data_dir = Path::new(path).ancestors().nth(2).filter(|directory| directory.join("tls").is_dir());
        let is_foreign =
            data_dir.is_some_and(|other| other.canonicalize().ok() != self.data_dir.canonicalize().ok());
        match Path::new(path).file_name() {
            Some(name) if is_foreign => self.storage_dir.join(name).to_string_lossy().into_owned(),
            _ => path.to_owned(),
        }
    }

    /// Removes what a restore has staged before it was interrupted. The server must be stopped. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn remove_leftovers(&self) -> io::Result<()> {
        for directory in [&self.data_dir, &self.storage_dir] {
            remove_work(directory)?;
            // The staged database is in the first one. Without it, no start takes what remains for a whole restore.
            if directory.exists() {
                file::sync_directory(directory)?;
            }
        }
        Ok(())
    }
}

/// Removes the unfinished work in a directory.
pub(crate) fn remove_work(directory: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(directory.join(data::WORK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// What is restored.
pub struct Plan<'a> {
    survey: &'a Survey,
    machine: &'a Machine,
    /// The parts to restore, with the places of those that are directories.
    steps: Vec<(&'a Saved, Option<PathBuf>)>,
    /// Sentences about what is not restored.
    notes: Vec<String>,
    /// The directories that have files in the backup, and cannot be restored.
    blocked: Vec<String>,
}

/// The directories that wait for their places.
#[derive(Default, Serialize, Deserialize)]
pub struct Staged {
    moves: Vec<Move>,
    notes: Vec<String>,
    /// The directories that have files in the backup, and cannot be restored.
    pub blocked: Vec<String>,
}

/// A directory that waits for its place.
#[derive(Serialize, Deserialize)]
struct Move {
    part: Part,
    staged: PathBuf,
    place: PathBuf,
    /// Where the files go that the place has.
    aside: PathBuf,
}

impl<'a> Plan<'a> {
    /// Decides what is restored. `on_existing` is for claims, and `on_existing_directory` for the server's own directories, which
    /// never refuse a restore. Blocks.
    ///
    /// # Errors
    /// When claims have data and that is to be refused, or a disk is too small.
    pub fn new(
        survey: &'a Survey,
        machine: &'a Machine,
        on_existing: OnExisting,
        on_existing_directory: OnExisting,
    ) -> Result<Self, RecoveryError> {
        let mut plan = Self { survey, machine, steps: Vec::new(), notes: Vec::new(), blocked: Vec::new() };
        let mut occupied = Vec::new();
        for saved in &survey.parts {
            if saved.failure.is_some() {
                plan.notes.push(saved.to_string());
                continue;
            }
            match &saved.part {
                Part::Claim(claim) => {
                    let Some(place) = plan.place_of(saved, claim)? else { continue };
                    if !saved.is_sound() {
                        plan.notes.push(saved.to_string());
                    }
                    match on_existing {
                        OnExisting::Refuse if has_entries(&place)? => occupied.push(claim.name.clone()),
                        OnExisting::Keep if has_entries(&place)? => {
                            plan.notes.push(format!("{} keeps the data that it has here", saved.part));
                        }
                        _ => plan.steps.push((saved, Some(place))),
                    }
                }
                Part::Bundle { .. } => plan.steps.push((saved, None)),
                Part::Directory(name) => plan.add_directory(saved, name, on_existing_directory)?,
                Part::Listing => {}
            }
        }
        if !occupied.is_empty() {
            return Err(RecoveryError::HasData(occupied));
        }
        plan.check_room()?;
        Ok(plan)
    }

    /// Decides about one of the server's own directories.
    fn add_directory(&mut self, saved: &'a Saved, name: &str, on_existing: OnExisting) -> io::Result<()> {
        let is_known = DIRECTORIES.iter().any(|(known, _)| *known == name);
        let (true, Some(report)) = (is_known, saved.report) else { return Ok(()) };
        let place = self.machine.data_dir.join(name);
        let is_elsewhere = place.is_symlink() || device_of(&place) != device_of(&self.machine.data_dir);
        if !is_elsewhere && (on_existing == OnExisting::Replace || is_unused(&place)?) {
            self.steps.push((saved, Some(place)));
        } else if report.files > 0 && is_elsewhere {
            self.blocked.push(format!("{}, because {} is a link or a mount", saved.part, place.display()));
        } else if report.files > 0 {
            let part = &saved.part;
            self.notes.push(format!(
                "{part} keeps the files that it has here; --on-existing-data replace restores it"
            ));
        }
        Ok(())
    }

    /// The place of a claim's directory; `None` if it does not belong on this machine.
    fn place_of(&mut self, saved: &Saved, claim: &SavedClaim) -> Result<Option<PathBuf>, RecoveryError> {
        let SavedClaim { name, node, path, .. } = claim;
        if !claim.is_provisioned {
            self.notes.push(format!(
                "claim {name} is not restored, because its volume is one of yours; --claim {name} --output {path} does that"
            ));
            return Ok(None);
        }
        if *node != self.machine.node {
            self.notes.push(format!(
                "claim {name} keeps the data that it has on node {node}; once the server runs, --claim {name} restores it"
            ));
            return Ok(None);
        }
        // Only the last part of the path counts, so nothing is written outside the storage directory.
        let own_name = Path::new(path).file_name().and_then(|name| name.to_str());
        let Some(own_name) = own_name.filter(|name| name.starts_with(directory::PREFIX)) else {
            return Err(RecoveryError::Refused(format!("{} has the invalid path {path:?}", saved.part)));
        };
        // A volume that is still at its own path would not see the restored directory.
        let place = self.machine.storage_dir.join(own_name);
        let is_elsewhere = std::fs::canonicalize(self.machine.own_path(path))
            .is_ok_and(|real| place.canonicalize().ok() != Some(real));
        if is_elsewhere {
            return Err(RecoveryError::Refused(format!(
                "claim {name} is in {path}, and not in {}; name its parent with --default-local-storage-path",
                self.machine.storage_dir.display()
            )));
        }
        Ok(saved.report.is_some().then_some(place))
    }

    fn check_room(&self) -> Result<(), RecoveryError> {
        let Machine { data_dir, storage_dir, .. } = self.machine;
        let database = self.survey.summary.snapshot_size.saturating_mul(DATABASE_EXPANSION);
        let mut own = Size { entries: 0, bytes: database };
        let mut claims = Size::default();
        let is_one_disk = device_of(data_dir) == device_of(storage_dir);
        for (saved, _) in &self.steps {
            let total =
                if is_one_disk || !matches!(saved.part, Part::Claim(_)) { &mut own } else { &mut claims };
            total.entries += saved.size.entries;
            total.bytes += saved.size.bytes;
        }
        for (path, size) in [(data_dir, own), (storage_dir, claims)] {
            let checked = sampan_archive::check_room(path, size, MIN_RESERVE);
            checked.map_err(|source| RecoveryError::Place {
                path: path.clone(),
                source: self.name_kept(source),
            })?;
        }
        Ok(())
    }

    /// Adds what earlier restores and rollbacks have kept to an error about room.
    fn name_kept(&self, error: std::io::Error) -> std::io::Error {
        let Machine { data_dir, storage_dir, .. } = self.machine;
        let entries = std::fs::read_dir(data_dir.join("db")).into_iter().flatten().flatten();
        let databases = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("damaged-"));
        let claims = [data::REPLACED, data::COPIES].map(|name| storage_dir.join(name));
        let kept = claims.into_iter().chain(databases.map(|entry| entry.path()));
        let sized = kept.map(|path| (sampan_archive::measure(&path).bytes, path));
        let Some((bytes, path)) = sized.max().filter(|(bytes, _)| *bytes > 0) else { return error };
        let size = sampan_util::bounded::ByteSize(bytes);
        std::io::Error::new(error.kind(), format!("{error}; earlier data in {} takes {size}", path.display()))
    }

    /// Reads the backup again, and writes the parts. `label` names the directory for the data of claims that is replaced, and
    /// `aside` is that for the server's own directories.
    ///
    /// # Errors
    /// When the backup cannot be read, or the disk not written. Only bundles stay then, which the server removes.
    pub async fn stage(
        self,
        reader: PartsReader,
        label: &str,
        aside: &Path,
    ) -> Result<Staged, RecoveryError> {
        let Machine { data_dir, storage_dir, .. } = self.machine;
        let mut cursor = Cursor::new(reader, self.survey);
        let mut stagings = Vec::new();
        for (saved, place) in self.steps {
            cursor.seek(&saved.part).await?;
            if let Part::Bundle { digest, .. } = saved.part {
                // The recorded reserve is for updates, which can wait.
                let store = sampan_releases::store(data_dir).with_reserve(0);
                consume(&mut cursor, move |mut from| Ok(store.restore(&mut from, &digest)?)).await?;
            } else if let Some(place) = place {
                let is_claim = matches!(saved.part, Part::Claim(_));
                let work = if is_claim { storage_dir } else { data_dir }.join(data::WORK);
                let parent = if is_claim {
                    storage_dir.join(data::REPLACED).join(label)
                } else if is_unused(&place)? {
                    // It is deleted with the rest of the work.
                    work.clone()
                } else {
                    aside.to_owned()
                };
                let aside = parent.join(place.file_name().unwrap_or_default());
                stagings.push((saved.part.clone(), unpack(&mut cursor, saved, work).await?, place, aside));
            }
        }
        cursor.finish().await?;
        let mut moves = Vec::new();
        for (part, staging, place, aside) in stagings {
            moves.push(Move { part, staged: staging.keep()?, place, aside });
        }
        Ok(Staged { moves, notes: self.notes, blocked: self.blocked })
    }
}

impl Staged {
    /// Whether the data of a claim goes back in time.
    #[must_use]
    pub fn has_claims(&self) -> bool {
        self.moves.iter().any(|one| matches!(one.part, Part::Claim(_)))
    }

    /// Moves the directories to their places, unless an interrupted call has. Returns sentences about what was restored, and what not. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn commit(&self) -> Result<Vec<String>, RecoveryError> {
        let mut lines = Vec::new();
        for Move { part, staged, place, aside } in &self.moves {
            let failed = |source| RecoveryError::Place { path: place.clone(), source };
            let is_moved = !staged.try_exists().map_err(failed)? && place.exists();
            if !is_moved {
                sampan_archive::replace(staged, place, aside).map_err(failed)?;
            }
            let is_work = file::parent(aside).ends_with(data::WORK);
            if aside.exists() && !is_work {
                lines.push(format!(
                    "{part} is restored in {}; its earlier data is in {}",
                    place.display(),
                    aside.display()
                ));
            } else if matches!(part, Part::Claim(_)) {
                lines.push(format!("{part} is restored in {}", place.display()));
            }
        }
        lines.extend(self.notes.iter().cloned());
        Ok(lines)
    }
}

/// Whether one of the server's directories has nothing of the user's. A first start leaves compiled code among the images.
pub(crate) fn is_unused(directory: &Path) -> io::Result<bool> {
    if !directory.ends_with("images") {
        return Ok(!has_entries(directory)?);
    }
    Ok(!has_entries(&directory.join("blobs/sha256"))?
        && !has_entries(&directory.join("volumes/blobs/sha256"))?
        && !directory.join("volumes/index.json").exists())
}

/// The device of a path, or of the directory in which it will be created.
pub(crate) fn device_of(path: &Path) -> Option<u64> {
    path.ancestors()
        .find_map(|path| path.metadata().ok())
        .map(|found| std::os::unix::fs::MetadataExt::dev(&found))
}

/// Stages the directory at the cursor.
pub(crate) async fn unpack(
    cursor: &mut Cursor,
    saved: &Saved,
    work: PathBuf,
) -> Result<Staging, RecoveryError> {
    let unused = saved.unused.clone();
    let unpack = move |mut from: ChannelReader| {
        let mut pruned = Pruned::new(Staging::create(&work, MIN_RESERVE)?, unused);
        let mut parser = Parser::default();
        while let Some(piece) = from.next_piece() {
            parser.push(&piece, Some(&mut pruned))?;
        }
        parser.finish()?;
        Ok(pruned.sink)
    };
    consume(cursor, unpack).await
}

/// Passes the bytes of the part at the cursor to work that blocks.
async fn consume<T: Send + 'static>(
    cursor: &mut Cursor,
    work: impl FnOnce(ChannelReader) -> Result<T, RecoveryError> + Send + 'static,
) -> Result<T, RecoveryError> {
    let (sender, pieces) = mpsc::channel(4);
    let worker = tokio::task::spawn_blocking(move || work(ChannelReader::new(pieces)));
    let sent = async move {
        // If the work has ended early, it has the reason.
        while let Some(bytes) = cursor.next().await?
            && sender.send(bytes).await.is_ok()
        {}
        Ok::<(), RecoveryError>(())
    };
    let sent = sent.await;
    let result = worker.await.map_err(io::Error::other)?;
    sent.and(result)
}
