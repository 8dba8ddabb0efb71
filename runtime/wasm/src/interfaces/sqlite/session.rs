//! One connection to a database. SQLite takes its usual locks. Beside that, the node's sessions of a database take turns
//! for each write or transaction, so that none of them fails because another one has begun to write. A lone read takes no turn, and
//! goes on with a [snapshot](crate::fs::snapshot) if it is long.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use sampan_resources::Lease;

use super::engine::Engine;
use super::protocol::{Failure, Request, State, Turn, Value};
use super::rows::Rows;
use crate::account::{Account, time_waited};
use crate::container::state_directory::StateKind;
use crate::container::{Container, Launch};
use crate::fs::lock::{self, Lock, SQLITE_BYTES, TURN_BYTE};
use crate::fs::{Handle, OpenFlags, inside};
use crate::guest::HostState;
use crate::interfaces::store::files::encode;

/// The directory with the scripts that fill new databases.
const SCRIPTS: &str = "/etc/sqlite";
/// A statement that takes so long, without its waits for its turn and for the CPU, is logged.
const SLOW_STATEMENT: Duration = Duration::from_secs(1);
/// The most characters of a statement, and of its plan, in the log.
const MAX_LOGGED: usize = 1000;
/// An instance whose memory has grown beyond this serves no further connection.
const MAX_KEPT_BYTES: u64 = 2 << 20;

/// See the module's description.
pub(super) struct Session {
    engine: Engine,
    /// It is dropped after the engine, so that the turn lasts as long as that can write. `None` if it can only be read.
    database: Option<Arc<Handle>>,
    turn: Turn,
    /// The stem of the database's file.
    pub name: String,
    /// The state after the last response.
    pub state: State,
    container: Arc<Container>,
    host: Arc<HostState>,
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
    /// Opens the database with this label.
    pub(super) async fn open(
        container: Arc<Container>,
        host: Option<Arc<HostState>>,
        label: &str,
    ) -> io::Result<Result<Self, Failure>> {
        let host = host.ok_or_else(|| io::Error::other("the container's own program has no SQLite"))?;
        let engine = match host.idle_sqlite.take().and_then(|engine| engine.downcast().ok()) {
            Some(engine) => *engine,
            None => Engine::start(container.clone(), host.clone()).await?,
        };
        let command_slot = container.account.take_command().map_err(io::Error::other)?;
        let descriptor = container.account.take_descriptors(1).map_err(io::Error::other)?;

        let launch = container.launched()?.clone();
        let name = encode(if label.is_empty() { "default" } else { label });
        let directory = launch.directory_of(StateKind::DATABASES).to_owned();
        container.check_persistence(directory.as_ref(), StateKind::DATABASES.description);
        let file = format!("{name}.db");
        let path = format!("{directory}/{file}");
        let database = launch.blocking(move |launch| open_file(launch, directory.as_ref(), &file)).await;
        let database =
            database.map_err(|error| io::Error::other(format!("{path} cannot be opened: {error}")))?;

        let request = Request::Open { database: path, script: format!("{SCRIPTS}/{name}.sql") };
        let state = State::default();
        let mut session = Self {
            engine,
            database,
            turn: Turn::Absent,
            name,
            state,
            container,
            host,
            _leases: [command_slot, descriptor],
        };
        Ok(session.exchange(&request, 0).await?.map(|_| session))
    }

    pub(super) fn account(&self) -> &Account {
        &self.container.account
    }

    /// Sends a request and returns its result, of which `memory_bytes` stay in memory.
    ///
    /// # Errors
    /// When the guest has ended or must end. The session must then be dropped, and so it must if this is cancelled.
    pub(super) async fn exchange(
        &mut self,
        request: &Request,
        memory_bytes: u64,
    ) -> io::Result<Result<Rows, Failure>> {
        // Opening takes a turn, because another connection may be filling the database from its script.
        if self.turn == Turn::Absent && matches!(request, Request::Execute { .. }) {
            match self.attempt(request, memory_bytes).await? {
                Err(Failure::NeedsTurn) => {}
                result => return Ok(result),
            }
        }
        if self.turn == Turn::Absent
            && let Some(database) = &self.database
            && lock::exclusive_range(database, TURN_BYTE).await.is_err()
        {
            return Ok(Err(Failure::NeedsTurn));
        }
        self.turn = Turn::Held;
        let result = self.attempt(request, memory_bytes).await?;
        if !self.state.is_in_transaction {
            self.turn = Turn::Absent;
            if let Some(database) = &self.database {
                database.run_briefly(|file| lock::try_set(file, Lock::Unlocked, TURN_BYTE)).await?;
            }
        }
        Ok(result)
    }

    async fn attempt(&mut self, request: &Request, memory_bytes: u64) -> io::Result<Result<Rows, Failure>> {
        let began = Instant::now();
        let waited = time_waited();
        let rows = Rows::new(memory_bytes);
        let (end, rows) = self.engine.exchange(&self.container, (self.turn, request), rows).await?;
        self.state = end.state;
        let took = began.elapsed().saturating_sub(time_waited().saturating_sub(waited));
        if let Request::Execute { statement, .. } = request
            && took >= SLOW_STATEMENT
            && !matches!(end.columns, Err(Failure::NeedsTurn))
        {
            self.report_slow(statement, took).await;
        }
        Ok(end.columns.map(|columns| rows.with_columns(columns)))
    }

    /// Logs and counts a slow statement. Its parameters stay out of the log, because they may be secret.
    async fn report_slow(&mut self, statement: &str, took: Duration) {
        // The statement has run, so its caller hears of no failure here.
        let plan = self.explain(statement).await.unwrap_or_default();
        let shown = |text: &str| text.chars().take(MAX_LOGGED).collect::<String>();
        self.container.log.line(&format!(
            "warning: a statement on the database {} took {:.1} s: {:?}; its plan: {:?}",
            self.name,
            took.as_secs_f64(),
            shown(statement),
            shown(&plan)
        ));
        self.host.slow_statements.fetch_add(1, Relaxed);
    }

    async fn explain(&mut self, statement: &str) -> io::Result<String> {
        let request = Request::Explain { statement: statement.to_owned() };
        let (_, mut plan) =
            self.engine.exchange(&self.container, (self.turn, &request), Rows::new(u64::MAX)).await?;
        let steps = plan.next().await?.into_iter().flatten().filter_map(|step| match step {
            Value::Text(detail) => Some(detail),
            _ => None,
        });
        Ok(steps.collect::<Vec<_>>().join("; "))
    }

    /// Ends the connection. Its instance is kept for the next one if it holds no lock.
    pub(super) fn close(self) {
        let is_unlocked = |file: &Arc<Handle>| {
            file.is_local() && lock::is_free(file, Lock::Exclusive, SQLITE_BYTES).unwrap_or(false)
        };
        let account = &self.container.account;
        let is_cheap = self.state.memory_bytes <= MAX_KEPT_BYTES && account.used() <= account.limit() / 2;
        if is_cheap
            && !self.state.is_in_transaction
            && !self.engine.has_failed
            && self.database.as_ref().is_some_and(is_unlocked)
        {
            self.host.idle_sqlite.add(Box::new(self.engine), &self.container);
        }
    }
}
