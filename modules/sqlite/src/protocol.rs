//! The messages between a node and the guest that runs SQLite for it. Both are built from this file. A message is its
//! length in four bytes, little-endian, and its encoding in postcard. A request gets responses up to one that has an end.

use serde::{Deserialize, Serialize};

/// Whether the node's other connections wait with their writes. It precedes each request.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Turn {
    Held,
    /// The request may only read.
    Absent,
}

/// A request of the node.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Closes the connection if there is one, and opens a database. The script fills that if it is empty and the script exists.
    Open { database: String, script: String },
    /// Runs one statement, which fails if it only reads, and its rows have more than so many bytes.
    Execute { statement: String, parameters: Vec<Value>, max_bytes: u64 },
    /// Gets a statement's plan on another connection, because that would change this one's count of changes.
    Explain { statement: String },
}

/// A value in a row, or a parameter.
#[derive(Serialize, Deserialize)]
pub(crate) enum Value {
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(#[serde(with = "as_bytes")] Vec<u8>),
    Null,
}

/// The beginning of a response. The rest of the message is a page: whole rows, each a list of values.
#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    /// How many values the page has.
    pub(crate) values: u64,
    /// Whether its statement writes. No other statement can get these rows again.
    pub(crate) is_write: bool,
    pub(crate) end: Option<End>,
}

/// The names of a result's columns, and the connection's state after its request.
#[derive(Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) columns: Result<Vec<String>, Failure>,
    pub(crate) state: State,
}

/// Why a request has failed.
#[derive(Serialize, Deserialize)]
pub(crate) enum Failure {
    /// The volume is full.
    Full,
    /// The result has more bytes than the request allows.
    TooLarge,
    /// The request has changed nothing, and must be repeated in the connection's turn.
    NeedsTurn,
    /// SQLite's message.
    Other(String),
}

/// The state of a connection.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// Whether the database must stay locked.
    pub(crate) is_in_transaction: bool,
    pub(crate) last_insert_rowid: i64,
    pub(crate) changes: u64,
    /// The size of the guest's memory.
    pub(crate) memory_bytes: u64,
}

/// Copies a blob at once. serde would take it for a list, and encode one byte after the other.
mod as_bytes {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(deserializer).map(<[u8]>::to_vec)
    }
}
