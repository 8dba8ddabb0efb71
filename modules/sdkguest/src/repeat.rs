//! Repeats a call on the node's interfaces, for `sampan-bench calls`.

use sampan_guest::sqlite::{Database, Value};
use sampan_guest::{Store, config};

use crate::{Outcome, data, shown};

const QUERY: &str = "SELECT value FROM t WHERE key = ?";

/// Makes a call `count` times, with values of `size` bytes.
pub fn run(call: &str, count: i64, size: usize) -> Outcome {
    let value = vec![b'x'; size];
    let key = |number: i64| [Value::Integer(number % 100)];
    let times =
        |call: &mut dyn FnMut(i64) -> Outcome| (0..count).try_for_each(|number| call(number).map(drop));
    let check = |length: usize| if length == size { Ok(String::new()) } else { Err("a wrong value".into()) };
    let query = |database: &Database, number| match database
        .query(QUERY, &key(number))?
        .next()
        .transpose()?
        .as_deref()
    {
        Some([Value::Blob(found)]) => check(found.len()),
        _ => Err("no such row".into()),
    };
    match call {
        "config" => times(&mut |_| check(config::get("value")?.unwrap_or_default().len()))?,
        "set" | "get" => {
            let store = Store::open("default")?;
            store.set("key", &value)?;
            times(&mut |_| match call {
                "set" => shown(store.set("key", &value)?),
                _ => check(store.get("key")?.unwrap_or_default().len()),
            })?;
        }
        "put" => times(&mut |_| data::put("bench", "object", &value))?,
        "fetch" => {
            data::put("bench", "object", &value)?;
            times(&mut |_| check(data::get("bench", "object")?.len()))?;
        }
        "open" => times(&mut |number| query(&Database::open("default")?, number))?,
        "query" => {
            let database = Database::open("default")?;
            times(&mut |number| query(&database, number))?;
        }
        "scan" => {
            let database = Database::open("default")?;
            times(&mut |_| {
                shown(database.query("SELECT * FROM t", &[])?.try_for_each(|row| row.map(drop))?)
            })?;
        }
        "commit" => {
            let database = Database::open("default")?;
            let insert = "INSERT INTO log VALUES (?)";
            times(&mut |_| shown(database.query(insert, &[Value::Blob(value.clone())]).map(drop)?))?;
        }
        _ => return Err("unknown call".into()),
    }
    shown(())
}
