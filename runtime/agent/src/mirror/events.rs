//! The node's latest events: local clients see them, and those from a time without a server are sent later.

use std::time::Duration;

use bytes::Bytes;
use sampan_api::meta::{self, ObjectMeta};
use serde_json::Value;

use super::Mirror;
use super::contents::WRITE_DELAY;
use super::overlay::{EventRow, pack, parse};

/// How many events are kept, apart from actions that are not sent yet;
const MAX_EVENTS: usize = 200;
/// and how many of those.
const MAX_ACTIONS: usize = 1000;

/// How far an event has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventState {
    /// The servers have it.
    Sent,
    /// It waits for a server.
    Unsent,
    /// The same for an action at the local API, which the audit log is to get.
    Action,
}

fn key(namespace: &str, name: &str) -> Bytes {
    format!("/registry/core/events/{namespace}/{name}").into()
}

impl Mirror {
    /// One event.
    pub(crate) fn event(&self, namespace: &str, name: &str) -> Option<Value> {
        let key = key(namespace, name);
        self.own.lock().events.iter().find(|row| row.key == key).map(|row| parse(&row.event))
    }

    /// The newest event that meets a condition, and whether it is sent.
    pub(crate) fn find_event(&self, wanted: impl Fn(&Value) -> bool) -> Option<(Value, bool)> {
        let own = self.own.lock();
        own.events.iter().rev().map(|row| (parse(&row.event), row.is_sent)).find(|(event, _)| wanted(event))
    }

    /// Adds or replaces an event. Returns false if it is an action for which there is no room.
    pub(crate) fn put_event(&self, mut event: Value, state: EventState) -> bool {
        meta::remove(&mut event, "managedFields");
        meta::remove(&mut event, "resourceVersion");
        let key = key(ObjectMeta::of(&event).namespace(), ObjectMeta::of(&event).name());
        let (is_sent, is_action) = (state == EventState::Sent, state == EventState::Action);
        let row = EventRow { key: key.clone(), event: pack(&event), is_sent, is_action };
        let mut own = self.own.lock();
        let is_owed = |row: &EventRow| row.is_action && !row.is_sent;
        if is_action
            && own.events.iter().filter(|held| is_owed(held) && held.key != key).count() >= MAX_ACTIONS
        {
            return false;
        }
        let store = self.store.get();
        store.inspect(|store| store.put(key.clone(), row.event.text(), None));
        own.events.retain(|held| held.key != key);
        own.events.push_back(row);
        // Sent events are evicted first, so that new events do not evict the unsent ones of an outage.
        let oldest_sent = own.events.iter().position(|held| held.is_sent);
        if own.events.iter().filter(|held| !is_owed(held)).count() > MAX_EVENTS
            && let Some(oldest) = oldest_sent.or_else(|| own.events.iter().position(|held| !is_owed(held)))
            && let Some((oldest, store)) = own.events.remove(oldest).zip(store)
        {
            store.remove(&oldest.key);
        }
        drop(own);
        if !is_sent {
            self.save_own_soon(if is_action { Duration::ZERO } else { WRITE_DELAY });
            self.announce();
        }
        true
    }

    /// The oldest event that waits for a server.
    pub(crate) fn next_unsent_event(&self) -> Option<Value> {
        self.own.lock().events.iter().find(|row| !row.is_sent).map(|row| parse(&row.event))
    }

    /// The servers have answered this version of an event.
    pub(crate) fn event_sent(&self, event: &Value) {
        let key = key(ObjectMeta::of(event).namespace(), ObjectMeta::of(event).name());
        let mut own = self.own.lock();
        if let Some(row) = own.events.iter_mut().find(|row| row.key == key && parse(&row.event) == *event) {
            row.is_sent = true;
        }
        drop(own);
        // Many are sent in a row, and one write does for all.
        self.save_own_soon(Duration::from_secs(5));
    }
}
