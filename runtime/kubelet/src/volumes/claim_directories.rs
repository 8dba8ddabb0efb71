//! The directories of persistent volumes on this node. Blocking.
//!
//! A directory is created for its volume's first use, and never again: if it is missing later, a disk is not mounted or
//! the data has moved, and a pod must not begin with an empty one. So the node keeps a record of each volume that it has
//! mounted, apart from the volumes themselves.
//!
//! The exception is a directory that was removed with its claim, and that a restored database names again. Its volume gets
//! the directory of the next claim of that name, or else an empty one.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sampan_util::bounded;
use sampan_util::file;
use sampan_volumes::data;
use sampan_volumes::directory::{Directory, PREFIX, Role, claim_of};

use super::claims::ClaimVolume;
use super::error::PathError;
use super::{empty_dir, host_path};
use crate::paths::remove_tree;

/// The directory among the records with those of removed directories. No volume can have this name.
const REMOVED: &str = "_removed";
/// How many removed directories are remembered.
const MAX_REMOVED: usize = 256;
/// How many entries of a directory are read to find its last change.
const MAX_ENTRIES: usize = 1000;

/// What a pod's status says about one of its volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// A container that mounts it has run.
    Used,
    /// No such container has run, but one of another pod may have.
    Unknown,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct ClaimDirectories {
    /// The directory in which provisioned directories are created.
    storage: PathBuf,
    /// The records: a file with the name of each volume, which contains its UID.
    records: PathBuf,
}

impl ClaimDirectories {
    /// For provisioned directories in `storage`, with records in `records`.
    pub fn new(storage: &Path, records: PathBuf) -> Self {
        Self { storage: std::path::absolute(storage).unwrap_or_else(|_| storage.to_owned()), records }
    }

    /// Where a provisioned directory is now: at the path of its volume, unless it has moved with the storage directory.
    pub fn locate(&self, path: &str) -> String {
        let moved = Path::new(path).file_name().map(|name| self.storage.join(name));
        let moved = moved.filter(|moved| self.has_left(path) && moved.exists());
        moved.map_or_else(|| path.to_owned(), |moved| moved.to_string_lossy().into_owned())
    }

    /// Checks a volume's path before it is mounted, and creates it at the first use.
    pub fn open(&self, claim_volume: &ClaimVolume, history: History) -> Result<(), PathError> {
        let path = Path::new(&claim_volume.path);
        // A recovered directory has the name of an earlier volume.
        let record = if claim_volume.is_provisioned {
            self.record_of(path)
        } else {
            self.records.join(&claim_volume.volume)
        };
        if claim_volume.is_provisioned && !path.exists() {
            self.recreate_removed(path).map_err(|error| PathError::create(&claim_volume.path, error))?;
        }
        // A truncated record counts too; one with another UID is of an earlier volume of this name.
        let is_recorded =
            bounded::read_small(&record).is_ok_and(|uid| claim_volume.uid.as_bytes().starts_with(&uid));
        if path.exists() {
            host_path::check(&claim_volume.path, &claim_volume.type_)?;
        } else if is_recorded
            || history == History::Used
            || claim_volume.is_provisioned && path.parent() != Some(&self.storage)
        {
            return Err(self.missing(claim_volume));
        } else {
            create(claim_volume)?;
        }
        if !is_recorded && let Err(error) = self.record(claim_volume, &record) {
            tracing::warn!(path = %record.display(), %error, "failed to record the use of a persistent volume");
        }
        Ok(())
    }

    /// Creates a directory again if it was removed with its claim.
    fn recreate_removed(&self, path: &Path) -> io::Result<()> {
        let removed = self.removal_record_of(path);
        let Some(used) = first_use(&removed).filter(|_| path.parent() == Some(&self.storage)) else {
            return Ok(());
        };
        // An earlier directory of this name may belong to a retained volume.
        let same = self.list()?.into_iter().filter(|it| it.claim().is_some() && it.claim() == claim_of(path));
        let dated = same.filter_map(|it| Some((first_use(&self.record_of(Path::new(&it.path)))?, it.path)));
        if let Some((_, later)) = dated.filter(|(time, _)| *time >= used).max() {
            tracing::warn!(path = %path.display(), from = later, "a restored volume gets the data of a later claim of its name");
            std::fs::rename(&later, path)?;
            file::sync_parent(path)?;
            self.record_removal(Path::new(&later))?;
        } else {
            tracing::warn!(path = %path.display(), "a restored volume begins empty: its data was deleted with its claim");
            empty_dir::create(path, false)?;
        }
        std::fs::remove_file(removed)
    }

    /// The directory in which provisioned directories are created.
    pub fn storage(&self) -> &Path {
        &self.storage
    }

    /// The place in the storage directory of a volume with this path, whether or not it exists. `None` if the volume was not
    /// provisioned, or is still in an earlier storage directory.
    pub fn place(&self, path: &str) -> Option<PathBuf> {
        let name = Path::new(path).file_name()?.to_str().filter(|name| name.starts_with(PREFIX))?;
        let here = self.storage.join(name);
        (here == Path::new(path) || self.has_left(path)).then_some(here)
    }

    /// Whether a volume's own path does not count: nothing is there, or a restore has put its data into the storage directory.
    fn has_left(&self, path: &str) -> bool {
        let is_restored = self.record_of(Path::new(path)).metadata().is_ok_and(|record| record.len() == 0);
        is_restored || !Path::new(path).exists()
    }

    /// Records that a restore brings a volume's data, so that no pod begins without it. Such a record is empty.
    pub fn mark_restored(&self, path: &str) -> io::Result<()> {
        file::make_private_dir(&self.records)?;
        file::replace_private(&self.record_of(Path::new(path)), b"")
    }

    /// Whether the node has mounted a provisioned directory before.
    pub fn was_used(&self, directory: &Path) -> bool {
        self.record_of(directory).exists()
    }

    /// Records that a volume of a restored database has had data, so that no pod begins with an empty directory in its
    /// place. Returns whether that directory is missing.
    pub fn expect(&self, path: &str, uid: &str) -> io::Result<bool> {
        let Some(directory) = self.place(path) else { return Ok(false) };
        if directory.exists() || self.removal_record_of(&directory).exists() {
            return Ok(false);
        }
        file::make_private_dir(&self.records)?;
        file::replace_private(&self.record_of(&directory), uid.as_bytes())?;
        Ok(true)
    }

    /// The directories that copies have, or have replaced.
    pub fn list_copies(&self) -> Vec<Directory> {
        let below = |directory: PathBuf| {
            std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        let mut found = Vec::new();
        for (name, role) in [(data::COPIES, Role::Copy), (data::REPLACED, Role::Replaced)] {
            let directories =
                below(self.storage.join(name)).flat_map(below).filter_map(|path| describe(&path));
            found.extend(directories.map(|directory| Directory { role, ..directory }));
        }
        found.sort_by(|one, other| one.path.cmp(&other.path));
        found
    }

    /// The provisioned directories, by their names.
    pub fn list(&self) -> io::Result<Vec<Directory>> {
        let entries = match std::fs::read_dir(&self.storage) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let provisioned =
            entries.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
        let mut found: Vec<Directory> = provisioned.filter_map(|entry| describe(&entry.path())).collect();
        found.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(found)
    }

    fn record(&self, claim_volume: &ClaimVolume, record: &Path) -> io::Result<()> {
        // A power failure must not leave the record without the directory.
        file::sync_parent(Path::new(&claim_volume.path))?;
        file::make_private_dir(&self.records)?;
        file::replace_private(record, claim_volume.uid.as_bytes())
    }

    fn missing(&self, claim_volume: &ClaimVolume) -> PathError {
        let path = claim_volume.path.clone();
        if claim_volume.is_provisioned {
            PathError::ProvisionedLost { path, storage: self.storage.clone() }
        } else {
            PathError::Lost(path)
        }
    }

    /// The directory to remove for a deleted volume with this path: a direct child of the storage directory. `None` if
    /// the path is not that of a directory that was provisioned here.
    pub fn removable(&self, path: &str) -> Option<PathBuf> {
        let name = Path::new(path).file_name()?.to_str().filter(|name| name.starts_with(PREFIX))?;
        let here = self.storage.join(name);
        let has_moved = !Path::new(path).exists() && (here.exists() || self.record_of(&here).exists());
        (here.as_os_str() == path || has_moved).then_some(here)
    }

    /// Removes such a directory with its record.
    pub fn remove(&self, directory: &Path) -> io::Result<()> {
        remove_tree(directory)?;
        self.record_removal(directory)
    }

    /// Moves a directory's record to those of the removed ones, of which the oldest are forgotten.
    fn record_removal(&self, directory: &Path) -> io::Result<()> {
        let (record, removed) = (self.record_of(directory), self.records.join(REMOVED));
        if !record.exists() {
            return Ok(());
        }
        file::make_private_dir(&removed)?;
        let mut earlier: Vec<PathBuf> = std::fs::read_dir(&removed)?.flatten().map(|it| it.path()).collect();
        earlier.sort_by_cached_key(|path| std::cmp::Reverse(path.metadata().map_or(0, |file| file.ctime())));
        earlier.iter().skip(MAX_REMOVED - 1).try_for_each(std::fs::remove_file)?;
        std::fs::rename(record, self.removal_record_of(directory))
    }

    fn removal_record_of(&self, directory: &Path) -> PathBuf {
        self.records.join(REMOVED).join(directory.file_name().unwrap_or_default())
    }

    fn record_of(&self, directory: &Path) -> PathBuf {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        self.records.join(name.split('_').next().unwrap_or_default())
    }
}

/// When the volume with this record was first mounted.
fn first_use(record: &Path) -> Option<std::time::SystemTime> {
    record.metadata().and_then(|file| file.modified()).ok()
}

pub(crate) fn describe(path: &Path) -> Option<Directory> {
    let modified = path.metadata().ok().filter(std::fs::Metadata::is_dir)?.mtime();
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten().take(MAX_ENTRIES);
    let newest =
        entries.map(|entry| entry.metadata().map_or(modified, |file| file.mtime().max(modified))).max();
    Some(Directory {
        path: path.to_str()?.to_owned(),
        modified: newest.unwrap_or(modified),
        is_empty: newest.is_none(),
        role: Role::Volume,
        bytes: None,
    })
}

fn create(claim_volume: &ClaimVolume) -> Result<(), PathError> {
    match claim_volume.type_.as_str() {
        "Directory" if claim_volume.is_provisioned => Err(PathError::Removed(claim_volume.path.clone())),
        _ if claim_volume.is_provisioned => empty_dir::create(Path::new(&claim_volume.path), false)
            .map_err(|error| PathError::create(&claim_volume.path, error)),
        // In Kubernetes the container runtime creates it.
        "" => host_path::check(&claim_volume.path, "DirectoryOrCreate"),
        type_ if type_.ends_with("OrCreate") => host_path::check(&claim_volume.path, type_),
        _ => Err(PathError::NotFound(claim_volume.path.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "pvc-1_ns_c";

    fn in_data_dir(data_dir: &Path) -> ClaimDirectories {
        ClaimDirectories::new(&data_dir.join("storage"), data_dir.join("records"))
    }

    fn claim_volume(path: &Path, is_provisioned: bool) -> ClaimVolume {
        let (path, type_) = (path.to_str().unwrap().to_owned(), "DirectoryOrCreate".to_owned());
        ClaimVolume {
            volume: "pvc-1".into(),
            uid: "u1".into(),
            path,
            type_,
            is_provisioned,
            ..ClaimVolume::default()
        }
    }

    #[test]
    fn a_directory_is_created_only_for_the_first_use_of_its_volume() {
        for is_provisioned in [true, false] {
            let data_dir = tempfile::tempdir().unwrap();
            let (directories, path) =
                (in_data_dir(data_dir.path()), data_dir.path().join("storage").join(NAME));
            let claim_volume = claim_volume(&path, is_provisioned);
            assert!(
                directories.open(&claim_volume, History::Used).is_err(),
                "a version without records used it"
            );
            directories.open(&claim_volume, History::Unknown).unwrap();
            std::fs::remove_dir(&path).unwrap();
            let error = directories.open(&claim_volume, History::Unknown).unwrap_err().to_string();
            assert!(error.contains(NAME) && !path.exists(), "{error}");
            directories.open(&ClaimVolume { uid: "u2".into(), ..claim_volume }, History::Unknown).unwrap();
            assert!(path.is_dir());
        }
    }

    #[test]
    fn a_directory_follows_the_data_directory() {
        let machine = tempfile::tempdir().unwrap();
        let (old, new) = (machine.path().join("old"), machine.path().join("new"));
        let claim_volume = claim_volume(&old.join("storage").join(NAME), true);
        assert!(
            in_data_dir(&new).open(&claim_volume, History::Unknown).is_err(),
            "not outside the storage directory"
        );
        in_data_dir(&old).open(&claim_volume, History::Unknown).unwrap();
        std::fs::rename(&old, &new).unwrap();
        let (directories, moved) = (in_data_dir(&new), new.join("storage").join(NAME));
        assert_eq!(Path::new(&directories.locate(&claim_volume.path)), moved);
        assert_eq!(directories.removable(&claim_volume.path).as_ref(), Some(&moved));
        directories.remove(&moved).unwrap();
        assert!(!moved.exists() && !new.join("records/pvc-1").exists());
    }

    #[test]
    fn a_restored_volume_whose_directory_was_deleted_gets_that_of_the_next_claim_or_an_empty_one() {
        let data_dir = tempfile::tempdir().unwrap();
        let (directories, storage) = (in_data_dir(data_dir.path()), data_dir.path().join("storage"));
        let [retained, first, second, other] =
            ["pvc-0_ns_c", NAME, "pvc-2_ns_c", "pvc-3_ns_d"].map(|name| storage.join(name));
        let fill = |path: &Path| {
            directories.open(&claim_volume(path, true), History::Unknown).unwrap();
            std::fs::write(path.join("data"), path.to_str().unwrap()).unwrap();
        };
        let restored = |path: &Path| {
            directories.open(&claim_volume(path, true), History::Used).unwrap();
            std::fs::read_to_string(path.join("data")).ok().map(PathBuf::from)
        };
        fill(&retained);
        let record = std::fs::File::open(directories.record_of(&retained)).unwrap();
        record.set_modified(std::time::UNIX_EPOCH).unwrap();
        fill(&first);
        directories.remove(&first).unwrap();
        fill(&other);
        assert_eq!(restored(&first), None);
        directories.remove(&first).unwrap();
        fill(&second);
        // An older snapshot is restored, and then a newer one.
        assert_eq!([restored(&first), restored(&second)], [Some(second.clone()), Some(second.clone())]);
        let listed: Vec<PathBuf> = directories.list().unwrap().into_iter().map(|it| it.path.into()).collect();
        assert_eq!(listed, [retained, second, other]);
    }

    #[test]
    fn only_provisioned_directories_are_removed() {
        let directories = in_data_dir(Path::new("/data"));
        for (path, good) in [
            ("/data/storage/pvc-1_ns_c", true),
            ("/data/storage/other", false),
            ("/data/storage", false),
            ("/data/storage/pvc-1/..", false),
            ("/data/storage/../storage/pvc-1", false),
            ("/data/storage//pvc-1", false),
            ("/etc/pvc-1", false),
            ("pvc-1", false),
            ("", false),
        ] {
            assert_eq!(directories.removable(path).is_some(), good, "{path}");
        }
    }
}
