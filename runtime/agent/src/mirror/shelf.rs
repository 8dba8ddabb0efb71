//! What the stand-in keeps among the servers' objects: Delegations, and copies to go back to. Local clients do not see it.

use std::time::Duration;

use bytes::Bytes;
use sampan_api::scheme::Resource;
use sampan_apiserver::stored;
use serde_json::Value;

use super::Mirror;
use super::contents::{Row, SHELF};

impl Mirror {
    /// The entries whose names begin with `prefix`, by the rest of their names.
    pub(crate) fn shelved(&self, prefix: &str) -> Vec<(String, Bytes)> {
        let prefix = format!("{SHELF}{prefix}");
        let cached = self.cached.lock();
        let rows = cached.rows.iter().filter_map(|(key, row)| {
            let name = std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?;
            Some((name.to_owned(), row.value.text()))
        });
        rows.collect()
    }

    /// One entry.
    pub(crate) fn shelved_one(&self, name: &str) -> Option<Bytes> {
        self.cached.lock().rows.get(format!("{SHELF}{name}").as_bytes()).map(|row| row.value.text())
    }

    /// Sets or removes an entry. `delay` is how long the file may lack that.
    pub(crate) fn shelve(&self, name: &str, text: Option<Bytes>, delay: Duration) {
        let key = Bytes::from(format!("{SHELF}{name}"));
        let row = text.map(|text| Row { value: text.into(), revision: 0 });
        let before = match row.clone() {
            Some(row) => self.cached.lock().rows.insert(key, row),
            None => self.cached.lock().rows.remove(&key),
        };
        if before != row {
            self.save_soon(delay);
            self.announce();
        }
    }

    /// The servers' version of an object, whatever the node has made of it.
    pub(crate) fn served(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Value> {
        let row = self.cached.lock().rows.get(&stored::key(resource, namespace, name)?).cloned()?;
        stored::decode(&row.value.text(), row.revision)
    }

    /// Says whether a Delegation has a Job that has not ended.
    pub(crate) fn set_has_open_jobs(&self, has_open_jobs: bool) {
        self.saving.lock().has_open_jobs = has_open_jobs;
    }

    /// Whether the file has such a Job. Then no change of a Job may wait: a start from the file would run it again.
    pub(crate) fn file_has_open_jobs(&self) -> bool {
        self.saving.lock().file_has_open_jobs
    }
}
