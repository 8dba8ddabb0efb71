//! Checks a container's mounts, and puts them in order. Pure.

use std::path::PathBuf;

use sampan_cri::Mount;

/// The type of a mount's host path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A directory.
    Directory,
    /// A single file.
    File,
}

/// The kind of the root directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Root {
    /// A directory of the container's own, removed with the container.
    Writable,
    /// The same, but it cannot be written.
    ReadOnly,
    /// A mount at `/`.
    Mounted(Entry),
}

/// A path of the host and its path in the guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Absolute, normal path in the guest.
    pub guest: String,
    /// Path on the node.
    pub host: PathBuf,
    /// Whether writes are refused.
    pub read_only: bool,
    /// Whether it is a path of the machine, and no volume that the node has created.
    pub is_of_machine: bool,
}

/// The plan of a container's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The root directory.
    pub root: Root,
    /// Mounted directories, shallow ones first.
    pub directories: Vec<Entry>,
    /// Mounted files.
    pub files: Vec<Entry>,
}

impl Plan {
    /// All that is mounted.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let root = match &self.root {
            Root::Mounted(entry) => Some(entry),
            Root::Writable | Root::ReadOnly => None,
        };
        root.into_iter().chain(&self.directories).chain(&self.files)
    }
}

/// Mounts that are impossible together. The texts are for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PlanError {
    /// The path in the container cannot be used.
    #[error("mount path {path:?} must not be empty or contain \"..\"")]
    Path {
        /// The path.
        path: String,
    },
    /// Two mounts have the same path.
    #[error("mount path {path:?} is used twice")]
    Twice {
        /// The path.
        path: String,
    },
}

/// Plans the files for `mounts`. Those whose paths in the container are among `host_mounts` are paths of the machine.
///
/// # Errors
/// When the mounts are impossible together.
pub(crate) fn plan(
    mounts: &[(Mount, Kind)],
    host_mounts: &[String],
    read_only_root: bool,
) -> Result<Plan, PlanError> {
    let mut root = if read_only_root { Root::ReadOnly } else { Root::Writable };
    let mut directories: Vec<Entry> = Vec::new();
    let mut files: Vec<Entry> = Vec::new();
    let mut seen: Vec<String> = Vec::new();
    for (mount, kind) in mounts {
        let guest = normalize(&mount.container_path)?;
        if seen.contains(&guest) {
            return Err(PlanError::Twice { path: guest });
        }
        seen.push(guest.clone());
        let is_of_machine = host_mounts.contains(&mount.container_path);
        let entry = Entry { guest, host: mount.host_path.clone(), read_only: mount.read_only, is_of_machine };
        match kind {
            Kind::Directory if entry.guest == "/" => root = Root::Mounted(entry),
            Kind::Directory => directories.push(entry),
            Kind::File => files.push(entry),
        }
    }
    directories.sort_by_key(|entry| (entry.guest.matches('/').count(), entry.guest.clone()));
    Ok(Plan { root, directories, files })
}

/// The absolute path, with one slash between parts and none at the end.
fn normalize(path: &str) -> Result<String, PlanError> {
    let parts: Vec<_> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    if path.is_empty() || parts.contains(&"..") {
        return Err(PlanError::Path { path: path.to_owned() });
    }
    Ok(format!("/{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(guest: &str, kind: Kind, read_only: bool) -> (Mount, Kind) {
        let host_path = format!("/host{guest}").into();
        (Mount { container_path: guest.to_owned(), host_path, read_only }, kind)
    }

    fn entry(guest: &str, read_only: bool) -> Entry {
        Entry {
            guest: guest.to_owned(),
            host: format!("/host{guest}").into(),
            read_only,
            is_of_machine: false,
        }
    }

    #[test]
    fn directories_are_sorted_shallow_first_and_keep_their_mode() {
        let mounts = [
            mount("/data/cache", Kind::Directory, true),
            mount("/data", Kind::Directory, false),
            mount("/etc", Kind::Directory, true),
        ];
        let plan = plan(&mounts, &[], true).unwrap();
        assert_eq!(plan.root, Root::ReadOnly);
        assert_eq!(
            plan.directories,
            [entry("/data", false), entry("/etc", true), entry("/data/cache", true)]
        );
    }

    #[test]
    fn impossible_mounts_are_refused_by_name() {
        let twice = [mount("/data", Kind::Directory, false), mount("data/", Kind::Directory, false)];
        assert_eq!(plan(&twice, &[], false), Err(PlanError::Twice { path: "/data".into() }));
        for path in ["/a/../b", ""] {
            assert_eq!(
                plan(&[mount(path, Kind::Directory, false)], &[], false),
                Err(PlanError::Path { path: path.into() })
            );
        }
    }

    #[test]
    fn a_mount_can_be_the_root() {
        let plan = plan(&[mount("/", Kind::Directory, true)], &[], false).unwrap();
        assert_eq!(plan.root, Root::Mounted(entry("/", true)));
    }
}
