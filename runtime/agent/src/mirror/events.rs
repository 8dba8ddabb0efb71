//! The node's latest events: local clients see them, and those from a time without a server are sent later.

use std::collections::VecDeque;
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

/// The position of the event that gives way to a new one, so that an outage's trouble reaches the servers: the oldest that is
/// sent, or else routine, or else a warning whose reason comes again, or else any warning.
fn least_needed(events: &VecDeque<EventRow>) -> Option<usize> {
    if let Some(sent) = events.iter().position(|row| row.is_sent) {
        return Some(sent);
    }
    let mut warnings = Vec::new();
    for (position, row) in events.iter().enumerate().filter(|(_, row)| !row.is_action) {
        let event = parse(&row.event);
        if event.get("type").and_then(Value::as_str) != Some("Warning") {
            return Some(position);
        }
        warnings.push((position, event.get("reason").cloned()));
    }
    let is_repeated = |(position, reason): &&(usize, _)| {
        warnings.iter().any(|(later, same)| later > position && same == reason)
    };
    warnings.iter().find(is_repeated).or(warnings.first()).map(|(position, _)| *position)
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
        if own.events.iter().filter(|held| !is_owed(held)).count() > MAX_EVENTS
            && let Some(oldest) = least_needed(&own.events)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warnings_of_an_outage_are_evicted_last() {
        let row = |text: &str| {
            let (state, reason) = text.split_once(' ').unwrap();
            let event = pack(&serde_json::json!({"type": state, "reason": reason}));
            EventRow { key: Bytes::new(), event, is_sent: state == "Sent", is_action: state == "Action" }
        };
        for (events, expected) in [
            (&["Normal a", "Sent b"][..], 1),
            (&["Warning a", "Action b", "Normal c", "Normal d"], 2),
            (&["Warning a", "Warning b", "Warning b"], 1),
            (&["Action a", "Warning b", "Warning c"], 1),
        ] {
            assert_eq!(
                least_needed(&events.iter().copied().map(row).collect()),
                Some(expected),
                "{events:?}"
            );
        }
    }
}
