//! Creates the files and directories of a [`Plan`] on disk. Blocking; called on blocking threads.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::fs::{AtFlags, CWD, Mode, OFlags};

use super::inside;
use super::plan::{Entry, FileGroup, Plan, Root};
use super::preopen::{MaterialisedFiles, Preopen, with_path};
use super::quota::identity;
use crate::system::open_without_links;

/// The directory for temporary files.
const TEMPORARY: &str = "/tmp";

/// Creates the directories of `plan` under `own`, the container's private directory;
/// `image` is an archive with the initial content of the root directory.
/// Existing files are kept, so the call can be repeated.
/// # Errors
/// When a host path does not exist any more or a directory cannot be made.
pub(crate) fn materialise(
    plan: &Plan,
    working_dir: &str,
    own: &Path,
    image: Option<&Path>,
) -> io::Result<MaterialisedFiles> {
    fs::create_dir_all(own)?;
    let mut made = MaterialisedFiles::default();
    let own = &own.canonicalize()?;
    // A mount at `/` hides the image's files.
    let image = if matches!(plan.root, Root::Mounted(_)) { None } else { image };
    if let Some(archive) = image {
        unpack(archive, plan, own)?;
    }
    made.preopens.push(root(plan, working_dir, own)?);
    for entry in &plan.directories {
        if !fs::metadata(&entry.host).map_err(|error| with_path(&entry.host, &error))?.is_dir() {
            return Err(io::Error::other(format!("{} is no longer a directory", entry.host.display())));
        }
        made.preopens.push(Preopen {
            host: entry.host.clone(),
            guest: entry.guest.clone(),
            read_only: entry.read_only,
        });
    }
    if let Some(preopen) = temporary(plan, own)? {
        made.preopens.push(preopen);
    }
    for (index, group) in plan.files.iter().enumerate() {
        // A directory of its own would hide the working directory, and be read-only like its files.
        let in_root =
            image.is_some() || group.parent == TEMPORARY || Path::new(working_dir).starts_with(&group.parent);
        files(group, index, own, in_root, &mut made)?;
    }
    Ok(made)
}

/// Gives the container a writable `/tmp`, unless it mounts one, or a writable volume at `/`. Returns its own preopened directory if the root directory
/// cannot provide it.
fn temporary(plan: &Plan, own: &Path) -> io::Result<Option<Preopen>> {
    let has_own_root = matches!(&plan.root, Root::Mounted(root) if !root.read_only);
    if has_own_root || plan.directories.iter().any(|entry| entry.guest == TEMPORARY) {
        return Ok(None);
    }
    let host = own.join("root/tmp");
    // The image may have a link here, which must not be preopened.
    if fs::symlink_metadata(&host).is_ok_and(|found| !found.is_dir()) {
        fs::remove_file(&host)?;
    }
    fs::create_dir_all(&host)?;
    if plan.root == Root::Writable {
        return Ok(None);
    }
    Ok(Some(Preopen { host, guest: TEMPORARY.to_owned(), read_only: false }))
}

/// Unpacks an image's files as the root directory. Mounted files replace the image's.
fn unpack(archive: &Path, plan: &Plan, own: &Path) -> io::Result<()> {
    let root = own.join("root");
    if root.exists() {
        return Ok(());
    }
    // The directory gets its name only when it is complete, because an existing one is not unpacked again.
    let making = own.join("unpacking");
    let _ = fs::remove_dir_all(&making);
    fs::create_dir_all(&making)?;
    let reader = zstd::stream::read::Decoder::new(fs::File::open(archive)?)?;
    // `unpack` does not write through links that lead out of the directory.
    sampan_images::TarReader::new(reader).unpack(&making)?;
    for group in &plan.files {
        let Some(directory) = directory_in(&making, &group.parent) else { continue };
        for name in group.files.iter().filter_map(|file| file.guest.rsplit('/').next()) {
            // Usually the file does not exist.
            let _ = fs::remove_file(directory.join(name));
        }
    }
    fs::rename(&making, &root)
}

/// The path of a guest's directory under `root`; `None` if it does not exist, or if a link of the image on the
/// way leads out of `root`.
fn directory_in(root: &Path, guest: &str) -> Option<PathBuf> {
    let found = fs::canonicalize(root.join(guest.trim_start_matches('/'))).ok()?;
    let root = fs::canonicalize(root).ok()?;
    if found.is_dir() && found.starts_with(root) { Some(found) } else { None }
}

fn root(plan: &Plan, working_dir: &str, own: &Path) -> io::Result<Preopen> {
    let guest = "/".to_owned();
    if let Root::Mounted(entry) = &plan.root {
        return Ok(Preopen { host: entry.host.clone(), guest, read_only: entry.read_only });
    }
    let host = own.join("root");
    fs::create_dir_all(&host)?;
    // Mount points must appear when the guest lists their parent directories.
    let points = plan.directories.iter().map(|entry| entry.guest.as_str());
    let points = points.chain(plan.files.iter().map(|group| group.parent.as_str()));
    for point in points.chain([working_dir, "/etc"]) {
        make_inside(&host, point)?;
    }
    Ok(Preopen { host, guest, read_only: plan.root == Root::ReadOnly })
}

/// Creates a directory under `root`, unless a link of the image is in the way.
fn make_inside(root: &Path, guest: &str) -> io::Result<()> {
    let mut at = root.to_owned();
    for part in guest.split('/').filter(|part| !part.is_empty()) {
        if part == ".." {
            if at != root {
                at.pop();
            }
            continue;
        }
        at.push(part);
        match fs::symlink_metadata(&at) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Ok(()),
            Err(_) => fs::create_dir(&at)?,
        }
    }
    Ok(())
}

/// Places mounted files. Files in the root directory or (with `in_root`) below it are placed there; others get a
/// directory of their own.
fn files(
    group: &FileGroup,
    index: usize,
    own: &Path,
    in_root: bool,
    made: &mut MaterialisedFiles,
) -> io::Result<()> {
    let root = own.join("root");
    let found = if in_root { directory_in(&root, &group.parent) } else { None };
    // A link of the image can lead into the temporary directory, or out of it.
    let is_temporary = found
        .as_ref()
        .zip(directory_in(&root, TEMPORARY))
        .is_some_and(|(found, temporary)| found.starts_with(temporary));
    let writable = is_temporary || made.preopens.first().is_some_and(|root| !root.read_only);
    let below = if writable || group.read_only { found } else { None };
    let at_top = group.parent == "/" || below.is_some();
    let directory = match below {
        _ if group.parent == "/" => root,
        Some(found) => found,
        None => own.join("files").join(index.to_string()),
    };
    fs::create_dir_all(&directory)?;
    let read_only = if at_top { !writable } else { group.read_only };
    for file in &group.files {
        install_file(file, &directory, read_only, made)?;
    }
    if !at_top {
        made.preopens.push(Preopen { host: directory, guest: group.parent.clone(), read_only });
    }
    Ok(())
}

/// Places one file. A read-only file in a writable directory is a private copy: through a hard link the
/// guest could change the host's file.
fn install_file(
    file: &Entry,
    directory: &Path,
    directory_read_only: bool,
    made: &mut MaterialisedFiles,
) -> io::Result<()> {
    let Some(name) = file.guest.rsplit('/').next() else { return Ok(()) };
    let target = directory.join(name);
    let host = file.host.clone();
    let exposed = file.read_only && !directory_read_only;
    if !file.read_only {
        made.writable_files.push((target.clone(), host.clone()));
    }
    if target.exists() {
        if !file.read_only && !same_file(&host, &target) {
            made.copies.push((file.guest.clone().into(), host));
        }
        return Ok(());
    }
    let (parent, name) = open_parent(&host).map_err(|error| with_path(&host, &error))?;
    if exposed || rustix::fs::linkat(&parent, name, CWD, &target, AtFlags::empty()).is_err() {
        copy_in(&host, &target).map_err(|error| with_path(&host, &error))?;
        if !file.read_only {
            made.copies.push((file.guest.clone().into(), host));
        }
    }
    Ok(())
}

/// The directory of a mounted file, and the file's name.
fn open_parent(host: &Path) -> io::Result<(fs::File, &std::ffi::OsStr)> {
    let (parent, name) = host.parent().zip(host.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((open_without_links(parent)?, name))
}

/// Opens a mounted file, unless a link has replaced it or a part of its path.
fn open_mounted(host: &Path, flags: OFlags) -> io::Result<fs::File> {
    let (parent, name) = open_parent(host)?;
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::from_raw_mode(0o666))?.into())
}

fn copy_in(host: &Path, target: &Path) -> io::Result<()> {
    let mut source = open_mounted(host, OFlags::RDONLY)?;
    let mut copy = fs::File::create_new(target)?;
    copy.set_permissions(source.metadata()?.permissions())?;
    io::copy(&mut source, &mut copy).map(drop)
}

fn same_file(one: &Path, other: &Path) -> bool {
    match (fs::metadata(one), fs::metadata(other)) {
        (Ok(one), Ok(other)) => identity(&one) == identity(&other),
        _ => false,
    }
}

/// Writes copies of writable files back to the host after the container has ended. Adds the bytes to `progress` as it goes.
pub(crate) fn write_back(made: &MaterialisedFiles, progress: &AtomicU64) {
    for (copy, host) in &made.copies {
        if let Err(error) = copy_out(made, copy, host, progress) {
            tracing::warn!(path = %host.display(), %error, "a file that the container changed could not be written back to the host");
        }
    }
}

/// The guest may have replaced the file, or a directory above it, by a link.
fn copy_out(made: &MaterialisedFiles, guest: &Path, host: &Path, progress: &AtomicU64) -> io::Result<()> {
    const COPY_BUFFER_BYTES: u64 = 256 << 10;
    let missing = io::ErrorKind::NotFound;
    let directory = inside::directory(made, guest.parent().ok_or(missing)?)?.ok_or(missing)?;
    let name = guest.file_name().ok_or(missing)?.to_string_lossy();
    let source = inside::file(&directory, &name)?.ok_or(missing)?;
    // It is truncated last: on a full disk, blocks that were freed first might not be available again.
    let mut target = open_mounted(host, OFlags::WRONLY | OFlags::CREATE)?;
    let mut length = 0;
    while let count @ 1.. = io::copy(&mut io::Read::take(&source, COPY_BUFFER_BYTES), &mut target)? {
        length += count;
        progress.fetch_add(count, Relaxed);
    }
    target.set_len(length)
}

#[cfg(test)]
mod tests {
    use sampan_cri::Mount;

    use super::super::plan::{Kind, plan};
    use super::*;

    struct Node {
        directory: tempfile::TempDir,
    }

    impl Node {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            fs::create_dir(directory.path().join("host")).unwrap();
            Self { directory }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn file(&self, name: &str, text: &str) -> PathBuf {
            let path = self.path("host").join(name);
            fs::write(&path, text).unwrap();
            path
        }

        fn materialise(&self, mounts: &[(Mount, Kind)], read_only_root: bool) -> MaterialisedFiles {
            let plan = plan(mounts, read_only_root).unwrap();
            materialise(&plan, "/work", &self.path("own"), None).unwrap()
        }
    }

    fn file(guest: &str, host: PathBuf, read_only: bool) -> (Mount, Kind) {
        (Mount { container_path: guest.to_owned(), host_path: host, read_only }, Kind::File)
    }

    #[test]
    fn a_working_directory_stays_inside_and_writable_beside_a_mounted_file() {
        let node = Node::new();
        let made = node.materialise(&[file("/work/conf", node.file("conf", ""), true)], false);
        assert_eq!(
            made.preopens,
            [Preopen { host: node.path("own/root"), guest: "/".into(), read_only: false }]
        );
        materialise(&plan(&[], true).unwrap(), "/a/../../../b", &node.path("own"), None).unwrap();
        assert!(node.path("own/root/b").exists() && !node.path("b").exists());
    }

    #[test]
    fn a_copy_is_written_back_unless_it_became_a_link_to_the_outside() {
        let node = Node::new();
        let log = node.file("log", "");
        let copy = node.path("own/root/log");
        let made =
            MaterialisedFiles { copies: vec![("/log".into(), log.clone())], ..node.materialise(&[], false) };
        fs::write(&copy, "bye").unwrap();
        write_back(&made, &AtomicU64::default());
        fs::remove_file(&copy).unwrap();
        node.file("other", "not the pod's");
        std::os::unix::fs::symlink("../../host/other", copy).unwrap();
        write_back(&made, &AtomicU64::default());
        assert_eq!(fs::read_to_string(log).unwrap(), "bye");
    }

    #[test]
    fn a_writable_root_shows_mount_points_and_the_working_directory() {
        let node = Node::new();
        let host_path = node.path("host");
        let mount = Mount { container_path: "/var/data".into(), host_path, read_only: false };
        let made = node.materialise(&[(mount, Kind::Directory)], false);
        assert!(
            made.preopens[0].host.join("var/data").is_dir() && made.preopens[0].host.join("work").is_dir()
        );
        assert_eq!(made.preopens[1].host, node.path("host"));
    }

    #[test]
    fn a_writable_file_is_the_hosts_own() {
        let node = Node::new();
        let log = node.file("termination-log", "");
        let made = node.materialise(&[file("/dev/termination-log", log.clone(), false)], true);
        let seen = &made.preopens[2];
        assert_eq!((seen.guest.as_str(), seen.read_only), ("/dev", false));
        fs::write(seen.host.join("termination-log"), "bye").unwrap();
        write_back(&made, &AtomicU64::default());
        assert_eq!(fs::read_to_string(log).unwrap(), "bye");
    }

    #[test]
    fn a_read_only_file_next_to_a_writable_one_cannot_change_the_hosts() {
        let node = Node::new();
        let conf = node.file("conf", "original");
        let log = node.file("log", "");
        let made =
            node.materialise(&[file("/x/conf", conf.clone(), true), file("/x/log", log, false)], false);
        fs::write(made.preopens[1].host.join("conf"), "changed").unwrap();
        write_back(&made, &AtomicU64::default());
        assert_eq!(fs::read_to_string(conf).unwrap(), "original");
    }

    #[test]
    fn files_behind_a_swapped_link_are_found_and_repeating_changes_nothing() {
        let node = Node::new();
        fs::create_dir(node.path("host/..v1")).unwrap();
        fs::write(node.path("host/..v1/key"), "one").unwrap();
        std::os::unix::fs::symlink("..v1", node.path("host/..data")).unwrap();
        std::os::unix::fs::symlink("..data/key", node.path("host/key")).unwrap();
        let mounts = [file("/etc/key", node.path("host/key").canonicalize().unwrap(), true)];
        let first = node.materialise(&mounts, false);
        assert_eq!(fs::read_to_string(first.preopens[1].host.join("key")).unwrap(), "one");
        assert!(first.preopens[1].read_only);
        assert_eq!(node.materialise(&mounts, false), first);
    }

    #[test]
    fn an_images_files_are_there_and_mounts_lie_among_them() {
        let node = Node::new();
        let mut archive = tar::Builder::new(zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap());
        let mut add = |name: &str, link: Option<&str>| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(if link.is_some() { 0 } else { 5 });
            match link {
                Some(to) => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    archive.append_link(&mut header, name, to).unwrap();
                }
                None => archive.append_data(&mut header, name, &b"image"[..]).unwrap(),
            }
        };
        for name in ["etc/conf", "etc/other", "srv/page"] {
            add(name, None);
        }
        add("out", Some("../../host"));
        let image = node.path("image");
        fs::write(&image, archive.into_inner().unwrap().finish().unwrap()).unwrap();
        let mounts = [
            file("/etc/conf", node.file("conf", "mounted"), true),
            file("/out/conf", node.file("escaped", "mounted"), true),
        ];
        let materialise = |read_only_root| {
            let own = node.path(if read_only_root { "one" } else { "two" });
            let plan = plan(&mounts, read_only_root).unwrap();
            materialise(&plan, "/out/work", &own, Some(&image)).unwrap()
        };
        for read_only_root in [true, false] {
            let made = materialise(read_only_root);
            let text = |name: &str| fs::read_to_string(made.preopens[0].host.join(name)).unwrap();
            assert_eq!((text("etc/conf"), text("etc/other")), ("mounted".to_owned(), "image".to_owned()));
            let guests: Vec<_> =
                made.preopens.iter().map(|open| (open.guest.as_str(), open.read_only)).collect();
            let mut expected = vec![("/", read_only_root)];
            if read_only_root {
                expected.push(("/tmp", false));
            }
            expected.push(("/out", true));
            assert_eq!(guests, expected);
            assert_eq!(materialise(read_only_root), made);
        }
        let mut host: Vec<_> =
            fs::read_dir(node.path("host")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        host.sort();
        assert_eq!(host, ["conf", "escaped"], "nothing was written through the link");
    }

    #[test]
    fn a_read_only_file_behind_a_link_into_tmp_cannot_change_the_hosts() {
        let node = Node::new();
        let mut archive = tar::Builder::new(zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap());
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(0);
        header.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut header, "data", "tmp").unwrap();
        let image = node.path("image");
        fs::write(&image, archive.into_inner().unwrap().finish().unwrap()).unwrap();
        let conf = node.file("conf", "original");
        let plan = plan(&[file("/data/conf", conf.clone(), true)], true).unwrap();
        materialise(&plan, "/", &node.path("own"), Some(&image)).unwrap();
        let seen = node.path("own/root/tmp/conf");
        assert_eq!(fs::read_to_string(&seen).unwrap(), "original");
        fs::write(seen, "changed").unwrap();
        assert_eq!(fs::read_to_string(conf).unwrap(), "original");
    }

    #[test]
    fn a_missing_host_path_is_named() {
        let node = Node::new();
        let plan = plan(&[file("/x", node.path("host/none"), true)], false).unwrap();
        let error = materialise(&plan, "/", &node.path("own"), None).unwrap_err();
        assert!(error.to_string().contains("host/none"), "{error}");
    }

    #[test]
    fn a_mounted_path_that_has_become_a_link_is_not_followed() {
        for (link, target) in [("host/part", "other"), ("host/part/file", "../other/file")] {
            let node = Node::new();
            for directory in ["host/part", "host/other"] {
                fs::create_dir(node.path(directory)).unwrap();
                fs::write(node.path(directory).join("file"), directory).unwrap();
            }
            let host = node.path("host/part/file");
            let part = node.path("host/part");
            let part = Preopen { host: part, guest: "/part".into(), read_only: false };
            let mut made = node.materialise(&[file("/file", host.clone(), true)], false);
            made.copies.push(("/file".into(), host.clone()));
            fs::rename(node.path(link), node.path("host/moved")).unwrap();
            std::os::unix::fs::symlink(target, node.path(link)).unwrap();
            assert_eq!(part.open().is_err(), link == "host/part");
            assert!(copy_in(&host, &node.path("copy")).is_err());
            write_back(&made, &AtomicU64::default());
            assert_eq!(fs::read_to_string(host).unwrap(), "host/other");
        }
    }
}
