//! Detects changes of files by their modification times and sizes.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::Metadata;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;
use std::time::SystemTime;

use super::ignored::{GitIgnore, is_backup};

/// Folders with generated files, which are ignored.
pub(super) const GENERATED_DIRS: [&str; 4] = ["target", "node_modules", "__pycache__", "venv"];

/// The beginning of the announcement of a cluster, by which a log of `sampan dev` is recognised.
pub(crate) const READY: &str = "The cluster is ready at";
/// How many bytes at the beginning of a log are searched.
const MAX_HEAD: u64 = 1 << 20;

/// The modification times and sizes of files at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamps(BTreeMap<PathBuf, (Option<SystemTime>, u64)>);

impl Stamps {
    /// Adds a file, or all files in a folder except hidden files, generated files, editors' backups and `except`. Files that
    /// cannot be read are treated as missing.
    pub(super) fn add(&mut self, path: &Path, except: &[PathBuf]) {
        self.walk(path, except, None);
    }

    /// The same without what git ignores in a folder. That is not for manifests: those with secrets are often ignored.
    pub(super) fn add_sources(&mut self, path: &Path, except: &[PathBuf]) {
        self.walk(path, except, Some(&GitIgnore::of(path)));
    }

    fn walk(&mut self, path: &Path, except: &[PathBuf], git: Option<&GitIgnore>) {
        if except.iter().any(|other| plain(other) == plain(path)) {
            return;
        }
        let Ok(metadata) = std::fs::metadata(path) else { return };
        if is_own(path, &metadata) {
            return;
        }
        if !metadata.is_dir() {
            self.0.insert(plain(path), (metadata.modified().ok(), metadata.len()));
            return;
        }
        for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
            let (path, name) = (entry.path(), PathBuf::from(entry.file_name()));
            if is_skipped(&name) {
                continue;
            }
            match git {
                Some(git) if git.ignores(&name, path.is_dir()) => {}
                Some(git) if path.is_dir() => self.walk(&path, except, Some(&git.enter(&name))),
                _ => self.walk(&path, except, None),
            }
        }
    }

    /// Removes these files.
    pub(super) fn remove<'a>(&mut self, files: impl IntoIterator<Item = &'a PathBuf>) {
        let files: HashSet<_> = files.into_iter().map(|file| plain(file)).collect();
        self.0.retain(|path, _| !files.contains(path));
    }

    pub(super) fn contains(&self, file: &Path) -> bool {
        self.0.contains_key(file)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.0.keys()
    }

    /// The files that were changed, created or deleted between these stamps and later ones.
    pub(super) fn changes(&self, later: &Self) -> BTreeSet<PathBuf> {
        let all = self.files().chain(later.files());
        all.filter(|file| self.0.get(*file) != later.0.get(*file)).cloned().collect()
    }

    /// Both sets of files.
    pub(super) fn with(mut self, other: &Self) -> Self {
        self.0.extend(other.0.clone());
        self
    }
}

/// Whether a name is that of a hidden file, a directory of generated files, or an editor's backup.
fn is_skipped(name: &Path) -> bool {
    let name = name.to_string_lossy();
    name.starts_with('.') || GENERATED_DIRS.contains(&name.as_ref()) || is_backup(&name)
}

/// Whether the sources of a project leave out a directory, whose path is relative to the project's.
pub(super) fn is_generated(project: &Path, directory: &Path) -> bool {
    let mut git = GitIgnore::of(project);
    for part in plain(directory).components() {
        let name = Path::new(&part);
        if matches!(part, Component::Normal(_)) && (is_skipped(name) || git.ignores(name, true)) {
            return true;
        }
        git = git.enter(name);
    }
    false
}

/// Whether this is a cluster's data directory, or the file that gets this process's output. Either changes with each apply.
fn is_own(path: &Path, metadata: &Metadata) -> bool {
    if metadata.is_dir() {
        return path.join("tls/machine.key").exists();
    }
    static OUTPUTS: LazyLock<Vec<(u64, u64)>> = LazyLock::new(|| {
        let streams =
            [std::io::stdout().as_fd().try_clone_to_owned(), std::io::stderr().as_fd().try_clone_to_owned()];
        let files =
            streams.into_iter().flatten().filter_map(|stream| std::fs::File::from(stream).metadata().ok());
        files.map(|file| (file.dev(), file.ino())).collect()
    });
    OUTPUTS.contains(&(metadata.dev(), metadata.ino()))
}

/// Whether a file has what `sampan dev` has printed, as with `| tee dev.log`.
pub(super) fn has_own_output(file: &Path) -> bool {
    let is_log = file
        .extension()
        .is_none_or(|extension| ["log", "out", "txt"].iter().any(|known| extension == *known));
    if !is_log {
        return false;
    }
    let head = std::fs::File::open(file)
        .and_then(|file| sampan_util::bounded::read_to_end(file.take(MAX_HEAD), MAX_HEAD));
    head.is_ok_and(|head| String::from_utf8_lossy(&head).contains(READY))
}

/// A path without `.` components.
fn plain(path: &Path) -> PathBuf {
    path.components().filter(|component| *component != Component::CurDir).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_write_is_seen_and_what_programs_make_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
        };
        ["src/a.rs", "target/a", ".git/a", "app.wasm"].into_iter().for_each(write);
        let mut stamps = Stamps::default();
        stamps.add(&folder.path().join("."), &[folder.path().join("app.wasm")]);
        let seen: Vec<_> =
            stamps.0.keys().map(|path| path.strip_prefix(folder.path()).unwrap().to_owned()).collect();
        assert_eq!(seen, [PathBuf::from("src/a.rs")]);
    }

    #[test]
    fn backups_and_what_git_ignores_are_no_sources() {
        let repository = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = repository.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(".git/HEAD", "");
        write(".gitignore", "*.log\r\n/app/dist/\r\nscratch\r\n");
        write("app/src/.gitignore", "!kept.log\n/generated.js\n");
        for name in [
            "a.js",
            "a.js~",
            "#a.js#",
            "4913",
            "run.log",
            "dist/a.js",
            "src/kept.log",
            "src/generated.js",
            "src/dist/b.js",
        ] {
            write(&format!("app/{name}"), "");
        }
        write("scratch/app/a.js", "");
        let sources = |project: &str| {
            let (mut stamps, project) = (Stamps::default(), repository.path().join(project));
            stamps.add_sources(&project, &[]);
            Vec::from_iter(
                stamps.files().map(|file| file.strip_prefix(&project).unwrap().display().to_string()),
            )
        };
        assert_eq!(sources("app"), ["a.js", "src/dist/b.js", "src/kept.log"]);
        assert_eq!(sources("scratch/app"), ["a.js"]);
        assert_eq!(sources("app/run.log"), [""]);
    }
}
