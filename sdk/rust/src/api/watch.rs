//! Follows a collection: lists it, watches it from there, and lists it again when the server no longer has the changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde_json::Value;

use super::client::{JSON, parse, text, with_query};
use super::http::Response;
use super::{Client, Error};
use crate::host::Deadline;

/// The server ends a watch after this time; one that lasts much longer has lost its connection.
const WATCH_SECONDS: u64 = 120;
/// The least time between two attempts to watch.
const PAUSE: Duration = Duration::from_secs(1);
const VERSION: &str = "/metadata/resourceVersion";
const GONE: u16 = 410;

/// A change in a collection.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The object was found, created or changed.
    Applied(Value),
    /// The object was deleted; this is its last known state.
    Deleted(Value),
}

/// What is known of the collection. Pure.
#[derive(Default)]
struct Cache {
    /// By UID.
    objects: BTreeMap<String, Value>,
    /// Where to continue; `None` if a list is needed.
    version: Option<String>,
    changes: VecDeque<Change>,
}

fn uid(object: &Value) -> String {
    text(object, "/metadata/uid").to_owned()
}

impl Cache {
    fn replace(&mut self, list: &Value) {
        let items = list["items"].as_array().into_iter().flatten();
        let old = std::mem::replace(&mut self.objects, items.map(|item| (uid(item), item.clone())).collect());
        let deleted = old.iter().filter(|(uid, _)| !self.objects.contains_key(*uid));
        self.changes.extend(deleted.map(|(_, object)| Change::Deleted(object.clone())));
        for (uid, object) in &self.objects {
            if old.get(uid).is_none_or(|old| text(old, VERSION) != text(object, VERSION)) {
                self.changes.push_back(Change::Applied(object.clone()));
            }
        }
        self.version = Some(text(list, VERSION).to_owned());
    }

    fn note(&mut self, event: &Value) -> Result<(), Error> {
        let object = &event["object"];
        match text(event, "/type") {
            "BOOKMARK" => {}
            "ADDED" | "MODIFIED" => {
                self.objects.insert(uid(object), object.clone());
                self.changes.push_back(Change::Applied(object.clone()));
            }
            "DELETED" => {
                self.objects.remove(&uid(object));
                self.changes.push_back(Change::Deleted(object.clone()));
            }
            _ => {
                let code = object["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(500);
                return Err(Error::Status { code, message: text(object, "/message").to_owned() });
            }
        }
        self.version = Some(text(object, VERSION).to_owned());
        Ok(())
    }
}

struct Stream {
    response: Response,
    input: Vec<u8>,
    overdue: Deadline,
}

/// The objects of a collection and their changes. It needs the permissions `list` and `watch`.
pub struct Watch {
    client: Client,
    path: String,
    cache: Cache,
    stream: Option<Stream>,
    pause: Deadline,
}

impl Watch {
    /// A watch of the collection at this path, which may have selectors in its query.
    pub fn new(client: &Client, path: &str) -> Self {
        let pause = Deadline::after(Duration::ZERO);
        Self { client: client.clone(), path: path.to_owned(), cache: Cache::default(), stream: None, pause }
    }

    /// The objects as last seen.
    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        self.cache.objects.values()
    }

    /// The next change, at first one for each object; `None` if there is none in this time. Connecting may take the
    /// client's timeout in addition.
    ///
    /// # Errors
    /// When a request fails. The next call continues, and misses no object's newest state.
    pub fn next(&mut self, time: Duration) -> Result<Option<Change>, Error> {
        let deadline = Deadline::after(time);
        while self.cache.changes.is_empty() {
            match self.step(deadline.left()) {
                // The version is too old, or too new for a server that was restored from a backup.
                Err(Error::Status { code: GONE | 504, .. }) if self.cache.version.is_some() => {
                    self.cache.version = None
                }
                other => other?,
            }
            if deadline.passed() {
                break;
            }
        }
        Ok(self.cache.changes.pop_front())
    }

    fn step(&mut self, time: Duration) -> Result<(), Error> {
        let Some(mut stream) = self.stream.take() else {
            std::thread::sleep(time.min(self.pause.left()));
            return if self.pause.passed() { self.connect() } else { Ok(()) };
        };
        let Some(bytes) = stream.response.receive(time.min(stream.overdue.left()))? else { return Ok(()) };
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            stream.input.extend(part);
            if part.ends_with(b"\n") {
                self.cache.note(&parse(&std::mem::take(&mut stream.input))?)?;
            }
        }
        self.stream = Some(stream).filter(|stream| !stream.overdue.passed());
        Ok(())
    }

    fn connect(&mut self) -> Result<(), Error> {
        self.pause = Deadline::after(PAUSE);
        if self.cache.version.is_none() {
            self.cache.replace(&self.client.get(&self.path)?);
        }
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", &WATCH_SECONDS.to_string()),
            ("resourceVersion", self.cache.version.as_deref().unwrap_or_default()),
        ];
        let response = self.client.send("GET", &with_query(&self.path, &query), JSON, &[])?;
        let overdue = Deadline::after(Duration::from_secs(WATCH_SECONDS + 10));
        self.stream = Some(Stream { response, input: Vec::new(), overdue });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_list_reports_what_the_watch_has_missed() {
        let object = |uid: &str, version: &str| json!({"metadata": {"uid": uid, "resourceVersion": version}});
        let mut cache = Cache::default();
        cache.replace(&json!({"items": [object("same", "1"), object("gone", "2")]}));
        cache.note(&json!({"type": "ADDED", "object": object("changed", "3")})).unwrap();
        cache.note(&json!({"type": "BOOKMARK", "object": object("", "4")})).unwrap();
        assert_eq!((cache.changes.drain(..).count(), cache.version.as_deref()), (3, Some("4")));
        let expired = cache.note(&json!({"type": "ERROR", "object": {"code": 410}}));
        assert!(matches!(expired, Err(Error::Status { code: GONE, .. })));
        cache.replace(&json!({"items": [object("same", "1"), object("changed", "8")]}));
        assert_eq!(
            cache.changes,
            [Change::Deleted(object("gone", "2")), Change::Applied(object("changed", "8"))]
        );
    }
}
