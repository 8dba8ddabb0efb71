//! The control socket of a running server or agent, in its data directory: one request and one response for each
//! connection, each a line of JSON. Whoever may read the data directory may use it. If the disk is full or
//! read-only, the socket is in a private directory in memory instead.
//!
//! Responses come from the memory of the process that runs now, never from what an earlier one has stored.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use crate::Directory;
use crate::system::{self, Alias};

const SOCKET: &str = "control.sock";
/// The size limit of a message, in bytes.
const MAX_MESSAGE: u64 = 1 << 20;
/// The time limit for a response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A request to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Report the health.
    Status,
    /// Report the health and [`Status::images`].
    Images,
    /// Report the health and [`Status::list`].
    Problems,
    /// Save a snapshot as [`Directory::snapshot`].
    Snapshot,
    /// Stop, and start again.
    Restart,
}

/// The response to every request: the status, or why the request failed.
///
/// The error is a message, because it crosses the socket between versions and is only shown.
pub type Response = Result<Status, String>;

/// The health of a server or agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The ID of the process.
    pub pid: u32,
    /// Its version.
    pub version: String,
    /// Its machine's name.
    pub name: String,
    /// The problems that it knows, for [`Request::Problems`].
    pub list: Vec<sampan_problems::Problem>,
    /// Why it is not healthy.
    pub problems: Vec<String>,
    /// Whether it is an agent without a connection to a server.
    pub offline: bool,
    /// The version of the server that an agent is connected to.
    pub server_version: Option<String>,
    /// The pods of its node that are meant to run.
    pub pods: Vec<Pod>,
    /// The IDs of their images.
    pub images: Vec<String>,
}

/// A pod in a [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its UID.
    pub uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// Its state on the node.
    pub state: PodState,
}

/// The state of a [`Pod`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodState {
    /// It is ready.
    Ready,
    /// It may become ready.
    NotReady,
    /// The node has rejected or evicted it.
    Failed,
}

/// The socket's address. A path that is too long for one is reached through an alias, which must be kept meanwhile.
fn address(directory: &Path) -> io::Result<(PathBuf, Option<Alias>)> {
    let path = directory.join(SOCKET);
    if path.as_os_str().len() < 100 {
        return Ok((path, None));
    }
    let alias = system::alias(directory)?;
    Ok((alias.path.join(SOCKET), Some(alias)))
}

/// The directory in memory for the socket, and the user who must own it: the one of the data directory.
fn in_memory(directory: &Directory) -> io::Result<(PathBuf, u32)> {
    let data = std::fs::metadata(directory.data_dir())?;
    let tmpfs = Path::new(if data.uid() == 0 { "/run" } else { "/dev/shm" });
    Ok((tmpfs.join(format!("sampan-control-{:x}-{:x}", data.dev(), data.ino())), data.uid()))
}

/// That directory, if it exists and no other user can have put a socket there.
fn trusted_in_memory(directory: &Directory) -> Option<PathBuf> {
    let (path, owner) = in_memory(directory).ok()?;
    let found = path.symlink_metadata().ok()?;
    (found.is_dir() && found.uid() == owner && found.mode() & 0o077 == 0).then_some(path)
}

/// The directory with the socket. A process that listens on the disk has removed the one in memory.
fn socket_directory(directory: &Directory) -> PathBuf {
    trusted_in_memory(directory).unwrap_or_else(|| directory.path().to_owned())
}

/// Whether a process listens on the socket, even one that hangs.
#[must_use]
pub fn is_running(directory: &Directory) -> bool {
    use rustix::net::{SocketAddrUnix, connect};
    let connected = address(&socket_directory(directory)).and_then(|(path, _alias)| {
        let socket = system::nonblocking_socket()?;
        Ok(connect(&socket, &SocketAddrUnix::new(path)?)?)
    });
    // The queue of a process that hangs fills up.
    connected.map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |()| true)
}

/// Listens on the socket. Must be called inside a tokio runtime.
///
/// # Errors
/// When another process listens, or the socket cannot be created.
pub fn listen(directory: &Directory) -> io::Result<UnixListener> {
    if is_running(directory) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    remove(directory);
    let bind = |place: &Path| {
        let (path, _alias) = address(place)?;
        UnixListener::bind(path)
    };
    sampan_util::file::make_private_dir(directory.path()).and_then(|()| bind(directory.path())).or_else(
        |error| {
            sampan_util::file::make_private_dir(&in_memory(directory)?.0)?;
            bind(&trusted_in_memory(directory).ok_or(error)?)
        },
    )
}

/// Removes the socket's file.
pub fn remove(directory: &Directory) {
    drop(std::fs::remove_file(directory.path().join(SOCKET)));
    drop(trusted_in_memory(directory).map(std::fs::remove_dir_all));
}

/// Sends a request to the service.
///
/// # Errors
/// When it does not run, does not respond in time, or refuses.
pub async fn call(directory: &Directory, request: Request) -> io::Result<Status> {
    let exchange = async {
        let (path, _alias) = address(&socket_directory(directory))?;
        let mut stream = UnixStream::connect(path).await?;
        write(&mut stream, &request).await?;
        read::<Response>(&mut stream).await?.map_err(io::Error::other)
    };
    let limit = if request == Request::Snapshot { SNAPSHOT_TIMEOUT } else { TIMEOUT };
    tokio::time::timeout(limit, exchange).await?
}

/// Reads a client's request.
///
/// # Errors
/// When none arrives in time, or this version does not know it.
pub async fn receive(stream: &mut UnixStream) -> io::Result<Request> {
    tokio::time::timeout(TIMEOUT, read(stream)).await?
}

/// Sends the response to a client.
///
/// # Errors
/// When the client does not read it.
pub async fn respond(stream: &mut UnixStream, response: &Response) -> io::Result<()> {
    tokio::time::timeout(TIMEOUT, write(stream, response)).await?
}

async fn read<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MAX_MESSAGE)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

async fn write<T: Serialize + Sync>(stream: &mut UnixStream, message: &T) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_process_listens_however_long_the_path_is() {
        let parent = tempfile::tempdir().unwrap();
        let directory = Directory::new(&parent.path().join("d".repeat(200)));
        assert!(!is_running(&directory));
        let listener = listen(&directory).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(receive(&mut stream).await.unwrap(), Request::Status);
            respond(&mut stream, &Ok(Status { pid: 7, ..Status::default() })).await.unwrap();
        };
        assert_eq!(tokio::join!(serve, call(&directory, Request::Status)).1.unwrap().pid, 7);
        assert_eq!(listen(&directory).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
