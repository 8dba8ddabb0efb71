//! A container's files: its root directory and its mounts, as preopened
//! directories.
//!
//! [`plan`] decides without I/O; [`materialise`] creates the plan's files on disk when
//! the first instance starts, so that an idle handler needs no inode. WASI opens files only relative to
//! directories, and guests choose the preopened directory with the longest matching path, so
//! nested mounts need no special handling. A single file is a [`mounted_file`].
//!
//! Guests and the host's interfaces ([`inside`]) use files through a [`Handle`], which counts what they write,
//! and blocks only the container's own [threads](crate::account::FileThreads). What is [`cached`] needs none.

mod cached;
mod etc;
mod furnish;
mod gate;
mod handle;
pub(crate) mod inside;
pub(crate) mod lock;
mod materialise;
mod mounted_file;
mod names;
mod plan;
mod preopen;
mod quota;
mod scratch;
#[cfg(test)]
mod testing;
mod volume;

pub(crate) use self::etc::NameFiles;
pub(crate) use self::furnish::furnish;
pub(crate) use self::handle::{FileKind, Handle, MAX_WRITE, Position};
pub(crate) use self::materialise::materialise;
pub(crate) use self::names::OpenFlags;
pub(crate) use self::plan::{Kind, Plan, PlanError, plan};
pub(crate) use self::preopen::{MaterialisedFiles, Preopen};
pub(crate) use self::scratch::{Layout, Scratch};
pub(crate) use self::volume::{OwnFiles, Volume, Volumes};
