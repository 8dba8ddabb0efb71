//! Trees as containers get them.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::{LinuxContainer, Mount};

use super::lock::{self, Bytes, DotLocks, Lock};
use super::walk::Lookup;
use super::*;

const READ: OpenFlags = OpenFlags {
    read: true,
    write: false,
    create: false,
    exclusive: false,
    truncate: false,
    directory: false,
    follow: true,
    sync: false,
};
const WRITE: OpenFlags = OpenFlags { write: true, create: true, truncate: true, ..READ };

/// A machine with the directory `host`, and a container's private directory `own`.
struct Node {
    directory: tempfile::TempDir,
    working_dir: &'static str,
    image: Option<PathBuf>,
    read_only_directory: Option<&'static str>,
    user: Option<i64>,
}

impl Node {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("host")).unwrap();
        Self { directory, working_dir: "/work", image: None, read_only_directory: None, user: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().unwrap().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Creates the tree of a container with mounts `GUEST=HOST`, which may end with `:ro`. That at `/host` is a `hostPath`.
    fn materialise(&self, mounts: &[&str], read_only_root: bool) -> io::Result<Arc<Tree>> {
        let mount = |text: &&str| {
            let (guest, host) = text.trim_end_matches(":ro").split_once('=').unwrap();
            let host_path = self.path(host);
            let kind = if host_path.is_dir() { Kind::Directory } else { Kind::File };
            (Mount { container_path: guest.to_owned(), host_path, read_only: text.ends_with(":ro") }, kind)
        };
        let plan =
            plan(&mounts.iter().map(mount).collect::<Vec<_>>(), &["/host".into()], read_only_root).unwrap();
        let contents = Contents {
            image: self.image.clone(),
            read_only_directory: self.read_only_directory.map(str::to_owned),
            working_dir: self.working_dir.to_owned(),
            name_files: NameFiles::for_test(),
            is_furnished: false,
        };
        let user = Arc::new(User::of(&LinuxContainer { user: self.user, ..LinuxContainer::default() }));
        let mounter = Mounter { user, ..Arc::<Volumes>::default().mounter_for_test(&self.path("own")) };
        materialise(&plan, &contents, mounter).map(Arc::new)
    }

    fn root(&self, mounts: &[&str]) -> Handle {
        self.materialise(mounts, false).unwrap().open_root().unwrap()
    }
}

fn text(directory: &Handle, path: &str) -> String {
    String::from_utf8(inside::read(directory, path, 100).unwrap().expect(path)).unwrap()
}

#[test]
fn the_working_directory_and_mount_points_are_created_inside() {
    let node = Node { working_dir: "/a/../../../b", ..Node::new() };
    let names: Vec<_> = inside::names(&node.root(&["/var/data=host"]).open("var".as_ref(), READ).unwrap())
        .unwrap()
        .flatten()
        .collect();
    assert_eq!(names, ["data"]);
    assert!(node.path("own/root/b").is_dir() && !node.path("b").exists());
}

#[test]
fn a_writable_file_is_the_hosts_own() {
    let node = Node::new();
    node.write("host/log", "");
    let root = node.materialise(&["/dev/termination-log=host/log"], true).unwrap().open_root().unwrap();
    root.open("dev/termination-log".as_ref(), WRITE).unwrap().append(b"bye").unwrap();
    assert_eq!(node.text("host/log"), "bye");
}

#[test]
fn a_file_in_a_volume_hides_the_volumes_own_and_changes_neither() {
    let node = Node::new();
    for (name, text) in [("data/conf", "own"), ("data/other/conf", "other"), ("host/conf", "mounted")] {
        node.write(name, text);
    }
    symlink("../conf", node.path("data/other/link")).unwrap();
    let root = node.root(&["/data=data", "/data/conf=host/conf:ro", "/data/new/conf=host/conf:ro"]);
    let data = root.open("data".as_ref(), READ).unwrap();
    for path in ["conf", "other/../conf", "other/link", "new/conf"] {
        assert_eq!(text(&data, path), "mounted", "{path}");
        assert!(data.open(path.as_ref(), WRITE).is_err(), "{path}");
    }
    assert_eq!(text(&data, "other/conf"), "other");
    for refused in [
        data.remove_file("conf".as_ref()),
        data.rename("conf".as_ref(), &data, "moved".as_ref()),
        data.rename("other/conf".as_ref(), &data, "conf".as_ref()),
    ] {
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
    let linked = data.link("conf".as_ref(), LastLink::NoFollow, &data, "linked".as_ref());
    assert_eq!(linked.unwrap_err().kind(), ErrorKind::CrossesDevices);
    assert_eq!((node.text("host/conf"), node.text("data/conf")), ("mounted".into(), "own".into()));
    assert_eq!(node.text("data/new/conf"), "");
}

#[test]
fn no_directory_is_created_in_a_read_only_volume() {
    let node = Node::new();
    node.write("host/conf", "");
    let error = node.materialise(&["/data=host:ro", "/data/new/conf=host/conf:ro"], false).err().unwrap();
    assert_eq!(error.kind(), ErrorKind::ReadOnlyFilesystem);
    assert!(!node.path("host/new").exists());
}

#[test]
fn a_read_only_directory_of_an_image_still_takes_mounts() {
    let node = Node { read_only_directory: Some("/app"), ..Node::new() };
    node.write("own/root/app/main.js", "image");
    node.write("host/main.js", "mounted");
    let root = node.root(&["/app/deep/instance=host"]);
    assert_eq!([text(&root, "app/main.js"), text(&root, "app/deep/instance/main.js")], ["image", "mounted"]);
    let write =
        |root: &Handle, path: &str| root.open(path.as_ref(), WRITE).map(drop).map_err(|error| error.kind());
    for path in ["app/main.js", "app/new", "tmp/../app/new"] {
        assert_eq!(write(&root, path), Err(ErrorKind::ReadOnlyFilesystem), "{path}");
    }
    assert_eq!([write(&root, "new"), write(&root, "app/deep/instance/new")], [Ok(()), Ok(())]);
    assert_eq!(text(&node.root(&["/app=host"]), "app/main.js"), "mounted");
    assert_eq!(write(&node.root(&["/app=host"]), "app/new"), Ok(()));
}

#[test]
fn the_files_of_an_images_read_only_directory_have_the_time_of_their_container() {
    let mut archive = tar::Builder::new(zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap());
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(0);
    header.set_mtime(1);
    archive.append_data(&mut header, "app/site.css", &b""[..]).unwrap();
    let image = archive.into_inner().unwrap().finish().unwrap();
    for (read_only_directory, is_new) in [(Some("/app"), true), (None, false)] {
        let mut node = Node { read_only_directory, ..Node::new() };
        fs::write(node.image.insert(node.directory.path().join("image")), &image).unwrap();
        node.materialise(&[], false).unwrap();
        let modified = |path: &str| fs::metadata(node.path(path)).unwrap().modified().unwrap();
        assert_eq!(modified("own/root/app/site.css") >= modified("image"), is_new);
    }
}

#[test]
fn an_images_files_are_there_and_mounts_lie_among_them() {
    let mut archive = tar::Builder::new(zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap());
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(5);
    for name in ["etc/conf", "etc/other"] {
        archive.append_data(&mut header, name, &b"image"[..]).unwrap();
    }
    header.set_size(0);
    header.set_entry_type(tar::EntryType::Symlink);
    archive.append_link(&mut header, "out", "../../host").unwrap();
    let image = archive.into_inner().unwrap().finish().unwrap();
    for read_only_root in [true, false] {
        let mut node = Node { working_dir: "/out/work", ..Node::new() };
        fs::write(node.image.insert(node.directory.path().join("image")), &image).unwrap();
        node.write("host/conf", "mounted");
        // The second time finds the files of the first.
        for _ in 0..2 {
            let tree = node.materialise(&["/etc/conf=host/conf:ro", "/out/new=host/conf:ro"], read_only_root);
            let root = tree.unwrap().open_root().unwrap();
            let texts = ["etc/conf", "etc/other", "out/new", "host/new"].map(|path| text(&root, path));
            assert_eq!(texts, ["mounted", "image", "mounted", "mounted"]);
        }
        assert_eq!(
            fs::read_dir(node.path("host")).unwrap().count(),
            1,
            "nothing was written through the link"
        );
    }
}

#[test]
fn a_missing_host_path_is_named() {
    let error = Node::new().materialise(&["/x=host/none"], false).err().unwrap();
    assert!(error.to_string().contains("host/none"), "{error}");
}

#[test]
fn a_mounted_path_that_has_become_a_link_is_not_followed() {
    for (link, target) in [("host/part", "other"), ("host/part/file", "../other/file")] {
        let node = Node::new();
        node.write("host/part/file", "part");
        node.write("host/other/file", "other");
        let root = node.root(&["/file=host/part/file", "/part=host/part"]);
        fs::rename(node.path(link), node.path("host/moved")).unwrap();
        symlink(target, node.path(link)).unwrap();
        for path in ["file", "part/file"] {
            assert!(root.open(path.as_ref(), WRITE).is_err(), "{link} {path}");
        }
        assert_eq!(node.text("host/other/file"), "other");
    }
}

#[test]
fn the_directory_of_a_dot_lock_comes_with_the_locks_of_sqlite_on_linux() {
    const READERS: Bytes = Bytes { start: 0x4000_0002, length: 510 };
    let node = Node::new();
    let root = node.root(&["/data=host"]);
    let open = [Arc::new(root.open("data/app.db".as_ref(), WRITE).unwrap())];
    let other = fs::File::open(node.path("host/app.db")).unwrap();
    let (locks, name) = (DotLocks::default(), Path::new("data/app.db.lock"));

    assert!(lock::try_set(&other, Lock::Shared, READERS).unwrap());
    assert_eq!(locks.create_directory(&root, name, &open).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert!(!node.path("host/app.db.lock").exists());
    lock::try_set(&other, Lock::Unlocked, READERS).unwrap();

    locks.create_directory(&root, name, &open).unwrap();
    assert!(!lock::is_free(&other, Lock::Shared, READERS).unwrap());
    locks.remove_directory(&root, name).unwrap();
    assert!(lock::is_free(&other, Lock::Shared, READERS).unwrap());
}

#[ignore = "needs root"]
#[test]
fn a_user_keeps_what_it_makes_private_and_gets_nothing_of_root() {
    let node = Node { user: Some(1000), ..Node::new() };
    for (name, mode) in [("claim/old", 0o644), ("host/program", 0o4777), ("host/public", 0o644)] {
        node.write(name, "root's");
        fs::set_permissions(node.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    fs::set_permissions(node.path("host"), fs::Permissions::from_mode(0o777)).unwrap();
    let root = node.root(&["/data=claim", "/host=host"]);
    let state =
        |name: &str| fs::metadata(node.path(name)).map(|file| (file.uid(), file.mode() & 0o7777)).unwrap();

    root.set_mode("data/old".as_ref(), 0o600).unwrap();
    assert_eq!((text(&root, "data/old"), state("claim/old")), ("root's".into(), (1000, 0o600)));
    assert_eq!(root.set_mode("host/public".as_ref(), 0o666).unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert!(root.set_owner("data/old".as_ref(), Some(0), None).is_err());

    root.open("host/program".as_ref(), WRITE).unwrap();
    assert_eq!(state("host/program"), (0, 0o777));
    root.open("etc/hosts".as_ref(), WRITE).unwrap();
    let forged = root.rename("etc/hosts".as_ref(), &root, "host/forged".as_ref());
    assert_eq!(forged.unwrap_err().kind(), ErrorKind::CrossesDevices);
    root.open("tmp/own".as_ref(), WRITE).unwrap();
    root.rename("tmp/own".as_ref(), &root, "host/own".as_ref()).unwrap();
    assert_eq!(state("host/own").0, 1000);
}

/// A guest that makes random calls, through the directories that it has opened.
struct RandomGuest {
    state: u64,
    directories: Vec<Handle>,
    /// The names of which its paths consist.
    names: Vec<String>,
}

impl RandomGuest {
    fn below(&mut self, bound: usize) -> usize {
        // This is Knuth's linear congruential generator.
        self.state =
            self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) as usize % bound
    }

    fn path(&mut self) -> PathBuf {
        let longest = [1, 1, 2, 5][self.below(4)];
        let names = (0..=self.below(longest)).map(|_| self.below(self.names.len())).collect::<Vec<_>>();
        names.into_iter().map(|name| self.names[name].as_str()).collect::<Vec<_>>().join("/").into()
    }

    /// Makes one call. Returns the file that it has found.
    fn call(&mut self) -> io::Result<Option<FileId>> {
        let (kind, path, other) = (self.below(14), self.path(), self.path());
        let last = LastLink::following(self.below(2) == 0);
        let (from, to) = (self.below(self.directories.len()), self.below(self.directories.len()));
        let (directory, to) = (&self.directories[from], &self.directories[to]);
        let epoch = NewTime::At(Timestamp::default());
        match kind {
            0 | 1 => directory.symlink(&other, &path)?,
            2 | 3 => directory.rename(&path, to, &other)?,
            4 => directory.link(&path, last, to, &other)?,
            5 => directory.create_directory(&path)?,
            6 => directory.remove_file(&path)?,
            7 => directory.remove_directory(&path)?,
            8 => directory.set_times_at(&path, last, Times { accessed: epoch, modified: epoch })?,
            9 => directory.set_mode(&path, 0o777)?,
            10 => directory.open(&path, WRITE)?.append(b"written")?,
            11 => return Ok(Some(directory.examine(&path, last, Lookup::Cached)?.metadata.id)),
            _ => {
                let opened = directory.open(&path, READ)?;
                let id = opened.id;
                if opened.kind == FileKind::Directory {
                    self.directories.push(opened);
                }
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}

/// The identity, the last change and the content of files.
fn fingerprints(paths: &[PathBuf]) -> Vec<(FileId, i64, i64, Option<Vec<u8>>)> {
    let fingerprint = |path: &PathBuf| {
        let found = fs::symlink_metadata(path).unwrap();
        ((found.dev(), found.ino()), found.ctime(), found.ctime_nsec(), fs::read(path).ok())
    };
    paths.iter().map(fingerprint).collect()
}

#[test]
fn no_path_link_or_rename_leads_out_of_a_container() {
    let seeds = std::env::var("PATH_SEEDS").map_or(40, |count| count.parse().unwrap());
    let mut successes = 0;
    for seed in 0..seeds {
        let node = Node { working_dir: "/a/work", ..Node::new() };
        for name in [
            "secret",
            "host/secret",
            "host/a/x",
            "host/b/x",
            "host/ro/x",
            "host/files/conf",
            "host/files/secret",
        ] {
            node.write(name, name);
        }
        // Another program of the machine has left these in a volume.
        symlink(node.path("secret"), node.path("host/a/y")).unwrap();
        symlink("../secret", node.path("host/b/y")).unwrap();
        let tree = node.materialise(
            &["/a=host/a", "/a/b=host/b", "/ro=host/ro:ro", "/conf=host/files/conf"],
            seed % 4 == 0,
        );
        let outside = ["", "secret", "own", "host", "host/secret", "host/files", "host/files/secret"]
            .map(|name| node.path(name));
        let read_only = ["host/ro", "host/ro/x"].map(|name| node.path(name));
        let (before, read_only_before) = (fingerprints(&outside), fingerprints(&read_only));

        let names = [
            "..", "..", "..", ".", "", "a", "b", "x", "y", "z", "z", "ro", "conf", "secret", "host", "files",
        ];
        let mut guest = RandomGuest {
            state: seed,
            directories: tree
                .unwrap()
                .open_preopens()
                .unwrap()
                .into_iter()
                .map(|(_, handle)| handle)
                .collect(),
            names: names
                .into_iter()
                .map(str::to_owned)
                .chain([node.path("").display().to_string()])
                .collect(),
        };
        for step in 0..600 {
            let Ok(found) = guest.call() else { continue };
            successes += 1;
            assert!(
                !before.iter().any(|(id, ..)| found == Some(*id)),
                "seed {seed} is outside at step {step}"
            );
        }
        assert_eq!(
            (fingerprints(&outside), fingerprints(&read_only)),
            (before, read_only_before),
            "seed {seed}"
        );
    }
    assert!(successes > 60 * seeds, "only {successes} calls have succeeded");
}
