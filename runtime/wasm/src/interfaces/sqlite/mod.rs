//! Spin's SQLite interfaces. A database is a file of the container, so a volume decides how long it lasts.
//!
//! SQLite itself is a guest (`modules/sqlite`): [`session`] runs an instance of it for each connection.
//! So neither a query nor a crafted database file reaches native code or the machine's files. The node does the
//! locking.

#[path = "../../../../../modules/sqlite/src/protocol.rs"]
mod protocol;
mod session;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use sampan_util::error::chain;
use tokio::sync::Mutex;
use wasmtime::Result;
use wasmtime::component::{Accessor, FutureReader, HasSelf, Resource, StreamReader};

use self::bindings::fermyon::spin::sqlite::{self as v2, Error, QueryResult, RowResult, Value};
use self::bindings::spin::sqlite::sqlite as v3;
use self::protocol::{Failure, Request, State};
use self::session::Session;
use super::{delete, push_resource};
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

/// A connection. It has no session after that has failed, or a call was cancelled.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Connection(Arc<Mutex<Option<Session>>>);

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(chain(&error))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Full => Self::DatabaseFull,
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
            let (mut session, request) = Session::start(container, host, &label).await?;
            session.exchange(&request).await??;
            Ok(Self(Arc::new(Mutex::new(Some(session)))))
        })
    }

    async fn execute(self, statement: String, parameters: Vec<Value>) -> Result<QueryResult, Error> {
        let request =
            Request::Execute { statement, parameters: parameters.into_iter().map(Into::into).collect() };
        let mut slot = self.0.lock().await;
        // The session is out of its slot during the exchange, so that a failure or a cancellation drops it.
        let mut session = slot.take().ok_or(Error::InvalidConnection)?;
        let result = session.exchange(&request).await?;
        *slot = Some(session);
        let table = result?;
        let rows =
            table.rows.into_iter().map(|row| RowResult { values: row.into_iter().map(Into::into).collect() });
        Ok(QueryResult { columns: table.columns, rows: rows.collect() })
    }

    async fn state(self) -> State {
        self.0.lock().await.as_ref().map_or_else(State::default, |session| session.state)
    }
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
            Ok(self.table().get(&connection)?.clone().execute(statement, parameters).await)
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

type Host = Accessor<Guest, HasSelf<Guest>>;
type Rows = (Vec<String>, StreamReader<RowResult>, FutureReader<Result<(), Error>>);

fn connection(host: &Host, resource: &Resource<Connection>) -> Result<Connection> {
    host.with(|mut access| Ok(access.get().table().get(resource)?.clone()))
}

impl v3::HostConnectionWithStore<Guest> for HasSelf<Guest> {
    async fn open_async(host: &Host, label: String) -> Result<Result<Resource<Connection>, Error>> {
        let opened = host.with(|mut access| Connection::open(access.get(), label)).await;
        host.with(|mut access| push_resource(access.get(), opened))
    }

    async fn execute_async(
        host: &Host,
        resource: Resource<Connection>,
        statement: String,
        parameters: Vec<Value>,
    ) -> Result<Result<Rows, Error>> {
        let QueryResult { columns, rows } =
            match connection(host, &resource)?.execute(statement, parameters).await {
                Ok(result) => result,
                Err(error) => return Ok(Err(error)),
            };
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
