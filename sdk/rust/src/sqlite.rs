//! The node's SQLite databases, with results of any size.
//!
//! ```no_run
//! use sampan_guest::sqlite::{Database, Value};
//!
//! let database = Database::open("default")?;
//! database.query("INSERT INTO power VALUES (unixepoch(), ?)", &[Value::Real(1500.0)])?;
//! for row in database.query("SELECT * FROM power", &[])? {
//!     println!("{:?}", row?);
//! }
//! # Ok::<(), std::io::Error>(())
//! ```

use std::io::{self, ErrorKind};

pub use crate::host::fermyon::spin::sqlite::Value;
use crate::host::fermyon::spin::sqlite::{Connection, Error, RowResult};
use crate::host::{self, sampan::sqlite::streaming};

/// A connection to a database under `/var/lib/sqlite`. Dropping it rolls back an open transaction.
#[derive(Debug)]
pub struct Database(Connection);

/// The rows of a result, each with a value for each column. The node hands them over in pages, and they lock nothing.
#[derive(Debug)]
pub struct Rows {
    columns: Vec<String>,
    page: std::vec::IntoIter<RowResult>,
    cursor: Option<streaming::Cursor>,
}

impl Database {
    /// Opens the database of this name; a new one is empty.
    pub fn open(name: &str) -> io::Result<Self> {
        host::require()?;
        Connection::open(name).map(Self).map_err(error)
    }

    /// Runs one statement to its end, with a parameter for each `?`.
    ///
    /// An error has the kind `StorageFull` if the volume is full, and `NotConnected` if an earlier one has ended the connection.
    pub fn query(&self, statement: &str, parameters: &[Value]) -> io::Result<Rows> {
        self.query_within(statement, parameters, u64::MAX)
    }

    /// The same, but it fails as soon as the result of a statement that only reads has more than about `max_bytes`.
    pub fn query_within(&self, statement: &str, parameters: &[Value], max_bytes: u64) -> io::Result<Rows> {
        let (first, cursor) = streaming::query(&self.0, statement, parameters, max_bytes).map_err(error)?;
        Ok(Rows { columns: first.columns, page: first.rows.into_iter(), cursor })
    }
}

impl Rows {
    /// The names of the columns.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }
}

impl Iterator for Rows {
    type Item = io::Result<Vec<Value>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.len() == 0 {
            let cursor = self.cursor.take()?;
            match cursor.next() {
                Ok(page) => self.page = page.into_iter(),
                Err(failure) => return Some(Err(error(failure))),
            }
            self.cursor = (self.page.len() > 0).then_some(cursor);
        }
        self.page.next().map(|row| Ok(row.values))
    }
}

fn error(error: Error) -> io::Error {
    match error {
        Error::NoSuchDatabase => io::Error::new(ErrorKind::NotFound, "no such database"),
        Error::AccessDenied => io::Error::new(ErrorKind::PermissionDenied, "access denied"),
        Error::InvalidConnection => io::Error::new(ErrorKind::NotConnected, "the connection has ended"),
        Error::DatabaseFull => io::Error::new(ErrorKind::StorageFull, "the volume is full"),
        Error::Io(why) => io::Error::other(why),
    }
}
