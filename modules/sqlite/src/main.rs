//! One connection to a SQLite database, for a node's `spin:sqlite`. As a guest of the container that asks, SQLite has
//! only that container's files, memory and CPU time. It reads requests from its input and writes responses to its output.

mod locks;
mod protocol;

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::time::Duration;

use rusqlite::types::{Assign, ValueRef};
use rusqlite::{Connection, ErrorCode, OpenFlags, ToSql, params_from_iter};

use self::protocol::{Failure, Request, Response, State, Table, Value};

/// How long a statement waits for the lock of another program.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        if error.sqlite_error_code() == Some(ErrorCode::DiskFull) {
            Self::Full
        } else {
            Self::Other(error.to_string())
        }
    }
}

impl ToSql for Value {
    fn to_sql(&self, parameter: Assign<'_>) -> rusqlite::Result<()> {
        match self {
            Self::Integer(number) => number.to_sql(parameter),
            Self::Real(number) => number.to_sql(parameter),
            Self::Text(text) => text.to_sql(parameter),
            Self::Blob(bytes) => bytes.as_slice().to_sql(parameter),
            Self::Null => None::<i64>.to_sql(parameter),
        }
    }
}

impl TryFrom<ValueRef<'_>> for Value {
    type Error = Failure;

    fn try_from(value: ValueRef<'_>) -> Result<Self, Failure> {
        let not_text = |_| {
            Failure::Other("a text of the result is not UTF-8; select it with CAST(… AS BLOB)".to_owned())
        };
        Ok(match value {
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => Self::Text(String::from_utf8(text.to_vec()).map_err(not_text)?),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_vec()),
            ValueRef::Null => Self::Null,
        })
    }
}

fn main() -> io::Result<()> {
    if !locks::install() {
        return Err(io::Error::other("SQLite does not accept the node's locks"));
    }
    let (mut input, mut output, mut connection) = (io::stdin().lock(), io::stdout().lock(), None);
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_le_bytes(length) as usize];
        input.read_exact(&mut message)?;
        let result = match (postcard::from_bytes(&message).map_err(io::Error::other)?, &connection) {
            (Request::Open { database, script }, _) => open(&database, &script).map(|opened| {
                connection = Some(opened);
                Table::default()
            }),
            (Request::Execute { statement, parameters }, Some(connection)) => {
                execute(connection, &statement, &parameters)
            }
            (Request::Execute { .. }, None) => Err(Failure::Other("the database is not open".to_owned())),
        };
        let state = connection.as_ref().map_or_else(State::default, |connection| State {
            is_in_transaction: !connection.is_autocommit(),
            last_insert_rowid: connection.last_insert_rowid(),
            changes: connection.changes(),
        });
        let message = postcard::to_stdvec(&Response { result, state }).map_err(io::Error::other)?;
        output.write_all(&u32::try_from(message.len()).map_err(io::Error::other)?.to_le_bytes())?;
        output.write_all(&message)?;
        output.flush()?;
    }
}

fn open(database: &str, script: &str) -> Result<Connection, Failure> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(database, flags, locks::VFS)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    // This also rolls back what a killed connection has left.
    let pages: i64 = connection.query_row("PRAGMA page_count", [], |row| row.get(0))?;
    if pages > 0 {
        return Ok(connection);
    }
    let failed = |why: &dyn std::fmt::Display| Failure::Other(format!("{script}: {why}"));
    let text = match fs::read_to_string(script) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(connection),
        read => read.map_err(|error| failed(&error))?,
    };
    // A script that stops halfway leaves the database empty, unless it has transactions of its own, as dumps do.
    let text = text.trim_start_matches('\u{feff}');
    let has_transactions = text.lines().any(|line| line.trim().to_ascii_uppercase().starts_with("COMMIT"));
    let batch = if has_transactions { text.to_owned() } else { format!("BEGIN;\n{text}\n;COMMIT;") };
    connection.execute_batch(&batch).map_err(|error| failed(&error))?;
    Ok(connection)
}

fn execute(connection: &Connection, statement: &str, parameters: &[Value]) -> Result<Table, Failure> {
    let mut statement = connection.prepare(statement)?;
    let columns: Vec<_> = statement.column_names().map(str::to_owned).collect();
    let values = |row: &rusqlite::Row<'_>| {
        (0..columns.len()).map(|index| Value::try_from(row.get_ref(index)?)).collect::<Result<_, Failure>>()
    };
    let rows = statement.query_and_then(params_from_iter(parameters), values)?.collect::<Result<_, _>>()?;
    Ok(Table { columns, rows })
}
