//! The directories of persistent volumes on this node. Blocking.
//!
//! A directory is created for its volume's first use, and never again: if it is missing later, a disk is not mounted or
//! the data has moved, and a pod must not begin with an empty one. So the node keeps a record of each volume that it has
//! mounted, apart from the volumes themselves.

use std::io;
use std::path::{Path, PathBuf};

use sampan_util::file;

use super::claims::Place;
use super::{empty_dir, host_path};
use crate::paths::remove_tree;

/// The prefix of the names of provisioned directories, which are `VOLUME_NAMESPACE_CLAIM`.
const PREFIX: &str = "pvc-";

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
        let moved = moved.filter(|moved| !Path::new(path).exists() && moved.exists());
        moved.map_or_else(|| path.to_owned(), |moved| moved.to_string_lossy().into_owned())
    }

    /// Checks a volume's path before it is mounted, and creates it at the first use. The error is for the user.
    pub fn open(&self, place: &Place, history: History) -> Result<(), String> {
        let (path, record) = (Path::new(&place.path), self.records.join(&place.volume));
        // A truncated record counts too; one with another UID is of an earlier volume of this name.
        let is_recorded = std::fs::read(&record).is_ok_and(|uid| place.uid.as_bytes().starts_with(&uid));
        if path.exists() {
            host_path::check(&place.path, &place.type_)?;
        } else if is_recorded || history == History::Used || place.own && path.parent() != Some(&self.storage)
        {
            return Err(self.missing(place));
        } else {
            create(place)?;
        }
        if !is_recorded && let Err(error) = self.record(place, &record) {
            tracing::warn!(path = %record.display(), %error, "failed to record the use of a persistent volume");
        }
        Ok(())
    }

    fn record(&self, place: &Place, record: &Path) -> io::Result<()> {
        // A power failure must not leave the record without the directory.
        file::sync_parent(Path::new(&place.path))?;
        file::make_private_dir(&self.records)?;
        file::replace_private(record, place.uid.as_bytes())
    }

    fn missing(&self, place: &Place) -> String {
        let target = if place.own { format!("into {}", self.storage.display()) } else { "there".to_owned() };
        format!(
            "{} does not exist on this node any more; mount its disk, move the data {target}, or create the directory \
             to begin with an empty volume",
            place.path
        )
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
        match std::fs::remove_file(self.record_of(directory)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn record_of(&self, directory: &Path) -> PathBuf {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        self.records.join(name.split('_').next().unwrap_or_default())
    }
}

fn create(place: &Place) -> Result<(), String> {
    match place.type_.as_str() {
        _ if place.own => empty_dir::create(Path::new(&place.path), false)
            .map_err(|error| format!("cannot create {}: {error}", place.path)),
        // In Kubernetes the container runtime creates it.
        "" => host_path::check(&place.path, "DirectoryOrCreate"),
        type_ if type_.ends_with("OrCreate") => host_path::check(&place.path, type_),
        _ => Err(format!("{} does not exist on this node", place.path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "pvc-1_ns_c";

    fn in_data_dir(data_dir: &Path) -> ClaimDirectories {
        ClaimDirectories::new(&data_dir.join("storage"), data_dir.join("records"))
    }

    fn place(path: &Path, own: bool) -> Place {
        let (path, type_) = (path.to_str().unwrap().to_owned(), "DirectoryOrCreate".to_owned());
        Place { volume: "pvc-1".into(), uid: "u1".into(), path, type_, own, capacity: None }
    }

    #[test]
    fn a_directory_is_created_only_for_the_first_use_of_its_volume() {
        for own in [true, false] {
            let data_dir = tempfile::tempdir().unwrap();
            let (directories, path) =
                (in_data_dir(data_dir.path()), data_dir.path().join("storage").join(NAME));
            let place = place(&path, own);
            assert!(directories.open(&place, History::Used).is_err(), "a version without records used it");
            directories.open(&place, History::Unknown).unwrap();
            std::fs::remove_dir(&path).unwrap();
            let error = directories.open(&place, History::Unknown).unwrap_err();
            assert!(error.contains(NAME) && !path.exists(), "{error}");
            directories.open(&Place { uid: "u2".into(), ..place }, History::Unknown).unwrap();
            assert!(path.is_dir());
        }
    }

    #[test]
    fn a_directory_follows_the_data_directory() {
        let machine = tempfile::tempdir().unwrap();
        let (old, new) = (machine.path().join("old"), machine.path().join("new"));
        let place = place(&old.join("storage").join(NAME), true);
        assert!(
            in_data_dir(&new).open(&place, History::Unknown).is_err(),
            "not outside the storage directory"
        );
        in_data_dir(&old).open(&place, History::Unknown).unwrap();
        std::fs::rename(&old, &new).unwrap();
        let (directories, moved) = (in_data_dir(&new), new.join("storage").join(NAME));
        assert_eq!(Path::new(&directories.locate(&place.path)), moved);
        assert_eq!(directories.removable(&place.path).as_ref(), Some(&moved));
        directories.remove(&moved).unwrap();
        assert!(!moved.exists() && !new.join("records/pvc-1").exists());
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
