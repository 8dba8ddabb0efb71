//! The user of a container, and what the modes of files allow it. The kernel sees only the node's user, so the node makes
//! the checks that Linux would make. Pure, but for [`User::of`].

use std::io;

use rustix::io::Errno;
use sampan_cri::LinuxContainer;

use super::metadata::Metadata;

/// The user of a container with `runAsNonRoot` and without `runAsUser`.
const NOBODY: u32 = 65_534;
/// The permissions of one class of users.
pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
pub(super) const SEARCH: u32 = 1;
pub(super) const STICKY: u32 = 0o1000;
pub(super) const SET_GROUP: u32 = 0o2000;
pub(super) const SET_USER: u32 = 0o4000;

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub id: u32,
    pub group: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The user as which the node runs.
    pub(super) node: u32,
}

/// Who has provided a mount. That decides which files of the node's user count as those of the container's user; a later
/// variant gives it more of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Provider {
    /// A path of the machine, where owners mean what they say.
    Machine,
    /// A volume that the node has created. The node owns what it has put there, such as mount points, and the data of
    /// claims that is older than the checks. Only its private files are not the container's.
    Node,
    /// The container's own root directory, which nobody else uses.
    Container,
}

impl User {
    /// The user that a container's security context names.
    pub(crate) fn of(context: &LinuxContainer) -> Self {
        // An ID out of range must not become root's.
        let id = |id: i64| u32::try_from(id).unwrap_or(NOBODY);
        let default = if context.not_as_root { NOBODY } else { 0 };
        Self {
            id: context.user.map_or(default, id),
            group: context.group.map_or(0, id),
            groups: context.groups.iter().copied().map(id).collect(),
            node: rustix::process::geteuid().as_raw(),
        }
    }

    /// Whether modes do not restrict it.
    pub(super) fn is_root(&self) -> bool {
        self.id == 0
    }

    /// Whether the node can give files to other users.
    pub(super) fn is_node_root(&self) -> bool {
        self.node == 0
    }

    pub(super) fn is_in_group(&self, group: u32) -> bool {
        self.group == group || self.groups.contains(&group)
    }

    /// A file's metadata as it is shown: on a node without root, the node's files are those of the container's user.
    pub(super) fn sees(&self, file: Metadata) -> Metadata {
        if self.is_node_root() || file.owner != self.node {
            file
        } else {
            Metadata { owner: self.id, group: self.group, ..file }
        }
    }

    /// Whether it has the rights of a file's owner.
    pub(super) fn owns(&self, file: &Metadata, provider: Provider) -> bool {
        if self.is_root() || file.owner == self.id {
            return true;
        }
        if file.owner != self.node {
            return false;
        }
        match provider {
            // What the container creates on such a node stays the node's.
            _ if !self.is_node_root() => true,
            Provider::Machine => false,
            Provider::Node => file.mode & READ != 0,
            Provider::Container => true,
        }
    }

    /// Succeeds if it has all the `wanted` permissions on a file.
    pub(super) fn check_access(&self, file: &Metadata, wanted: u32, provider: Provider) -> io::Result<()> {
        let shift = if self.owns(file, provider) {
            6
        } else if self.is_in_group(file.group) {
            3
        } else {
            0
        };
        if self.is_root() || (file.mode >> shift) & wanted == wanted {
            Ok(())
        } else {
            Err(Errno::ACCESS.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::FileType;

    use super::*;

    #[test]
    fn a_file_is_read_and_written_by_its_mode_and_its_provider() {
        use Provider::{Container, Machine, Node};
        // The node's user, the file's owner, group and mode, its provider, and what user 1000 of group 2000 may do.
        for (node, owner, group, mode, provider, expected) in [
            (0, 0, 0, 0o600, Machine, ""),
            (0, 0, 0, 0o644, Machine, "r"),
            (0, 0, 2000, 0o660, Machine, "rw"),
            (0, 0, 2000, 0o604, Machine, ""),
            (0, 1000, 0, 0o400, Machine, "r"),
            (0, 0, 0, 0o600, Node, ""),
            (0, 0, 0, 0o644, Node, "rw"),
            (0, 1001, 0, 0o644, Node, "r"),
            (0, 0, 0, 0o600, Container, "rw"),
            (500, 500, 500, 0o600, Machine, "rw"),
            (500, 500, 500, 0o400, Machine, "r"),
            (500, 0, 500, 0o640, Machine, ""),
        ] {
            let user = User { id: 1000, group: 1, groups: vec![2000], node };
            let file = Metadata { owner, group, mode, ..Metadata::synthetic(0, FileType::RegularFile) };
            let allowed = [(READ, "r"), (WRITE, "w")]
                .map(|(wanted, name)| user.check_access(&file, wanted, provider).map_or("", |()| name));
            assert_eq!(allowed.concat(), expected, "{node} {owner} {group} {mode:o} {provider:?}");
            assert!(User { id: 0, ..user }.check_access(&file, READ | WRITE, provider).is_ok());
        }
    }
}
