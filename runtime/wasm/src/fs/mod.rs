//! A container's files: one [`Tree`] of its root directory, its mounts and the standard devices.
//!
//! [`plan`] decides without I/O; [`materialise`] creates the plan's files on disk when the first instance starts, so that
//! an idle handler needs no inode. The node resolves every path itself ([`walk`]), as Linux would in a container, and
//! checks the permissions of the container's [`User`].
//!
//! Guests and the host's interfaces ([`inside`]) use files through a [`Handle`], which counts what they write,
//! and blocks only the container's own [threads](crate::account::FileThreads). What is [`cached`] needs none, and a guest
//! with many calls [goes there itself](crate::account::visiting).

mod attributes;
mod builder;
mod cached;
mod etc;
mod furnish;
mod gate;
mod handle;
pub(crate) mod inside;
mod listing;
pub(crate) mod lock;
mod materialise;
mod metadata;
mod names;
mod open;
mod plan;
mod preopens;
mod quota;
mod scratch;
pub(crate) mod snapshot;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod tree;
mod user;
mod volume;
mod walk;

pub(crate) use self::attributes::{NewTime, Times};
pub(crate) use self::etc::NameFiles;
pub(crate) use self::handle::{FileKind, Handle, MAX_WRITE, Position};
pub(crate) use self::listing::Listed;
pub(crate) use self::materialise::{Contents, materialise};
pub(crate) use self::metadata::{FileId, Metadata, Timestamp};
pub(crate) use self::open::{OpenFlags, Opened};
pub(crate) use self::plan::{Kind, Plan, PlanError, plan};
pub(crate) use self::scratch::{Layout, Scratch};
pub(crate) use self::tree::{Device, Tree};
pub(crate) use self::user::User;
pub(crate) use self::volume::{Mounter, OwnFiles, Volume, Volumes};
pub(crate) use self::walk::LastLink;
