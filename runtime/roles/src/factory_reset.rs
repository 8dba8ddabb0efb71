//! Deletes a machine's data and keys.
//!
//! A reset is a file in the data directory, which is written first and removed last. Whoever finds it, the command or the next
//! start, does all the deleting again. So a machine never serves with a part of its data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use sampan_upgrade::Directory;
use sampan_util::file;
use sampan_volumes::{data, directory};

use crate::factory_files;
use crate::stopped::check_unused;
use sampan_base::data_dir::{self, RESET_FILE};
use sampan_base::error::{CommandError, WithContext};
use sampan_base::system::{mounts_below, sync_file_system};
use sampan_node::{leftovers, linux};

/// The entries of a data directory that stay. Of that of the claims, only the claims are deleted.
const KEPT: [&str; 3] = ["storage", "lost+found", RESET_FILE];
/// The directories that other programs may share if they are elsewhere, by a link or a mount. They are kept then.
const SHAREABLE: [&str; 3] = ["snapshots", "logs", "cache"];

/// Records a confirmed reset, which nothing takes back. The machine may still run.
pub fn begin(data_dir: &Path, storage_dir: &Path) -> Result<(), CommandError> {
    for directory in [data_dir, storage_dir] {
        sampan_process::mounts::require_mounted(directory)?;
    }
    data_dir::prepare(data_dir)?;
    // A rollback would bring back the state from before the upgrade.
    if Directory::new(data_dir).held_level().is_some() {
        return Err(CommandError::new(
            "an upgrade is on trial; nothing was deleted, try again when it has ended",
        ));
    }
    factory_files::check(data_dir).with_context(|| {
        let record = data_dir.join(factory_files::RECORD);
        format!("nothing was deleted, because the factory's files cannot be read from {}; remove that to keep the present ones", record.display())
    })?;
    let path = data_dir.join(RESET_FILE);
    file::replace_private(&path, b"").with_context(|| format!("failed to write {}", path.display()))
}

/// Finishes the reset of a machine that does not run, if one has begun. Its claims are in `storage_dir`. Blocking.
pub fn finish(data_dir: &Path, storage_dir: &Path) -> Result<(), CommandError> {
    let path = data_dir.join(RESET_FILE);
    let failed = || "failed to finish the factory reset; the next start tries again".to_owned();
    let record = match File::open(&path) {
        Ok(record) => record,
        Err(error) if error.kind() == io::ErrorKind::NotFound || !path.exists() => return Ok(()),
        Err(error) => return Err(error).with_context(failed),
    };
    // The command and a start may both be here.
    record.lock().with_context(failed)?;
    if !path.exists() {
        return Ok(());
    }
    check_unused(data_dir)?;

    tracing::warn!("deleting all data and keys for a factory reset");
    linux::remove_pods(data_dir).with_context(failed)?;
    leftovers::remove(data_dir).with_context(failed)?;
    delete(data_dir, storage_dir).with_context(failed)?;
    factory_files::restore(data_dir).with_context(failed)?;
    // Without this, a power cut could bring some files back, but not the record.
    for directory in [data_dir, storage_dir].into_iter().filter(|directory| directory.exists()) {
        sync_file_system(directory).with_context(failed)?;
    }
    fs::remove_file(&path).and_then(|()| file::sync_parent(&path)).with_context(failed)
}

/// The same at a start.
pub(crate) async fn finish_at_start(
    node: &sampan_config::settings::NodeSettings,
) -> Result<(), CommandError> {
    let (data_dir, storage_dir) = (node.data_dir.clone(), node.storage_dir.clone());
    let finished = tokio::task::spawn_blocking(move || finish(&data_dir, &storage_dir)).await;
    finished.with_context(|| "failed to finish the factory reset".to_owned())?
}

fn delete(data_dir: &Path, storage_dir: &Path) -> io::Result<()> {
    let data_dir = &data_dir.canonicalize()?;
    let is_claim = |name: &str| {
        name.starts_with(directory::PREFIX) || [data::COPIES, data::REPLACED, data::WORK].contains(&name)
    };
    // Other programs may have files in both directories.
    for path in entries(storage_dir, is_claim)? {
        remove(&path, &[])?;
    }

    // A restore has staged these.
    remove(&data_dir.join(data::WORK), &[])?;

    let upgrades = Directory::new(data_dir);
    for path in upgrades.saved_states() {
        remove(&path, &[])?;
    }
    let mut kept = mounts_below(data_dir);
    kept.retain(|mount| SHAREABLE.iter().any(|name| mount.starts_with(data_dir.join(name))));
    // The journal says which binary runs.
    kept.push(data_dir.join(Directory::NAME));
    kept.push(data_dir.join(factory_files::RECORD));
    let is_deleted = |name: &str| {
        data_dir::is_known(name) && !KEPT.contains(&name) && !factory_files::NAMES.contains(&name)
    };
    for path in entries(data_dir, is_deleted)? {
        // The maker may have moved a directory to another disk. Links further down are the pods', and are not followed.
        if !path.is_symlink() || !path.is_dir() {
            remove(&path, &kept)?;
        } else if !SHAREABLE.iter().any(|name| path.ends_with(name)) {
            empty(&path, &kept)?;
        }
    }
    Ok(())
}

/// The entries of a directory whose names are wanted. A missing directory has none.
fn entries(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let all = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        all => all?.collect::<io::Result<Vec<_>>>()?,
    };
    let wanted = all.iter().filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    Ok(wanted.map(fs::DirEntry::path).collect())
}

fn empty(directory: &Path, kept: &[PathBuf]) -> io::Result<()> {
    entries(directory, |name| name != "lost+found")?.iter().try_for_each(|path| remove(path, kept))
}

/// Removes a file or a directory, except for the paths in `kept`. A mount point stays, without its files.
fn remove(path: &Path, kept: &[PathBuf]) -> io::Result<()> {
    if kept.iter().any(|kept| kept == path) {
        return Ok(());
    }
    if kept.iter().any(|kept| kept.starts_with(path)) {
        return empty(path, kept);
    }
    let is_directory = path.symlink_metadata().is_ok_and(|found| found.is_dir());
    let removed = if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // A mount further down stops the removal early.
        Err(error) if is_directory && error.kind() == io::ErrorKind::ResourceBusy => empty(path, kept),
        Err(error) => {
            Err(io::Error::new(error.kind(), format!("failed to remove {}: {error}", path.display())))
        }
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_goes_back_to_the_files_of_the_factory() {
        let root = tempfile::tempdir().unwrap();
        let (data, claims) = (root.path(), root.path().join("storage"));
        let write = |name: &str, text: &str| {
            file::make_private_dir(data.join(name).parent().unwrap()).unwrap();
            fs::write(data.join(name), text).unwrap();
        };
        let read = |name: &str| fs::read_to_string(data.join(name)).ok();
        for name in ["manifests/edited.yaml", "manifests/deep/deleted.yaml", "registries.yaml"] {
            write(name, "factory");
        }
        factory_files::record_once(data);
        for _owner in 0..2 {
            for name in
                ["manifests/edited.yaml", "manifests/added.yaml", "static-pods/added.yaml", "registries.yaml"]
            {
                write(name, "owner");
            }
            fs::remove_file(data.join("manifests/deep/deleted.yaml")).unwrap();
            factory_files::record_once(data);
            begin(data, &claims).unwrap();
            finish(data, &claims).unwrap();
            for name in ["manifests/edited.yaml", "manifests/deep/deleted.yaml", "registries.yaml"] {
                assert_eq!(read(name).as_deref(), Some("factory"), "{name}");
            }
            assert_eq!((read("manifests/added.yaml"), read("static-pods/added.yaml")), (None, None));
        }

        write("registries.yaml", "owner");
        write("runtime/factory/copy", "this copy is damaged, and has none of the files");
        assert!(begin(data, &claims).unwrap_err().to_string().starts_with("nothing was deleted"));
    }

    #[test]
    fn a_reset_deletes_what_is_the_machines_and_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let deleted = [
            "data/db/store",
            "data/tls/machine.key",
            "data/logs/sampan.log",
            "data/kubelet/pods/a",
            "data/runtime/bundles/a",
            "data/runtime/upgrade/before.snapshot",
            "data/replaced-1/tls/machine.key",
            "images/blobs/a",
            "data/storage/pvc-1_a_b/file",
            "data/storage/sampan-replaced/a/file",
        ];
        let kept = [
            "data/runtime/upgrade/reserve",
            "data/notes.txt",
            "data/storage/photos/a",
            "data/manifests/a.yaml",
            "stick/backup",
            "outside/file",
        ];
        for name in deleted.iter().chain(&kept) {
            let path = root.path().join(name);
            file::make_private_dir(path.parent().unwrap()).unwrap();
            fs::write(path, "text").unwrap();
        }
        let [data, claims] = ["data", "data/storage"].map(|name| root.path().join(name));
        for (target, link) in [
            ("images", "data/images"),
            ("stick", "data/snapshots"),
            ("outside", "data/storage/pvc-1_a_b/link"),
            ("outside", "images/link"),
        ] {
            std::os::unix::fs::symlink(root.path().join(target), root.path().join(link)).unwrap();
        }
        let existing = |names: &[&str]| names.iter().filter(|name| root.path().join(name).exists()).count();

        finish(&data, &claims).unwrap();
        assert_eq!(existing(&deleted), deleted.len(), "nothing is deleted without a confirmed reset");
        begin(&data, &claims).unwrap();
        finish(&data, &claims).unwrap();
        assert_eq!((existing(&deleted), existing(&kept)), (0, kept.len()));
        assert!(data.join("images").is_symlink() && !data.join(RESET_FILE).exists());
    }
}
