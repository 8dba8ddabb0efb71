//! One connection to a SQLite database, for a node's `spin:sqlite`. As a guest of the container that asks, SQLite has
//! only that container's files, memory and CPU time. It reads requests from its input and writes responses to its output.

mod locks;
mod protocol;
mod turn;

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::time::Duration;

use rusqlite::types::{Assign, ValueRef};
use rusqlite::{Connection, ErrorCode, OpenFlags, ToSql, params_from_iter};

use self::protocol::{End, Failure, Request, Response, State, Value};

/// A page is sent once it has so many bytes.
const PAGE_BYTES: usize = 16 << 10;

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

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// The rows that are not sent yet.
#[derive(Default)]
struct Page {
    rows: Vec<u8>,
    values: u64,
    is_write: bool,
}

impl Page {
    fn add(&mut self, row: &[Value]) -> io::Result<()> {
        self.values += row.len() as u64;
        // `to_extend` would copy a blob byte by byte in a module that is optimised for size.
        let rows = std::mem::take(&mut self.rows);
        self.rows = postcard::serialize_with_flavor(row, rows).map_err(io::Error::other)?;
        Ok(())
    }

    /// Sends the rows, and begins anew.
    fn send(&mut self, end: Option<End>) -> io::Result<()> {
        let is_write = self.is_write;
        let Self { rows, values, .. } = std::mem::replace(self, Self { is_write, ..Self::default() });
        let response = postcard::to_vec(&Response { values, is_write, end }).map_err(io::Error::other)?;
        let length = u32::try_from(response.len() + rows.len()).map_err(io::Error::other)?;
        output().write_all(&[&length.to_le_bytes()[..], &response, &rows].concat())
    }
}

/// Standard output without Rust's buffer, which would search each page for a line's end, and divide it there.
#[allow(unsafe_code, reason = "the standard library has no other way around that buffer")]
fn output() -> ManuallyDrop<fs::File> {
    // SAFETY: the descriptor stays open, and this file does not close it.
    ManuallyDrop::new(unsafe { fs::File::from_raw_fd(io::stdout().as_raw_fd()) })
}

fn main() -> io::Result<()> {
    if !locks::install() {
        return Err(io::Error::other("SQLite does not accept the node's locks"));
    }
    let mut input = io::stdin().lock();
    let mut connection = None;
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_le_bytes(length) as usize];
        input.read_exact(&mut message)?;
        let mut page = Page::default();
        let (turn, request) = postcard::from_bytes(&message).map_err(io::Error::other)?;
        let columns = turn::run(turn, || match (request, &connection) {
            (Request::Open { database, script }, _) => {
                connection = None;
                open(&database, &script).map(|opened| {
                    connection = Some(opened);
                    Vec::new()
                })
            }
            (Request::Execute { statement, parameters, max_bytes }, Some(connection)) => {
                execute(connection, &statement, &parameters, max_bytes, &mut page)
            }
            (Request::Explain { statement }, Some(connection)) => explain(connection, &statement, &mut page),
            (Request::Execute { .. } | Request::Explain { .. }, None) => {
                Err(Failure::Other("the database is not open".to_owned()))
            }
        });
        let state = connection.as_ref().map_or_else(State::default, |connection| State {
            is_in_transaction: !connection.is_autocommit(),
            last_insert_rowid: connection.last_insert_rowid(),
            changes: connection.changes(),
            memory_bytes: memory_bytes(),
        });
        page.send(Some(End { columns, state }))?;
    }
}

fn open(database: &str, script: &str) -> Result<Connection, Failure> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags_and_vfs(database, flags, locks::VFS)?;
    turn::attach(&mut connection)?;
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
    let has_transactions = text.lines().any(|line| line.trim().to_ascii_uppercase().starts_with("COMMIT"));
    let batch = if has_transactions { text } else { format!("BEGIN;\n{text}\n;COMMIT;") };
    connection.execute_batch(&batch).map_err(|error| failed(&error))?;
    Ok(connection)
}

fn memory_bytes() -> u64 {
    #[cfg(target_arch = "wasm32")]
    return core::arch::wasm32::memory_size(0) as u64 * 65_536;
    #[cfg(not(target_arch = "wasm32"))]
    0
}

/// Adds a row with the text of each step of a statement's plan.
fn explain(connection: &Connection, statement: &str, page: &mut Page) -> Result<Vec<String>, Failure> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let other =
        Connection::open_with_flags_and_vfs(connection.path().unwrap_or_default(), flags, locks::VFS)?;
    other.busy_timeout(Duration::ZERO)?;
    let mut plan = other.prepare(&format!("EXPLAIN QUERY PLAN {statement}"))?;
    let mut steps = plan.raw_query();
    while let Some(step) = steps.next()? {
        page.add(&[Value::Text(step.get("detail")?)])?;
    }
    Ok(Vec::new())
}

/// Sends all pages but the last one, and returns the names of the columns.
fn execute(
    connection: &Connection,
    statement: &str,
    parameters: &[Value],
    max_bytes: u64,
    page: &mut Page,
) -> Result<Vec<String>, Failure> {
    let mut statement = connection.prepare_cached(statement)?;
    page.is_write = !statement.readonly();
    if page.is_write && turn::is_absent() {
        return Err(Failure::NeedsTurn);
    }
    // A statement that writes must get to its end, where it commits.
    let max_bytes = if page.is_write { u64::MAX } else { max_bytes };
    let mut rows = statement.query(params_from_iter(parameters))?;
    let mut sent = 0;
    while let Some(row) = rows.next()? {
        let values = (0..row.as_ref().column_count()).map(|index| Value::try_from(row.get_ref(index)?));
        page.add(&values.collect::<Result<Vec<_>, _>>()?)?;
        if sent + page.rows.len() as u64 > max_bytes {
            *page = Page::default();
            return Err(Failure::TooLarge);
        }
        if page.rows.len() >= PAGE_BYTES {
            sent += page.rows.len() as u64;
            page.send(None)?;
        }
    }
    drop(rows);
    // Nothing may keep a transaction from ending, so it begins only in the connection's turn.
    if turn::is_absent() && !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
        return Err(Failure::NeedsTurn);
    }
    // A statement from the cache learns of a changed table only when it runs.
    Ok(statement.column_names().map(str::to_owned).collect())
}
