//! Sources that another process builds and watches. A cluster in the namespaces of `--linux` has them, so that builds run on
//! the machine, as the user, with the user's tools.
//!
//! Each request is one byte on a new connection, and the response is the JSON until its end.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::{Content, Sources};
use sampan_base::error::{CommandError, WithContext};

/// The content at the start; null if that could not be read.
const FIRST: u8 = b'f';
/// See [`Sources::read`].
const READ: u8 = b'r';
/// See [`Sources::changed`].
const CHANGED: u8 = b'c';
const MAX_RESPONSE_BYTES: u64 = 1 << 30;

impl Sources {
    /// The sources that [`Sources::serve`] serves at a socket.
    pub(crate) fn remote(socket: PathBuf, paths: Vec<PathBuf>, watch: bool) -> Result<Self, CommandError> {
        let first: Option<Content> = request(&socket, FIRST)?;
        let has_failed = first.is_none();
        Ok(Self {
            paths,
            watch,
            first: first.unwrap_or_default(),
            has_failed,
            remote: Some(socket),
            ..Self::default()
        })
    }

    /// Serves the requests of the other process. Returns only with an error.
    pub(crate) async fn serve(&self, listener: UnixListener) -> io::Error {
        loop {
            let connection = match listener.accept().await {
                Ok((connection, _)) => connection,
                Err(error) => return error,
            };
            // The other process reports a request that has failed.
            sampan_util::spawn(self.clone().respond(connection));
        }
    }

    async fn respond(self, mut connection: UnixStream) -> io::Result<()> {
        let response = match connection.read_u8().await? {
            FIRST => serde_json::to_vec(&(!self.has_failed).then_some(&self.first))?,
            READ => {
                let content = tokio::task::spawn_blocking(move || self.read()).await?;
                serde_json::to_vec(&content.map_err(|error| sampan_util::error::chain(&error)))?
            }
            _ => tokio::select! {
                () = self.changed() => Vec::new(),
                // The other process waits no longer.
                _ = connection.read_u8() => return Ok(()),
            },
        };
        connection.write_all(&response).await
    }
}

fn request<T: serde::de::DeserializeOwned>(socket: &Path, request: u8) -> Result<T, CommandError> {
    let exchange = || {
        let mut connection = std::os::unix::net::UnixStream::connect(socket)?;
        connection.write_all(&[request])?;
        let response = sampan_util::bounded::read_to_end(connection, MAX_RESPONSE_BYTES)?;
        io::Result::Ok(serde_json::from_slice(&response)?)
    };
    exchange().with_context(|| "failed to get the sources from the process outside the namespaces".to_owned())
}

pub(super) fn read(socket: &Path) -> Result<Content, CommandError> {
    request::<Result<Content, String>>(socket, READ)?.map_err(CommandError::new)
}

/// Also returns after an error, which the next reading reports.
pub(super) async fn changed(socket: &Path) {
    match UnixStream::connect(socket).await {
        Ok(mut connection) => {
            drop(connection.write_u8(CHANGED).await);
            drop(connection.read_u8().await);
        }
        Err(_) => tokio::time::sleep(super::UNWATCHED_INTERVAL).await,
    }
}
