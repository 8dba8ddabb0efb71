//! The system's interface: files, standard streams, sockets, time. `wasi` is the real one; with `native` the
//! program can be tested without WebAssembly. Only [`poll`] waits; all other calls return immediately.

#[cfg(not(target_os = "wasi"))]
pub mod container;
#[cfg(not(target_os = "wasi"))]
mod native;
#[cfg(target_os = "wasi")]
mod wasi;

#[cfg(not(target_os = "wasi"))]
pub use native::*;
#[cfg(target_os = "wasi")]
pub use wasi::*;

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Link,
    /// A device, a socket, a pipe.
    Other,
}

/// A point in time: seconds since 1970, and nanoseconds of the second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    /// Seconds.
    pub seconds: i64,
    /// Nanoseconds.
    pub nanos: u32,
}

/// A file's properties.
#[derive(Clone, Copy, Debug)]
pub struct Stat {
    /// What it is.
    pub kind: Kind,
    /// Its size in bytes.
    pub size: u64,
    /// How many names it has.
    pub links: u64,
    /// When its content changed.
    pub modified: Time,
    /// When it was last read.
    pub accessed: Time,
    /// Its permissions.
    pub mode: u32,
    /// The ID of its owner.
    pub owner: u32,
    /// The ID of its group.
    pub group: u32,
    /// Whether this program may read it.
    pub may_read: bool,
    /// Whether this program may write it.
    pub may_write: bool,
    /// Identifies the file.
    pub identity: u64,
}

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// To read it.
    Read,
    /// Writing; an existing file is emptied.
    Write,
    /// Writing; the file must not exist.
    Create,
    /// Writing at the end.
    Append,
    /// Reading and writing without emptying it.
    Update,
}

/// The response of an HTTP server.
pub struct Response {
    /// Its status code.
    pub status: u16,
    /// Its header.
    pub headers: Vec<(String, String)>,
    /// Its content.
    pub body: Input,
}

/// A request to an HTTP server.
pub struct Request<'a> {
    /// `GET`, `POST`, …
    pub method: &'a str,
    /// Whether it goes over TLS.
    pub secure: bool,
    /// Other settings of TLS than the node's.
    pub tls: Option<&'a container::Tls>,
    /// Host, perhaps with a port.
    pub authority: &'a str,
    /// Path and query.
    pub path: &'a str,
    /// The header.
    pub headers: &'a [(String, String)],
    /// The content.
    pub body: &'a [u8],
}
