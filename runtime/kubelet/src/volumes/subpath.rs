//! `subPath`: mounts a part of a volume; the path must not leave the volume.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use sampan_util::bounded;

use super::error::SubPathError;
use super::{Content, Mounted, MountedVolumes};

/// The file beside a copy that has the path of the copied part.
const NAME_OF_PART: &str = "part";

/// The path of a part of a volume. A missing part is created as a directory if the volume
/// is writable. `copy` is the place for a copy of the part, for volumes whose content
/// is replaced as a whole: the container keeps the files that it started with, see [`outdated`].
pub fn resolve(volume: &Mounted, part: &str, copy: &Path) -> Result<PathBuf, SubPathError> {
    let relative = Path::new(part);
    let inside = relative.components().all(|piece| matches!(piece, Component::Normal(_) | Component::CurDir));
    if !inside {
        return Err(SubPathError::NotRelative(part.to_owned()));
    }
    let root = volume.path.canonicalize().map_err(SubPathError::ResolveVolume)?;
    if !volume.read_only {
        create_directories(&root, relative)
            .map_err(|source| SubPathError::Create { part: part.to_owned(), source })?;
    }
    if volume.content != Content::Written && !root.join(relative).exists() {
        // As in Kubernetes, a missing key gives an empty directory, so that a pod starts without its optional ConfigMap.
        crate::paths::remove_tree(copy).ok();
        remove_file(copy)
            .and_then(|()| fs::create_dir_all(copy))
            .and_then(|()| fs::write(copy.with_extension(NAME_OF_PART), part))
            .map_err(|source| SubPathError::Create { part: part.to_owned(), source })?;
        return Ok(copy.to_owned());
    }
    let real = root
        .join(relative)
        .canonicalize()
        .map_err(|source| SubPathError::Resolve { part: part.to_owned(), source })?;
    if !real.starts_with(&root) {
        return Err(SubPathError::Escapes(part.to_owned()));
    }
    if volume.content == Content::Written {
        return Ok(real);
    }
    copy_part(&real, part, copy).map_err(|source| SubPathError::Copy { part: part.to_owned(), source })?;
    Ok(copy.to_owned())
}

/// Creates the missing directories of a part. Links are followed only inside the volume:
/// a link that a container made must not lead to a new directory elsewhere.
fn create_directories(root: &Path, part: &Path) -> io::Result<()> {
    let mut here = root.to_owned();
    for piece in part.components() {
        let Component::Normal(name) = piece else { continue };
        let next = here.join(name);
        if fs::symlink_metadata(&next).is_err() {
            // Opened relative to the directory itself, because a program may replace it by a link meanwhile.
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let parent = rustix::fs::open(&here, flags, Mode::empty())?;
            match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o777)) {
                Ok(()) => {
                    // A user who may write to the volume may write to its part, whatever the node's umask.
                    let mode = Mode::from_raw_mode(rustix::fs::stat(root)?.st_mode);
                    rustix::fs::fchmod(rustix::fs::openat(&parent, name, flags, Mode::empty())?, mode)?;
                }
                Err(rustix::io::Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        here = next.canonicalize()?;
        if !here.starts_with(root) {
            return Err(io::Error::other("the path leads out of the volume"));
        }
    }
    Ok(())
}

/// Copies a part, and writes its path beside the copy.
fn copy_part(real: &Path, part: &str, copy: &Path) -> io::Result<()> {
    crate::paths::remove_tree(copy).ok();
    copy_tree(real, copy)?;
    fs::write(copy.with_extension(NAME_OF_PART), part)
}

/// The containers that have an old copy of a part that has changed since. `copies` is the directory of the pod's
/// copies: it contains volumes, in them containers, in them mounts.
pub fn outdated(copies: &Path, volumes: &MountedVolumes) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (volume, container, mount) in mounts(copies) {
        let configuration = |volume: &&Mounted| volume.content == Content::Configuration;
        let Some(volume) = volumes.get(&volume).filter(configuration) else { continue };
        let Ok(part) = bounded::read_small_string(mount.with_extension(NAME_OF_PART)) else { continue };
        // If the part was removed, the container is not restarted: it would lose its file.
        let now = volume.path.join(part);
        if now.exists() && !is_same(&now, &mount) {
            found.insert(container);
        }
    }
    found
}

/// Volume, container and directory of each copy.
fn mounts(copies: &Path) -> Vec<(String, String, PathBuf)> {
    let inside = |path: &Path| {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
            .collect::<Vec<_>>()
    };
    let mut found = Vec::new();
    for (volume, path) in inside(copies) {
        for (container, path) in inside(&path) {
            let copies = inside(&path).into_iter().filter(|(_, path)| path.extension().is_none());
            found.extend(copies.map(|(_, path)| (volume.clone(), container.clone(), path)));
        }
    }
    found
}

/// Whether a file, or all files in a directory, have the same content as their copy.
fn is_same(original: &Path, copy: &Path) -> bool {
    match (names(original), names(copy)) {
        (None, None) => bounded::read_small(original).ok() == bounded::read_small(copy).ok(),
        (Some(originals), Some(copies)) => {
            originals.is_subset(&copies)
                && originals.iter().all(|name| is_same(&original.join(name), &copy.join(name)))
                // The container's other mounts may have their mount points in the copy.
                && copies.difference(&originals).all(|name| has_no_data(&copy.join(name)))
        }
        _ => false,
    }
}

/// Whether a file, or each file below a directory, is empty.
fn has_no_data(path: &Path) -> bool {
    match names(path) {
        Some(names) => names.iter().all(|name| has_no_data(&path.join(name))),
        None => fs::metadata(path).is_ok_and(|file| file.len() == 0),
    }
}

/// The names in a directory; `None` for anything else.
fn names(path: &Path) -> Option<BTreeSet<std::ffi::OsString>> {
    Some(fs::read_dir(path).ok()?.flatten().map(|entry| entry.file_name()).collect())
}

/// Copies a file or a directory with its files' modes and owners, following links.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(parent) = to.parent() {
        fs::create_dir_all(parent)?;
    }
    if !from.is_dir() {
        remove_file(to)?;
        fs::copy(from, to)?;
        let original = fs::metadata(from)?;
        return std::os::unix::fs::chown(to, Some(original.uid()), Some(original.gid()));
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy_tree(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::atomic;
    use crate::volumes::payload::{File, Payload};

    fn writable(path: &Path) -> Mounted {
        Mounted { path: path.to_owned(), read_only: false, content: Content::Written }
    }

    #[test]
    fn a_missing_part_of_a_writable_volume_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let place = resolve(&writable(dir.path()), "a/b", Path::new("/unused")).unwrap();
        assert!(place.is_dir() && place.ends_with("a/b"));
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(resolve(&writable(dir.path()), "file", Path::new("/unused")).unwrap().is_file());
        assert!(resolve(&writable(dir.path()), "file/below", Path::new("/unused")).is_err());
    }

    #[ignore = "needs root"]
    #[test]
    fn a_copy_has_the_owner_and_the_group_of_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let (original, copy) = (dir.path().join("original"), dir.path().join("copy"));
        fs::write(&original, "").unwrap();
        std::os::unix::fs::chown(&original, Some(1000), Some(2000)).unwrap();
        copy_tree(&original, &copy).unwrap();
        assert_eq!(fs::metadata(copy).map(|copy| (copy.uid(), copy.gid())).unwrap(), (1000, 2000));
    }

    #[test]
    fn mount_points_make_no_copy_outdated() {
        let dir = tempfile::tempdir().unwrap();
        let original = dir.path().join("original");
        let copy = dir.path().join("copy");
        fs::create_dir(&original).unwrap();
        fs::write(original.join("a"), "1").unwrap();
        copy_tree(&original, &copy).unwrap();
        fs::create_dir_all(copy.join("tls/keys")).unwrap();
        fs::write(copy.join("tls/ca.pem"), "").unwrap();
        assert!(is_same(&original, &copy));
        fs::remove_file(original.join("a")).unwrap();
        assert!(!is_same(&original, &copy));
    }

    #[test]
    fn no_part_leads_out_of_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("v"), dir.path().join("outside"));
        fs::create_dir_all(&volume).unwrap();
        fs::create_dir_all(&outside).unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        std::os::unix::fs::symlink("../outside", volume.join("relative")).unwrap();
        std::os::unix::fs::symlink("../outside/none", volume.join("dangling")).unwrap();
        for part in ["../x", "/etc", "a/../../x", "link", "link/new", "relative/new/deep", "dangling"] {
            assert!(resolve(&writable(&volume), part, Path::new("/unused")).is_err(), "{part}");
        }
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "nothing is made outside");
    }

    #[test]
    fn a_part_of_a_replaced_volume_stays_as_it_was_and_is_known_to_be_old() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        let content = |text: &str| {
            let file =
                |text: &str| File { data: text.as_bytes().to_vec(), mode: 0o644, owner: None, group: None };
            Payload::from([("k".to_owned(), file(text)), ("other".to_owned(), file("same"))])
        };
        atomic::write(&volume, &content("1")).unwrap();
        let mounted = Mounted { path: volume.clone(), read_only: true, content: Content::Configuration };
        let copies = dir.path().join("copies");
        let (first, second) = (copies.join("v/app/0"), copies.join("v/beside/1"));
        let place = resolve(&mounted, "k", &first).unwrap();
        resolve(&mounted, "other", &second).unwrap();
        let volumes = MountedVolumes::from([("v".to_owned(), mounted.clone())]);
        assert!(outdated(&copies, &volumes).is_empty());
        atomic::write(&volume, &content("2")).unwrap();
        assert_eq!(fs::read_to_string(&place).unwrap(), "1");
        assert_eq!(outdated(&copies, &volumes).into_iter().collect::<Vec<_>>(), ["app"]);
        let again = resolve(&mounted, "k", &first).unwrap();
        assert_eq!(fs::read_to_string(again).unwrap(), "2", "a restart sees the new content");
        assert!(outdated(&copies, &volumes).is_empty());
        assert!(resolve(&mounted, "nope", &copies.join("v/app/2")).unwrap().is_dir());
    }
}
