//! The connections of one version of a script to the node's SQLite, below `web/sqlite.js`. Each is opened at its first
//! statement, and again after it has failed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::iter::Peekable;

use sampan_guest::sqlite::{Database, Rows, Value};

use super::value::{MAX_SAFE_INTEGER, Plain};

/// What a value costs in memory beside its content.
const VALUE_BYTES: usize = 16;
/// A script gets the rows of a result in batches of about so many bytes.
const BATCH_BYTES: usize = 16 << 10;
/// How many results are kept for their readers. A script may abandon one without a word.
const MAX_RESULTS: usize = 16;

#[derive(Default)]
pub struct Databases {
    connections: BTreeMap<String, Database>,
    /// The databases that are in a transaction.
    transactions: Vec<String>,
    /// The results that are being read, by their numbers.
    results: BTreeMap<i64, Peekable<Rows>>,
    next_result: i64,
}

impl Databases {
    /// Opens a database unless it is open. The first time, this waits until the node has compiled SQLite.
    pub fn open(&mut self, name: &str) -> Result<(), String> {
        // A new connection would commit each of the transaction's remaining statements by itself.
        if self.connections.contains_key(name) || self.transactions.iter().any(|other| other == name) {
            return Ok(());
        }
        let connection = Database::open(name).map_err(describe)?;
        // SQLite's usual cache of 2 MB would take the room that a small container needs for its script.
        connection.query("PRAGMA cache_size = -256", &[]).map_err(describe)?;
        self.connections.insert(name.to_owned(), connection);
        Ok(())
    }

    /// Runs a statement whose result may have about so many bytes. Returns the result's number, and the names of its columns.
    pub fn query(
        &mut self,
        name: &str,
        statement: &str,
        max_bytes: u64,
        parameters: Vec<Plain>,
    ) -> Result<Plain, String> {
        let parameters = parameters.into_iter().map(to_value).collect::<Result<Vec<_>, _>>()?;
        let rows = self.run(name, statement, &parameters, max_bytes)?;
        let columns = Plain::Texts(rows.columns().to_vec());
        self.next_result += 1;
        self.results.insert(self.next_result, rows.peekable());
        if self.results.len() > MAX_RESULTS {
            self.results.pop_first();
        }
        Ok(Plain::List(vec![Plain::Number(self.next_result as f64), columns]))
    }

    /// The size of a result's next rows, 1 if more follow, and then their values.
    pub fn read(&mut self, result: i64) -> Result<Plain, String> {
        let rows = self.results.get_mut(&result);
        let rows =
            rows.ok_or_else(|| format!("the result was closed, because more than {MAX_RESULTS} were open"))?;
        let mut values = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = rows.next()
        {
            let row = row.map_err(describe)?;
            bytes += row.iter().map(size_of).sum::<usize>();
            values.extend(row.into_iter().map(from_value));
        }
        let has_more = rows.peek().is_some();
        if !has_more {
            self.close(result);
        }
        let head = [bytes as f64, u8::from(has_more).into()].map(Plain::Number);
        Ok(Plain::List(head.into_iter().chain(values).collect()))
    }

    pub fn close(&mut self, result: i64) {
        self.results.remove(&result);
    }

    fn run(
        &mut self,
        name: &str,
        statement: &str,
        parameters: &[Value],
        max_bytes: u64,
    ) -> Result<Rows, String> {
        let connection = self.connections.get(name).ok_or("the transaction has ended with an error")?;
        let result = connection.query_within(statement, parameters, max_bytes);
        if result.is_err() && has_ended(connection, self.transactions.iter().any(|other| other == name)) {
            self.connections.remove(name);
        }
        result.map_err(describe)
    }

    pub fn begin(&mut self, name: &str) -> Result<(), String> {
        self.run(name, "BEGIN", &[], 0)?;
        self.transactions.push(name.to_owned());
        Ok(())
    }

    /// After an error, the caller must roll back.
    pub fn commit(&mut self, name: &str) -> Result<(), String> {
        self.run(name, "COMMIT", &[], 0)?;
        self.transactions.retain(|other| other != name);
        Ok(())
    }

    pub fn roll_back(&mut self, name: &str) {
        self.transactions.retain(|other| other != name);
        if self.run(name, "ROLLBACK", &[], 0).is_err() {
            // The next connection undoes what this one has left.
            self.connections.remove(name);
        }
    }

    /// Ends the transactions of code that was interrupted, which runs no `catch`.
    pub fn roll_back_all(&mut self) {
        while let Some(name) = self.transactions.pop() {
            self.roll_back(&name);
        }
    }
}

/// Whether an error has ended the connection, or the transaction that it should be in, as a full volume does.
fn has_ended(connection: &Database, is_in_transaction: bool) -> bool {
    let probe = if is_in_transaction { "BEGIN" } else { "SELECT 1" };
    match connection.query(probe, &[]) {
        Ok(_) => is_in_transaction,
        Err(error) => error.kind() == ErrorKind::NotConnected,
    }
}

fn to_value(parameter: Plain) -> Result<Value, String> {
    Ok(match parameter {
        Plain::Undefined | Plain::Null => Value::Null,
        Plain::Number(number) if number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER as f64 => {
            Value::Integer(number as i64)
        }
        Plain::Number(number) => Value::Real(number),
        Plain::BigInt(number) => Value::Integer(number),
        Plain::Text(text) => Value::Text(text),
        Plain::Bytes(bytes) => Value::Blob(bytes),
        Plain::Texts(_) | Plain::List(_) => return Err("a parameter cannot be an array".into()),
    })
}

fn from_value(value: Value) -> Plain {
    match value {
        Value::Null => Plain::Null,
        Value::Integer(number) if number.unsigned_abs() <= MAX_SAFE_INTEGER => Plain::Number(number as f64),
        Value::Integer(number) => Plain::BigInt(number),
        Value::Real(number) => Plain::Number(number),
        Value::Text(text) => Plain::Text(text),
        Value::Blob(bytes) => Plain::Bytes(bytes),
    }
}

fn size_of(value: &Value) -> usize {
    match value {
        Value::Text(text) => VALUE_BYTES + text.len(),
        Value::Blob(bytes) => VALUE_BYTES + bytes.len(),
        Value::Null | Value::Integer(_) | Value::Real(_) => VALUE_BYTES,
    }
}

fn describe(error: std::io::Error) -> String {
    error.to_string()
}
