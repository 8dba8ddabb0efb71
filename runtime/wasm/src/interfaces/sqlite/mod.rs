//! Spin's SQLite interfaces, and `sampan:sqlite`. A database is a file of the container, so a volume decides how long it lasts.
//!
//! SQLite itself is a guest (`modules/sqlite`): each [`session`] has an instance of it.
//! So neither a query nor a crafted database file reaches native code or the machine's files. The node does the
//! locking.

mod engine;
#[path = "../../../../../modules/sqlite/src/protocol.rs"]
mod protocol;
mod rows;
mod session;
pub(super) mod streaming;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use sampan_trace::Parent;
use sampan_util::error::chain;
use tokio::sync::Mutex;
use wasmtime::Result;
use wasmtime::component::{Accessor, FutureReader, HasSelf, Resource, StreamReader};

use self::bindings::fermyon::spin::sqlite::{self as v2, Error, QueryResult, RowResult, Value};
use self::bindings::spin::sqlite::sqlite as v3;
use self::protocol::{Failure, Request, State};
use self::rows::Rows;
use self::session::Session;
use super::{delete, push_resource};
use crate::account::Account;
use crate::guest::Guest;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "wit/data.wit",
        interfaces: "
            import fermyon:spin/sqlite@2.0.0;
            import spin:sqlite/sqlite@3.1.0;
        ",
        imports: { default: async | trappable },
        with: {
            "fermyon:spin/sqlite.connection": crate::interfaces::sqlite::Connection,
            "spin:sqlite/sqlite.connection": crate::interfaces::sqlite::Connection,
        },
    });
}

/// The memory that a connection is expected to take.
const CONNECTION_BYTES: u64 = 2 << 20;

/// The most bytes of a result, which takes them on the container's disk.
const MAX_RESULT_BYTES: u64 = 256 << 20;
/// So many bytes stay in memory of a result that may be too large for that.
const FIRST_BYTES: u64 = 64 << 10;
/// A result of this size is never refused for lack of room.
const MIN_RESULT_BYTES: u64 = 256 << 10;

/// A connection. It has no session after that has failed, or a call was cancelled.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Connection(Arc<Slot>);

struct Slot(Mutex<Option<Session>>);

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(session) = self.0.get_mut().take() {
            session.close();
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(chain(&error))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Full => Self::DatabaseFull,
            Failure::TooLarge => Self::Io("the result is too large".to_owned()),
            Failure::NeedsTurn => Self::Io("database is locked".to_owned()),
            Failure::Other(message) => Self::Io(message),
        }
    }
}

impl From<Value> for protocol::Value {
    fn from(value: Value) -> Self {
        match value {
            Value::Integer(number) => Self::Integer(number),
            Value::Real(number) => Self::Real(number),
            Value::Text(text) => Self::Text(text),
            Value::Blob(bytes) => Self::Blob(bytes),
            Value::Null => Self::Null,
        }
    }
}

impl From<protocol::Value> for Value {
    fn from(value: protocol::Value) -> Self {
        match value {
            protocol::Value::Integer(number) => Self::Integer(number),
            protocol::Value::Real(number) => Self::Real(number),
            protocol::Value::Text(text) => Self::Text(text),
            protocol::Value::Blob(bytes) => Self::Blob(bytes),
            protocol::Value::Null => Self::Null,
        }
    }
}

impl Connection {
    /// Opens a database for a guest. The result does not borrow the guest.
    fn open(guest: &mut Guest, label: String) -> BoxFuture<'static, Result<Self, Error>> {
        guest.account.expect_companion(CONNECTION_BYTES);
        let container = guest.container().clone();
        let grants = guest.launch.grants.clone();
        let host = guest.host.clone();
        Box::pin(async move {
            if grants.is_some_and(|grants| grants.check_database(&label).is_err()) {
                return Err(Error::AccessDenied);
            }
            let session = Session::open(container, host, &label).await??;
            Ok(Self(Arc::new(Slot(Mutex::new(Some(session))))))
        })
    }

    /// Runs a statement whose result may have so many bytes. `parent` is the span of the request that it is for.
    async fn query(
        self,
        parent: Option<Parent>,
        statement: String,
        parameters: Vec<Value>,
        max_bytes: u64,
    ) -> Result<Rows, Error> {
        let max_bytes = max_bytes.min(MAX_RESULT_BYTES);
        let parameters = parameters.into_iter().map(Into::into).collect();
        let mut slot = self.0.0.lock().await;
        // The session is out of its slot during the exchange, so that a failure or a cancellation drops it.
        let mut session = slot.take().ok_or(Error::InvalidConnection)?;
        let in_memory = if max_bytes <= room(session.account()) { u64::MAX } else { FIRST_BYTES };
        let span = parent.map(|parent| parent.sqlite_span(&session.name, &statement));
        let request = Request::Execute { statement, parameters, max_bytes };
        let result = session.exchange(&request, in_memory).await;
        if let Some(mut span) = span
            && let Some(error_type) = error_type(&result)
        {
            span.fail(error_type);
        }
        let result = result?;
        *slot = Some(session);
        result.map_err(|failure| match failure {
            Failure::TooLarge => Error::Io(format!("the result is larger than {max_bytes} bytes")),
            other => other.into(),
        })
    }

    /// Runs a statement, and returns its whole result, if that fits into the container's memory.
    async fn execute(
        self,
        account: &Account,
        parent: Option<Parent>,
        statement: String,
        parameters: Vec<Value>,
    ) -> Result<QueryResult, Error> {
        let room = room(account);
        let max_bytes = (room / 2).min(account.node().largest_copy() as u64 / 8);
        let mut result = self.query(parent, statement, parameters, max_bytes).await?;
        if result.decoded_bytes() > room && !result.is_of_write {
            return Err(Error::Io(format!(
                "the result is larger than the {room} bytes for which the container has room; read it with sampan:sqlite"
            )));
        }
        let mut rows = Vec::new();
        while result.has_more() {
            rows.extend(next_rows(&mut result).await?);
        }
        Ok(QueryResult { columns: result.columns, rows })
    }

    async fn state(self) -> State {
        self.0.0.lock().await.as_ref().map_or_else(State::default, |session| session.state)
    }
}

/// How a statement has failed, for its span. SQLite's own message may quote values.
fn error_type(result: &io::Result<Result<Rows, Failure>>) -> Option<&'static str> {
    match result {
        Ok(Ok(_)) => None,
        Ok(Err(Failure::Full)) => Some("DatabaseFull"),
        Ok(Err(Failure::TooLarge)) => Some("ResultTooLarge"),
        Ok(Err(Failure::NeedsTurn)) => Some("DatabaseLocked"),
        Ok(Err(Failure::Other(_))) | Err(_) => Some("_OTHER"),
    }
}

/// The memory for a result, which is in the node's memory and in the guest's at the same time.
fn room(account: &Account) -> u64 {
    (account.free() / 2).max(MIN_RESULT_BYTES)
}

/// The next page of a result.
async fn next_rows(result: &mut Rows) -> io::Result<Vec<RowResult>> {
    let convert = |row: Vec<protocol::Value>| RowResult { values: row.into_iter().map(Into::into).collect() };
    Ok(result.next().await?.into_iter().map(convert).collect())
}

/// The blocking methods that both versions have.
macro_rules! common_methods {
    () => {
        async fn open(&mut self, label: String) -> Result<Result<Resource<Connection>, Error>> {
            let opened = Connection::open(self, label).await;
            push_resource(self, opened)
        }

        async fn execute(
            &mut self,
            connection: Resource<Connection>,
            statement: String,
            parameters: Vec<Value>,
        ) -> Result<Result<QueryResult, Error>> {
            let account = self.container().account.clone();
            let parent = self.outgoing.span.get();
            Ok(self.table().get(&connection)?.clone().execute(&account, parent, statement, parameters).await)
        }

        async fn drop(&mut self, connection: Resource<Connection>) -> Result<()> {
            delete(self, connection)
        }
    };
}

impl v2::Host for Guest {}

impl v2::HostConnection for Guest {
    common_methods!();
}

impl v3::Host for Guest {}

impl v3::HostConnection for Guest {
    common_methods!();

    async fn last_insert_rowid(&mut self, connection: Resource<Connection>) -> Result<i64> {
        Ok(self.table().get(&connection)?.clone().state().await.last_insert_rowid)
    }

    async fn changes(&mut self, connection: Resource<Connection>) -> Result<u64> {
        Ok(self.table().get(&connection)?.clone().state().await.changes)
    }
}

type Host = Accessor<sampan_wasi::Slot, HasSelf<Guest>>;
type StreamedRows = (Vec<String>, StreamReader<RowResult>, FutureReader<Result<(), Error>>);

fn connection(host: &Host, resource: &Resource<Connection>) -> Result<Connection> {
    host.with(|mut access| Ok(access.get().table().get(resource)?.clone()))
}

impl v3::HostConnectionWithStore<sampan_wasi::Slot> for HasSelf<Guest> {
    async fn open_async(host: &Host, label: String) -> Result<Result<Resource<Connection>, Error>> {
        let opened = host.with(|mut access| Connection::open(access.get(), label)).await;
        host.with(|mut access| push_resource(access.get(), opened))
    }

    async fn execute_async(
        host: &Host,
        resource: Resource<Connection>,
        statement: String,
        parameters: Vec<Value>,
    ) -> Result<Result<StreamedRows, Error>> {
        let parent = host.with(|mut access| access.get().outgoing.span.get());
        let mut result =
            match connection(host, &resource)?.query(parent, statement, parameters, u64::MAX).await {
                Ok(result) => result,
                Err(error) => return Ok(Err(error)),
            };
        let columns = std::mem::take(&mut result.columns);
        let rows = streaming::Producer::new(result);
        let end = std::future::ready(Result::<_>::Ok(Ok(())));
        host.with(|mut access| {
            Ok(Ok((columns, StreamReader::new(&mut access, rows)?, FutureReader::new(&mut access, end)?)))
        })
    }

    async fn last_insert_rowid_async(host: &Host, resource: Resource<Connection>) -> Result<i64> {
        Ok(connection(host, &resource)?.state().await.last_insert_rowid)
    }

    async fn changes_async(host: &Host, resource: Resource<Connection>) -> Result<u64> {
        Ok(connection(host, &resource)?.state().await.changes)
    }
}
