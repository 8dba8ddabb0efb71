//! Creates the files and directories of a [`Plan`] on disk. Blocking; called on blocking threads.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cap_primitives::fs::{self as beneath, DirOptions, FollowSymlinks, OpenOptions};

use super::inside;
use super::plan::{Entry, Plan, Root};
use super::preopen::{MaterialisedFiles, MountPoint, Preopen, with_path};
use super::quota::identity;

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
        unpack(archive, own)?;
    }
    made.preopens.push(root(plan, working_dir, own)?);
    made.preopens.extend(writable_directory(plan, own, TEMPORARY)?);
    if plan.root == Root::ReadOnly {
        made.preopens.extend(writable_directory(plan, own, "/dev")?);
    }
    for entry in &plan.directories {
        if !fs::metadata(&entry.host).map_err(|error| with_path(&entry.host, &error))?.is_dir() {
            return Err(io::Error::other(format!("{} is no longer a directory", entry.host.display())));
        }
        // The mount works without its mount point, which only shows it in the listing of its parent.
        drop(create_directory(&made, entry.guest.as_ref(), own));
        made.preopens.push(Preopen {
            host: entry.host.clone(),
            guest: entry.guest.clone(),
            read_only: entry.read_only,
        });
    }
    for file in &plan.files {
        fs::metadata(&file.host).map_err(|error| with_path(&file.host, &error))?;
        let point = create_mount_point(&mut made, file, own).map_err(|error| {
            io::Error::new(error.kind(), format!("failed to create the mount point {}: {error}", file.guest))
        })?;
        made.mount_points.push(point);
    }
    Ok(made)
}

/// Gives the container a writable directory, unless it mounts one there, or a writable volume at `/`. Returns its own
/// preopened directory if the root directory cannot provide it.
fn writable_directory(plan: &Plan, own: &Path, guest: &str) -> io::Result<Option<Preopen>> {
    let has_own_root = matches!(&plan.root, Root::Mounted(root) if !root.read_only);
    if has_own_root || plan.directories.iter().any(|entry| entry.guest == guest) {
        return Ok(None);
    }
    let host = own.join(format!("root{guest}"));
    // The image may have a link here, which must not be preopened.
    if fs::symlink_metadata(&host).is_ok_and(|found| !found.is_dir()) {
        fs::remove_file(&host)?;
    }
    fs::create_dir_all(&host)?;
    if plan.root == Root::Writable {
        return Ok(None);
    }
    Ok(Some(Preopen { host, guest: guest.to_owned(), read_only: false }))
}

/// Unpacks an image's files as the root directory.
fn unpack(archive: &Path, own: &Path) -> io::Result<()> {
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
    fs::rename(&making, &root)
}

fn root(plan: &Plan, working_dir: &str, own: &Path) -> io::Result<Preopen> {
    let guest = "/".to_owned();
    if let Root::Mounted(entry) = &plan.root {
        return Ok(Preopen { host: entry.host.clone(), guest, read_only: entry.read_only });
    }
    let host = own.join("root");
    fs::create_dir_all(&host)?;
    for point in [working_dir, "/etc"] {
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

/// Whether the node may create mount points in a preopened directory.
fn check_writable(preopen: &Preopen, own: &Path) -> io::Result<()> {
    if preopen.read_only && !preopen.host.starts_with(own) {
        return Err(io::ErrorKind::ReadOnlyFilesystem.into());
    }
    Ok(())
}

/// Opens a directory of the guest, and creates it and its parents unless they exist. No link leads out of its mount.
pub(super) fn create_directory(made: &MaterialisedFiles, guest: &Path, own: &Path) -> io::Result<fs::File> {
    let (preopen, rest) = inside::locate(made, guest)?;
    let mount = preopen.open()?;
    let mut path = PathBuf::from(".");
    for name in rest {
        path.push(name);
        if beneath::stat(&mount, &path, FollowSymlinks::No).is_err() {
            check_writable(preopen, own)?;
            unless_it_exists(beneath::create_dir(&mount, &path, &DirOptions::new()))?;
        }
    }
    beneath::open_dir(&mount, &path)
}

/// Creates an empty file where a single file is mounted, unless there is one.
pub(super) fn create_mount_point(
    made: &mut MaterialisedFiles,
    file: &Entry,
    own: &Path,
) -> io::Result<MountPoint> {
    let guest = Path::new(&file.guest);
    let (parent, name) = guest.parent().zip(guest.file_name()).ok_or(io::ErrorKind::IsADirectory)?;
    let directory = match create_directory(made, parent, own) {
        // A link of the image cannot be followed, as none with an absolute path can. A new directory takes its place.
        Err(_) if inside::locate(made, parent)?.0.host.starts_with(own) => {
            let host = own.join("files").join(made.preopens.len().to_string());
            fs::create_dir_all(&host)?;
            made.preopens.push(Preopen {
                host,
                guest: parent.display().to_string(),
                read_only: file.read_only,
            });
            create_directory(made, parent, own)?
        }
        directory => directory?,
    };
    let (preopen, _) = inside::locate(made, parent)?;
    match beneath::stat(&directory, name.as_ref(), FollowSymlinks::No) {
        Ok(found) if found.is_dir() => return Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => {}
        Err(_) => {
            check_writable(preopen, own)?;
            let created =
                beneath::open(&directory, name.as_ref(), OpenOptions::new().write(true).create_new(true));
            unless_it_exists(created.map(drop))?;
        }
    }
    Ok(MountPoint {
        file: file.clone(),
        preopen: preopen.guest.clone(),
        parent: identity(&directory.metadata()?),
    })
}

/// Another container of the volume may create the same mount point at the same time.
fn unless_it_exists(created: io::Result<()>) -> io::Result<()> {
    match created {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

#[cfg(test)]
mod tests {
    use sampan_cri::Mount;

    use super::super::plan::{Kind, plan};
    use super::super::{Handle, OpenFlags, Volumes};
    use super::*;

    const WRITE: OpenFlags = OpenFlags {
        read: false,
        write: true,
        create: true,
        exclusive: false,
        truncate: true,
        directory: false,
        follow: true,
    };

    /// The preopened directory with this path, as the guest has it.
    fn handle(made: &MaterialisedFiles, guest: &str) -> Handle {
        let volumes = std::sync::Arc::<Volumes>::default().mount_all_for_test(made);
        inside::directory(made, &volumes, guest.as_ref()).unwrap().unwrap()
    }

    /// Reads a file as a guest does, and as the host's interfaces do.
    fn text(directory: &Handle, path: &str) -> String {
        let file = directory.open(path.as_ref(), OpenFlags { follow: true, ..OpenFlags::default() }).unwrap();
        let bytes = sampan_util::bounded::read_to_end(&*file, 100).unwrap();
        assert_eq!(inside::read(directory, path, 100).unwrap().unwrap(), bytes);
        String::from_utf8(bytes).unwrap()
    }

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
        handle(&made, "/dev").open("termination-log".as_ref(), WRITE).unwrap().append(b"bye").unwrap();
        assert_eq!(fs::read_to_string(log).unwrap(), "bye");
    }

    #[test]
    fn a_file_in_a_volume_hides_the_volumes_own_and_changes_neither() {
        let node = Node::new();
        fs::create_dir_all(node.path("data/other")).unwrap();
        fs::write(node.path("data/conf"), "own").unwrap();
        fs::write(node.path("data/other/conf"), "other").unwrap();
        std::os::unix::fs::symlink("../conf", node.path("data/other/link")).unwrap();
        let conf = node.file("source", "mounted");
        let mounts = [
            (file("/data", node.path("data"), false).0, Kind::Directory),
            file("/data/conf", conf.clone(), true),
            file("/data/new/conf", conf.clone(), true),
        ];
        let data = handle(&node.materialise(&mounts, false), "/data");
        for path in ["conf", "other/../conf", "other/link", "new/conf"] {
            assert_eq!(text(&data, path), "mounted", "{path}");
            assert!(data.open(path.as_ref(), WRITE).is_err(), "{path}");
        }
        assert_eq!(text(&data, "other/conf"), "other");
        for refused in [
            data.remove_file("conf".as_ref()),
            data.rename("conf".as_ref(), &data, "moved".as_ref()),
            data.rename("other/conf".as_ref(), &data, "conf".as_ref()),
            data.link("conf".as_ref(), &data, "linked".as_ref()),
        ] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        }
        assert_eq!(fs::read_to_string(conf).unwrap(), "mounted");
        assert_eq!(fs::read_to_string(node.path("data/conf")).unwrap(), "own");
        assert_eq!(fs::read_to_string(node.path("data/new/conf")).unwrap(), "");
    }

    #[test]
    fn no_mount_point_is_created_in_a_read_only_volume() {
        let node = Node::new();
        let volume = (file("/data", node.path("host"), true).0, Kind::Directory);
        let plan = plan(&[volume, file("/data/new", node.file("conf", ""), true)], false).unwrap();
        let error = materialise(&plan, "/", &node.path("own"), None).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
        assert!(!node.path("host/new").exists());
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
            assert_eq!(text(&handle(&made, "/"), "etc/conf"), "mounted");
            assert_eq!(text(&handle(&made, "/"), "etc/other"), "image");
            assert_eq!(text(&handle(&made, "/out"), "conf"), "mounted");
            assert_eq!(materialise(read_only_root), made);
        }
        let mut host: Vec<_> =
            fs::read_dir(node.path("host")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        host.sort();
        assert_eq!(host, ["conf", "escaped"], "nothing was written through the link");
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
            let root = handle(&node.materialise(&[file("/file", host.clone(), false)], false), "/");
            fs::rename(node.path(link), node.path("host/moved")).unwrap();
            std::os::unix::fs::symlink(target, node.path(link)).unwrap();
            assert_eq!(part.open().is_err(), link == "host/part");
            assert!(root.open("file".as_ref(), WRITE).is_err());
            assert!(inside::file(&root, "file").ok().flatten().is_none());
            assert_eq!(fs::read_to_string(host).unwrap(), "host/other");
        }
    }
}
