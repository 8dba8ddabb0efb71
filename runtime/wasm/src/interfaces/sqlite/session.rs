//! One instance of the guest that runs SQLite. It only runs within the calls of the guest that it works for, and is in
//! the same container's account. SQLite takes its usual locks. Beside that, the node's sessions of a database take turns
//! for each statement or transaction, so that none of them fails because another one has begun to write.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use sampan_resources::Lease;
use tokio_util::sync::CancellationToken;

use super::protocol::{Failure, Request, Response, State, Table};
use crate::account::InstanceAccount;
use crate::container::state_directory::StateKind;
use crate::container::{Container, Launch};
use crate::fs::lock::{self, Lock, TURN_BYTE};
use crate::fs::{Handle, OpenFlags, inside};
use crate::guest::HostState;
use crate::guest::instance::{self, InstanceContext};
use crate::interfaces::store::files::encode;
use crate::stdio::output::PipeStream;
use crate::stdio::{Pipe, Stdin, Stdio};

/// The directory with the scripts that fill new databases.
const SCRIPTS: &str = "/etc/sqlite";

/// See the module's description.
pub(super) struct Session {
    guest: BoxFuture<'static, wasmtime::Result<()>>,
    requests: Pipe,
    responses: Pipe,
    /// The most bytes of a response.
    limit: usize,
    /// It is dropped after the guest, so that the turn lasts as long as that can write. `None` if it can only be read.
    database: Option<Arc<Handle>>,
    /// The state after the last response.
    pub state: State,
    _leases: [Lease; 2],
}

/// Opens a database's file for locking it; creates it if it does not exist. Blocking.
fn open_file(launch: &Launch, path: &Path, name: &str) -> io::Result<Option<Arc<Handle>>> {
    let flags = OpenFlags { read: true, write: true, follow: true, ..OpenFlags::default() };
    if let Some(directory) = launch.directory(path)?
        && inside::file(&directory, name)?.is_some()
    {
        return match directory.open(name.as_ref(), flags) {
            Err(error)
                if matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied) =>
            {
                Ok(None)
            }
            opened => Ok(Some(opened?.into())),
        };
    }
    let directory = launch.writable_directory(path)?;
    let file = directory.open(name.as_ref(), OpenFlags { create: true, ..flags })?;
    directory.sync_all()?;
    Ok(Some(file.into()))
}

impl Session {
    /// A session for the database with this label, and the request that opens it.
    pub(super) async fn start(
        container: Arc<Container>,
        host: Option<Arc<HostState>>,
        label: &str,
    ) -> io::Result<(Self, Request)> {
        let host = host.ok_or_else(|| io::Error::other("the container's own program has no SQLite"))?;
        let program = host.sqlite().await.map_err(io::Error::other)?;
        let command_slot = container.account.take_command().map_err(io::Error::other);
        let descriptor = container.account.take_descriptors(1).map_err(io::Error::other);
        let launch = container.launched()?.clone();
        let stem = encode(if label.is_empty() { "default" } else { label });
        let directory = launch.directory_of(StateKind::DATABASES).to_owned();
        let path = format!("{directory}/{stem}.db");
        container.check_persistence(directory.as_ref(), StateKind::DATABASES.description);
        let name = format!("{stem}.db");
        let database = launch.blocking(move |launch| open_file(launch, directory.as_ref(), &name)).await;
        let database =
            database.map_err(|error| io::Error::other(format!("{path} cannot be opened: {error}")))?;

        let requests = Pipe::default();
        let responses = Pipe::default();
        let limit = container.account.node().largest_copy();
        let stdin = Stdin::new(requests.clone(), CancellationToken::new(), false);
        let streams =
            Stdio { stdout: Arc::new(PipeStream::new(responses.clone(), false)), ..container.streams(stdin) };
        let guest = Box::pin(async move {
            let Some(pre) = program.command() else { wasmtime::bail!("SQLite's module is not a command") };
            let account = InstanceAccount::command(&container.account, launch.descriptors())?;
            instance::execute(pre, InstanceContext::new(&container, Some(host), &launch, account, streams))
                .await
        });
        let session = Self {
            guest,
            requests,
            responses,
            limit,
            database,
            state: State::default(),
            _leases: [command_slot?, descriptor?],
        };
        Ok((session, Request::Open { database: path, script: format!("{SCRIPTS}/{stem}.sql") }))
    }

    /// Sends a request and returns its result.
    ///
    /// # Errors
    /// When the guest has ended or must end. The session must then be dropped, and so it must if this is cancelled.
    pub(super) async fn exchange(&mut self, request: &Request) -> io::Result<Result<Table, Failure>> {
        if !self.state.is_in_transaction
            && let Some(database) = &self.database
            && lock::exclusive_range(database, TURN_BYTE).await.is_err()
        {
            return Ok(Err(Failure::Other("database is locked".to_owned())));
        }
        let response = tokio::select! {
            biased;
            response = round_trip(&self.requests, &self.responses, request, self.limit) => response?,
            ended = &mut self.guest => {
                let cause = ended.err().map(|error| error.root_cause().to_string()).unwrap_or_default();
                return Err(io::Error::other(format!("SQLite has ended: {cause}")));
            }
        };
        self.state = response.state;
        if !self.state.is_in_transaction
            && let Some(database) = &self.database
        {
            database.run_briefly(|file| lock::try_set(file, Lock::Unlocked, TURN_BYTE)).await?;
        }
        Ok(response.result)
    }
}

async fn round_trip(
    requests: &Pipe,
    responses: &Pipe,
    request: &Request,
    limit: usize,
) -> io::Result<Response> {
    let message = postcard::to_stdvec(request).map_err(io::Error::other)?;
    let prefix = u32::try_from(message.len()).map_err(io::Error::other)?.to_le_bytes();
    requests.write(prefix.to_vec().into()).await;
    requests.write(message.into()).await;
    let length = read(responses, 4).await?.try_into().map_or(0, u32::from_le_bytes) as usize;
    // The decoded values take many times the bytes of the smallest ones.
    if length > limit / 8 {
        return Err(io::Error::other(format!("the statement's result is larger than {} bytes", limit / 8)));
    }
    postcard::from_bytes(&read(responses, length).await?).map_err(io::Error::other)
}

async fn read(pipe: &Pipe, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        bytes.extend_from_slice(&pipe.next(length - bytes.len()).await.ok_or(ErrorKind::UnexpectedEof)?);
    }
    Ok(bytes)
}
