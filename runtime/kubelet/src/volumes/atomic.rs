//! Writes a volume so that its readers see the old content or the new one, never a mixture.
//!
//! The content is in a directory of its own (`..TIME`), the link `..data` points to it, and
//! users see links into `..data`. An update writes a new directory and replaces the link.
//! All links are relative and stay inside the volume.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use jiff::Timestamp;
use sampan_util::bounded;

use super::payload::{File, Payload};

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Changes the directory to `payload`. Returns whether anything changed.
pub fn write(volume: &Path, payload: &Payload) -> io::Result<bool> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(volume)?;
    let has_changed = !is_current(volume, payload);
    if has_changed {
        replace_data(volume, payload)?;
    }
    // Also without a change: the node may have been killed between these two steps.
    link_visible(volume, payload)?;
    Ok(has_changed)
}

/// Creates an empty file or directory in a volume, on which `source` can be mounted. Updates leave it there.
pub fn create_mount_point(volume: &Path, path: &Path, source: &Path) -> io::Result<()> {
    let point = &volume.join(path);
    let is_file = source.metadata().is_ok_and(|found| !found.is_dir());
    if is_file && path.ancestors().skip(1).any(|parent| volume.join(parent).is_symlink()) {
        return Err(io::Error::other(
            "each update of the volume replaces its directory; use a projected volume",
        ));
    }
    if point.exists() {
        return Ok(());
    }
    if is_file {
        fs::create_dir_all(sampan_util::file::parent(point))?;
        return fs::File::create(point).map(drop);
    }
    fs::create_dir_all(point)
}

fn replace_data(volume: &Path, payload: &Payload) -> io::Result<()> {
    let name = new_name(volume);
    let fresh = volume.join(&name);
    fs::DirBuilder::new().mode(0o755).create(&fresh)?;
    for (path, file) in payload {
        if let Err(error) = write_file(&fresh.join(path), file) {
            crate::paths::remove_tree(&fresh)?;
            return Err(name_case_collision(error, path, payload));
        }
    }
    let staged = volume.join(DATA_NEW);
    remove_if_there(&staged)?;
    std::os::unix::fs::symlink(&name, &staged)?;
    fs::rename(&staged, volume.join(DATA))
}

/// Names the cause if a file could not be created because the file system ignores case, as that of macOS does.
fn name_case_collision(error: io::Error, path: &str, payload: &Payload) -> io::Error {
    let twin = payload.keys().find(|other| *other != path && other.eq_ignore_ascii_case(path));
    match twin.filter(|_| error.kind() == io::ErrorKind::AlreadyExists) {
        Some(twin) => io::Error::other(format!(
            "\"{twin}\" and \"{path}\" are the same file, because this file system ignores case"
        )),
        None => error,
    }
}

/// A directory name that is not in use.
fn new_name(volume: &Path) -> String {
    let now = Timestamp::now();
    let base = now.strftime("..%Y_%m_%d_%H_%M_%S").to_string();
    let mut serial = u64::from(now.subsec_nanosecond().unsigned_abs());
    loop {
        let name = format!("{base}.{serial}");
        if fs::symlink_metadata(volume.join(&name)).is_err() {
            return name;
        }
        serial = serial.wrapping_add(1);
    }
}

fn write_file(path: &Path, content: &File) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(&content.data)?;
    if content.owner.or(content.group).is_some()
        && let Err(error) = std::os::unix::fs::fchown(&file, content.owner, content.group)
    {
        // This fails in a user namespace that lacks the user. WebAssembly containers can still read the file.
        tracing::warn!(path = %path.display(), %error, "failed to change the owner of a volume's file to the pod's user or group");
    }
    // Setting the mode explicitly makes it independent of the umask.
    file.set_permissions(fs::Permissions::from_mode(content.mode))
}

/// Whether the volume has exactly this content already.
fn is_current(volume: &Path, payload: &Payload) -> bool {
    let data = volume.join(DATA);
    let mut seen = BTreeSet::new();
    if collect(&data, "", &mut seen).is_err() || seen.len() != payload.len() {
        return false;
    }
    payload.iter().all(|(path, file)| {
        let place = data.join(path);
        seen.contains(path)
            && fs::metadata(&place).is_ok_and(|meta| meta.permissions().mode() & 0o777 == file.mode)
            && bounded::read_small(&place).is_ok_and(|held| held == file.data)
    })
}

/// The relative paths of all files below a directory.
fn collect(directory: &Path, prefix: &str, into: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), &format!("{path}/"), into)?;
        } else {
            into.insert(path);
        }
    }
    Ok(())
}

/// Creates the links that users see, and removes links without a target and the directories of earlier content.
fn link_visible(volume: &Path, payload: &Payload) -> io::Result<()> {
    let wanted: BTreeSet<&str> = payload.keys().filter_map(|path| path.split('/').next()).collect();
    let current = fs::read_link(volume.join(DATA))?;
    // First, because a file system that ignores case would take an old link for a new one.
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let kind = entry.file_type()?;
        if kind.is_symlink() && name != DATA && !wanted.contains(&*name) {
            remove_if_there(&entry.path())?;
        } else if kind.is_dir() && name.starts_with("..") && current != Path::new(&*name) {
            crate::paths::remove_tree(&entry.path())?;
        }
    }
    for name in &wanted {
        let link = volume.join(name);
        if fs::symlink_metadata(&link).is_err() {
            std::os::unix::fs::symlink(Path::new(DATA).join(name), &link)?;
        }
    }
    Ok(())
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str, u32)]) -> Payload {
        files
            .iter()
            .map(|(path, data, mode)| {
                (
                    (*path).to_owned(),
                    File { data: data.as_bytes().to_vec(), mode: *mode, owner: None, group: None },
                )
            })
            .collect()
    }

    fn visible(volume: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(volume)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .filter(|name| !name.starts_with(".."))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn files_appear_under_their_names_with_their_modes() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        assert!(write(&volume, &payload(&[("a", "1", 0o644), ("d/e/f", "2", 0o400)])).unwrap());
        assert_eq!(visible(&volume), ["a", "d"]);
        assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "1");
        assert_eq!(fs::read_to_string(volume.join("d/e/f")).unwrap(), "2");
        assert_eq!(fs::metadata(volume.join("d/e/f")).unwrap().permissions().mode() & 0o777, 0o400);
        assert!(fs::read_link(volume.join("a")).unwrap().is_relative());
    }

    #[test]
    fn an_update_swaps_everything_at_once_and_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path();
        write(volume, &payload(&[("a", "1", 0o644), ("b", "1", 0o644)])).unwrap();
        let before = fs::read_link(volume.join(DATA)).unwrap();
        assert!(write(volume, &payload(&[("a", "2", 0o644), ("c", "2", 0o644)])).unwrap());
        assert_ne!(fs::read_link(volume.join(DATA)).unwrap(), before);
        assert_eq!(visible(volume), ["a", "c"]);
        assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "2");
        assert_eq!(fs::read_dir(volume).unwrap().count(), 4, "two links, ..data and its directory");
    }

    #[test]
    fn an_interrupted_update_is_completed_and_mount_points_stay() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path();
        write(volume, &payload(&[("old/a", "1", 0o644)])).unwrap();
        create_mount_point(volume, "directory".as_ref(), volume).unwrap();
        create_mount_point(volume, "file".as_ref(), &volume.join("old/a")).unwrap();
        assert!(create_mount_point(volume, "old/b".as_ref(), &volume.join("old/a")).is_err());
        let content = payload(&[("new", "2", 0o644)]);
        replace_data(volume, &content).unwrap();
        write(volume, &content).unwrap();
        assert_eq!(visible(volume), ["directory", "file", "new"]);
        assert_eq!(fs::read_dir(volume).unwrap().count(), 5, "these, ..data and its directory");
    }

    #[test]
    fn nothing_is_written_when_nothing_changed() {
        let dir = tempfile::tempdir().unwrap();
        let content = payload(&[("a", "1", 0o644), ("d/b", "1", 0o600)]);
        assert!(write(dir.path(), &content).unwrap());
        assert!(!write(dir.path(), &content).unwrap());
        assert!(
            write(dir.path(), &payload(&[("a", "1", 0o600), ("d/b", "1", 0o600)])).unwrap(),
            "a mode counts"
        );
        assert!(write(dir.path(), &Payload::new()).unwrap());
        assert!(!write(dir.path(), &Payload::new()).unwrap());
    }

    #[test]
    fn an_open_directory_keeps_working_across_an_update() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &payload(&[("a", "1", 0o644)])).unwrap();
        let open =
            rustix::fs::open(dir.path(), rustix::fs::OFlags::DIRECTORY, rustix::fs::Mode::empty()).unwrap();
        write(dir.path(), &payload(&[("a", "2", 0o644)])).unwrap();
        let file =
            rustix::fs::openat(&open, "a", rustix::fs::OFlags::RDONLY, rustix::fs::Mode::empty()).unwrap();
        let mut buffer = [0; 4];
        let count = rustix::io::read(&file, &mut buffer).unwrap();
        assert_eq!(&buffer[..count], b"2");
    }

    #[test]
    fn keys_that_differ_only_in_case_are_named_if_they_collide() {
        let file = || File { data: Vec::new(), mode: 0o644, owner: None, group: None };
        let payload = Payload::from(["Key", "key", "other"].map(|name| (name.to_owned(), file())));
        let message =
            |path| name_case_collision(io::ErrorKind::AlreadyExists.into(), path, &payload).to_string();
        assert!(message("key").starts_with(r#""Key" and "key" are the same file"#));
        assert!(!message("other").contains("same file"));
    }
}
