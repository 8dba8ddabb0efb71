//! The connections of one version of a script to the node's SQLite, below `web/sqlite.js`. Each is opened at its first
//! statement, and again after it has failed.

use std::collections::BTreeMap;

use self::generated::fermyon::spin::sqlite::{Connection, Error, QueryResult, Value};
use super::value::{MAX_SAFE_INTEGER, Plain};

#[allow(unsafe_code, missing_docs, clippy::all, clippy::restriction, reason = "generated")]
mod generated {
    wit_bindgen::generate!({ path: "wit", world: "databases" });
}

#[derive(Default)]
pub struct Databases {
    connections: BTreeMap<String, Connection>,
    /// The databases that are in a transaction.
    transactions: Vec<String>,
}

impl Databases {
    /// Opens a database unless it is open. The first time, this waits until the node has compiled SQLite.
    pub fn open(&mut self, name: &str) -> Result<(), String> {
        // A new connection would commit each of the transaction's remaining statements by itself.
        if self.connections.contains_key(name) || self.transactions.iter().any(|other| other == name) {
            return Ok(());
        }
        if !cfg!(target_os = "wasi") {
            return Err("this works only in a pod".into());
        }
        let connection = Connection::open(name).map_err(describe)?;
        // SQLite's usual cache of 2 MB would take the room that a small container needs for its script.
        connection.execute("PRAGMA cache_size = -256", &[]).map_err(describe)?;
        self.connections.insert(name.to_owned(), connection);
        Ok(())
    }

    /// Runs a statement. Returns the names of the columns, and then the values of all rows.
    pub fn execute(&mut self, name: &str, statement: &str, parameters: Vec<Plain>) -> Result<Plain, String> {
        let parameters = parameters.into_iter().map(to_value).collect::<Result<Vec<_>, _>>()?;
        let connection = self.connections.get(name).ok_or("the transaction has ended with an error")?;
        match connection.execute(statement, &parameters) {
            Ok(QueryResult { columns, rows }) => {
                let values = rows.into_iter().flat_map(|row| row.values).map(from_value);
                Ok(Plain::List([Plain::Texts(columns)].into_iter().chain(values).collect()))
            }
            Err(error) => {
                if has_ended(connection, self.transactions.iter().any(|other| other == name)) {
                    self.connections.remove(name);
                }
                Err(describe(error))
            }
        }
    }

    pub fn begin(&mut self, name: &str) -> Result<(), String> {
        self.execute(name, "BEGIN", Vec::new())?;
        self.transactions.push(name.to_owned());
        Ok(())
    }

    /// After an error, the caller must roll back.
    pub fn commit(&mut self, name: &str) -> Result<(), String> {
        self.execute(name, "COMMIT", Vec::new())?;
        self.transactions.retain(|other| other != name);
        Ok(())
    }

    pub fn roll_back(&mut self, name: &str) {
        self.transactions.retain(|other| other != name);
        if self.execute(name, "ROLLBACK", Vec::new()).is_err() {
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
fn has_ended(connection: &Connection, is_in_transaction: bool) -> bool {
    let probe = if is_in_transaction { "BEGIN" } else { "SELECT 1" };
    match connection.execute(probe, &[]) {
        Ok(_) => is_in_transaction,
        Err(error) => matches!(error, Error::InvalidConnection),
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

fn describe(error: Error) -> String {
    match error {
        Error::NoSuchDatabase => "no such database".into(),
        Error::AccessDenied => "access denied".into(),
        Error::InvalidConnection => "the connection has ended".into(),
        Error::DatabaseFull => "the volume is full".into(),
        Error::Io(why) => why,
    }
}
