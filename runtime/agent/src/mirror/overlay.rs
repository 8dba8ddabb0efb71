//! What the node itself has changed and the servers do not have yet. It lies over their objects: the node's components
//! and local clients see both as one. No I/O, no clock.
//!
//! It has statuses, deletions, new pods and events. Once the node has acted in a namespace, it *withholds* the servers'
//! new pods there, which are their attempts at the same work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use sampan_api::meta::{self, ObjectMeta};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::packed::Packed;

/// What the keys of pods begin with.
pub(crate) const PODS: &str = "/registry/core/pods/";
/// How many changes are kept for watches. One that is further behind must list again.
const MAX_CHANGES: usize = 256;

/// The node's version of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OwnRow {
    /// It exists, with this JSON.
    Present(Packed),
    /// The node has removed this pod, which ended so. The row stays until the servers' copy is gone too.
    Removed { pod: Packed, is_reported: bool },
    /// The servers' object is not shown.
    Hidden,
}

/// An event that the node has recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventRow {
    pub(crate) key: Bytes,
    pub(crate) event: Packed,
    pub(crate) is_sent: bool,
    /// Whether it tells of an action at the local API. No other event displaces such a one before it is sent.
    pub(crate) is_action: bool,
}

/// A change that watches have to pass on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// What the object with this key looks like has changed; before, it had this JSON.
    Object { key: Bytes, before: Option<Packed> },
    /// The watches of pods must list again.
    PodsExpired,
}

/// See the module.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Overlay {
    /// The objects by their keys in a store.
    pub(crate) rows: BTreeMap<Bytes, OwnRow>,
    /// The namespaces in which the node has acted alone. The servers' new pods there are hidden until they know that.
    pub(crate) withheld: BTreeSet<String>,
    /// The state of the stand-in and of its users, as JSON by name.
    pub(crate) records: BTreeMap<String, Packed>,
    /// The latest events, the oldest first.
    pub(crate) events: VecDeque<EventRow>,
    /// The latest changes of this run, and the number of all.
    #[serde(skip)]
    changes: VecDeque<Change>,
    #[serde(skip)]
    position: u64,
}

pub(crate) fn parse(text: &Packed) -> Value {
    serde_json::from_slice(&text.text()).unwrap_or_default()
}

pub(crate) fn pack(object: &Value) -> Packed {
    Bytes::from(object.to_string()).into()
}

fn uid(text: &Packed) -> String {
    ObjectMeta::of(&parse(text)).uid().to_owned()
}

/// The namespace in the key of a pod; `None` for other kinds.
pub(crate) fn pod_namespace(key: &[u8]) -> Option<&str> {
    Some(std::str::from_utf8(key).ok()?.strip_prefix(PODS)?.split_once('/')?.0)
}

impl Overlay {
    /// The number of changes so far.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The changes after a position; `None` if some of them are forgotten.
    pub(crate) fn changes_after(&self, position: u64) -> Option<Vec<Change>> {
        let count = usize::try_from(self.position.checked_sub(position)?).ok()?;
        Some(self.changes.iter().skip(self.changes.len().checked_sub(count)?).cloned().collect())
    }

    pub(crate) fn log(&mut self, change: Change) {
        if self.changes.len() >= MAX_CHANGES {
            self.changes.pop_front();
        }
        self.changes.push_back(change);
        self.position += 1;
    }

    /// What an object looks like, if the servers' version is `served`.
    pub(crate) fn view(&self, key: &[u8], served: Option<&Packed>) -> Option<Packed> {
        match self.rows.get(key) {
            Some(OwnRow::Present(own)) => Some(own.clone()),
            Some(OwnRow::Removed { .. } | OwnRow::Hidden) => None,
            None => served.cloned(),
        }
    }

    /// Sets or drops the node's version of an object, and logs the change.
    pub(crate) fn set(&mut self, key: &Bytes, row: Option<OwnRow>, served: Option<&Packed>) {
        let before = self.view(key, served);
        match row {
            Some(row) => self.rows.insert(key.clone(), row),
            None => self.rows.remove(key),
        };
        if before.is_some() || self.view(key, served).is_some() {
            self.log(Change::Object { key: key.clone(), before });
        }
    }

    /// Takes in a change of the servers' version of a pod from `old` to `new`. Returns whether the overlay has changed.
    pub(crate) fn follow_pod(&mut self, key: &Bytes, old: Option<&Packed>, new: Option<&Packed>) -> bool {
        let Some(namespace) = pod_namespace(key) else { return false };
        let is_withheld = self.withheld.contains(namespace);
        let is_same_pod = |own: &Packed| new.is_some_and(|new| uid(new) == uid(own));
        let next = match (self.rows.get(key), new) {
            (None, Some(new)) if is_withheld && old.is_none_or(|old| uid(old) != uid(new)) => {
                // A pod without a controller cannot be one that the node has made another in place of.
                if ObjectMeta::of(&parse(new)).controller().is_none() {
                    return false;
                }
                self.rows.insert(key.clone(), OwnRow::Hidden);
                if let Some(old) = old {
                    self.log(Change::Object { key: key.clone(), before: Some(old.clone()) });
                }
                return true;
            }
            (None, _) => return false,
            (Some(OwnRow::Present(own)), Some(new)) if is_same_pod(own) => {
                Some(OwnRow::Present(pack(&rebased(parse(new), &parse(own)))))
            }
            (Some(OwnRow::Removed { pod, .. }), Some(_)) if is_same_pod(pod) => return false,
            (Some(OwnRow::Present(_)), _) | (Some(_), Some(_)) if is_withheld => return false,
            (Some(_), _) => None,
        };
        if self.rows.get(key) == next.as_ref() {
            return false;
        }
        self.set(key, next, new);
        true
    }

    /// The content for the file: without the events that the servers have.
    pub(crate) fn to_save(&self) -> Self {
        Self {
            rows: self.rows.clone(),
            withheld: self.withheld.clone(),
            records: self.records.clone(),
            events: self.events.iter().filter(|row| !row.is_sent).cloned().collect(),
            ..Self::default()
        }
    }

    /// The pods that exist only in this version.
    pub(crate) fn pods(&self) -> impl Iterator<Item = Value> {
        self.rows.iter().filter_map(|(key, row)| match row {
            OwnRow::Present(pod) if key.starts_with(PODS.as_bytes()) => Some(parse(pod)),
            _ => None,
        })
    }
}

/// The servers' version of a pod with what the node is the authority for: its status, its deletion on the node, and the
/// finalizer by which its Job has counted it there.
fn rebased(mut served: Value, own: &Value) -> Value {
    let (own_meta, served_grace) =
        (ObjectMeta::of(own), ObjectMeta::of(&served).deletion_grace_period_seconds());
    let ends_sooner = own_meta
        .deletion_grace_period_seconds()
        .is_some_and(|grace| served_grace.is_none_or(|other| grace < other));
    let mut fields = Vec::new();
    if ends_sooner {
        fields.extend(["deletionTimestamp", "deletionGracePeriodSeconds"]);
    }
    fields.push("finalizers");
    for field in fields {
        match own_meta.get(field) {
            Some(value) => meta::set(&mut served, field, value.clone()),
            None => drop(meta::remove(&mut served, field)),
        }
    }
    if let (Some(members), Some(status)) = (served.as_object_mut(), own.get("status")) {
        members.insert("status".to_owned(), status.clone());
    }
    served
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"/registry/core/pods/ns/p");

    fn pod(uid: &str, phase: &str, label: &str) -> Packed {
        let owners = json!([{"kind": "ReplicaSet", "controller": true}]);
        pack(
            &json!({"metadata": {"uid": uid, "labels": {"a": label}, "ownerReferences": owners}, "status": {"phase": phase}}),
        )
    }

    fn overlay(row: Option<OwnRow>, is_withheld: bool) -> Overlay {
        Overlay {
            rows: row.map(|row| (KEY, row)).into_iter().collect(),
            withheld: is_withheld.then(|| "ns".to_owned()).into_iter().collect(),
            ..Overlay::default()
        }
    }

    #[test]
    fn what_the_servers_say_about_a_pod_never_overrides_its_status_on_the_node() {
        let mut own = overlay(Some(OwnRow::Present(pod("1", "Failed", "old"))), false);
        let served = pod("1", "Running", "new");
        assert!(own.follow_pod(&KEY, Some(&pod("1", "Running", "old")), Some(&served)));
        assert_eq!(own.view(&KEY, Some(&served)), Some(pod("1", "Failed", "new")));
    }

    #[test]
    fn the_servers_pods_wait_for_the_adoption_of_the_nodes_own() {
        let (first, second, made) =
            (pod("1", "Running", ""), pod("2", "Pending", ""), pod("3", "Running", ""));
        let present = || Some(OwnRow::Present(made.clone()));
        let removed = || Some(OwnRow::Removed { pod: first.clone(), is_reported: false });
        // The node's row, whether the namespace is withheld, the servers' new version, and what the node sees.
        let cases = [
            (None, true, Some(&second), None),
            (None, false, Some(&second), Some(&second)),
            (present(), true, Some(&second), Some(&made)),
            (present(), true, None, Some(&made)),
            (present(), false, None, None),
            (removed(), false, Some(&first), None),
            (removed(), false, Some(&second), Some(&second)),
            (removed(), true, Some(&second), None),
        ];
        for (number, (row, is_withheld, new, expected)) in cases.into_iter().enumerate() {
            let mut own = overlay(row, is_withheld);
            own.follow_pod(&KEY, Some(&first), new);
            assert_eq!(own.view(&KEY, new).as_ref(), expected, "case {number}");
        }
    }

    #[test]
    fn a_watch_that_is_too_far_behind_gets_no_changes() {
        let mut own = Overlay::default();
        (0..=MAX_CHANGES).for_each(|_| own.log(Change::PodsExpired));
        assert_eq!(own.changes_after(0), None);
        assert_eq!(own.changes_after(1).map(|changes| changes.len()), Some(MAX_CHANGES));
        assert_eq!(own.changes_after(own.position()), Some(Vec::new()));
    }
}
