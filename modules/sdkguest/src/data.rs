//! Databases, objects, secrets and broadcasts.
#![allow(unsafe_code, reason = "generated")]

use std::io::{Read as _, Write as _};
use std::time::Duration;

use fermyon::spin::sqlite::{Connection, Value};
use sampan_guest::lan;
use sampan_guest::sqlite::Database;
use wasi::blobstore::blobstore;
use wasi::blobstore::types::{IncomingValue, ObjectId, OutgoingValue};
use wasmcloud::secrets0_1_0_draft::{reveal, store};

use crate::{Outcome, shown};

wit_bindgen::generate!({
    path: "../../runtime/wasm/wit/data.wit",
    inline: "package sampan:test; world blocking {
        import fermyon:spin/sqlite@2.0.0;
        import wasi:blobstore/blobstore@0.2.0-draft;
        import wasmcloud:secrets/reveal@0.1.0-draft;
    }",
    with: { "wasi:io/streams@0.2.1": wasip2::io::streams },
    generate_all,
});

/// Runs statements that are separated by `|` on one connection; a statement with `?` gets a text and a blob.
fn sql(label: &str, statements: &str) -> Outcome {
    let (connection, mut last) = (Connection::open(label)?, Vec::new());
    for statement in statements.split('|') {
        let parameters = [Value::Text("text".into()), Value::Blob(vec![0, 255])];
        last = connection.execute(statement, &parameters[..statement.matches('?').count()])?.rows;
    }
    shown(last.into_iter().map(|row| row.values).collect::<Vec<_>>())
}

/// Reads a result row by row, and runs `between` on another connection after the first one. Shows the number of rows, and the last one.
fn export(statement: &str, between: &str) -> Outcome {
    let mut rows = Database::open("default")?.query(statement, &[])?;
    let mut last = rows.next().transpose()?;
    Database::open("default")?.query(between, &[])?;
    let mut count = u64::from(last.is_some());
    for row in rows {
        last = Some(row?);
        count += 1;
    }
    shown((count, last))
}

pub fn put(bucket: &str, name: &str, content: &[u8]) -> Outcome {
    let (bucket, value) = (blobstore::get_container(bucket)?, OutgoingValue::new_outgoing_value());
    let mut stream = value.outgoing_value_write_body().map_err(|()| "no stream")?;
    bucket.write_data(name, &value)?;
    stream.write_all(content)?;
    drop(stream);
    shown(OutgoingValue::finish(value)?)
}

/// The content of an object.
pub fn get(bucket: &str, name: &str) -> Result<Vec<u8>, String> {
    IncomingValue::incoming_value_consume_sync(blobstore::get_container(bucket)?.get_data(
        name,
        0,
        u64::MAX,
    )?)
}

fn blob(words: &[&str]) -> Outcome {
    let id = |container: &str, object: &str| ObjectId { container: container.into(), object: object.into() };
    let bucket = blobstore::get_container;
    match *words {
        ["create", name] => shown(blobstore::create_container(name)?.name()?),
        ["destroy", name] => shown((blobstore::delete_container(name)?, blobstore::container_exists(name)?)),
        ["put", at, name, text, times] => put(at, name, text.repeat(times.parse()?).as_bytes()),
        ["get", at, name, first, last] => {
            let value = bucket(at)?.get_data(name, first.parse()?, last.parse()?)?;
            shown(String::from_utf8(IncomingValue::incoming_value_consume_sync(value)?)?)
        }
        ["stream", at, name] => {
            let (value, mut bytes) = (bucket(at)?.get_data(name, 0, u64::MAX)?, Vec::new());
            IncomingValue::incoming_value_consume_async(value)?.read_to_end(&mut bytes)?;
            shown((bytes.len(), bucket(at)?.object_info(name)?.size))
        }
        ["list", at] => {
            let listing = bucket(at)?.list_objects()?;
            let ((mut names, _), (rest, is_end)) =
                (listing.read_stream_object_names(1)?, listing.read_stream_object_names(9)?);
            names.extend(rest);
            names.sort();
            shown((names, is_end))
        }
        ["copy", at, name, to, new] => shown(blobstore::copy_object(&id(at, name), &id(to, new))?),
        ["move", at, name, to, new] => shown(blobstore::move_object(&id(at, name), &id(to, new))?),
        ["delete", at, name] => shown((bucket(at)?.delete_object(name)?, bucket(at)?.has_object(name)?)),
        _ => Err("unknown call".into()),
    }
}

/// Sends a datagram on the loopback interface to `to`, and shows whether a socket on the same port receives it.
fn echo(to: &str, groups: &[&str]) -> Outcome {
    let to: std::net::SocketAddr = to.parse()?;
    let settings = lan::Settings {
        interface: Some("lo".into()),
        groups: groups.iter().map(ToString::to_string).collect(),
        ..lan::Settings::new(([0; 4], to.port()).into())
    };
    let (sender, receiver) = (lan::Socket::open(&settings)?, lan::Socket::open(&settings)?);
    let before = receiver.receive(Duration::ZERO)?;
    sender.send(to, b"hi")?;
    shown((before, receiver.receive(Duration::from_secs(30))?.map(|(from, payload)| (from.port(), payload))))
}

/// Makes a call; `None` if it is none of these.
pub fn call(words: &[&str]) -> Option<Outcome> {
    Some(match words {
        ["sql", label, statements @ ..] => sql(label, &statements.join(" ")),
        ["export", statements @ ..] => {
            let statements = statements.join(" ");
            let (statement, between) = statements.split_once('|').unwrap_or((&statements, "SELECT 1"));
            export(statement, between)
        }
        ["blob", rest @ ..] => blob(rest),
        ["secret", key] => {
            store::get(key).map_err(Into::into).and_then(|secret| shown(reveal::reveal(&secret)))
        }
        ["lan", to, groups @ ..] => echo(to, groups),
        _ => return None,
    })
}
