//! Objects from views of the API, which are not whole and so are kept apart from the others, and the copies from which
//! a list is resumed.

use std::time::Duration;

use bytes::Bytes;
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::Resource;
use sampan_api::sites;
use sampan_apiserver::stored;
use serde_json::Value;

use super::contents::{Row, save_delay};
use super::{Mirror, ObjectNames, namespace_and_name};

/// An object as the mirror had it at one moment. It is decoded when it is needed.
pub(crate) struct Snapshot(Row);

impl Snapshot {
    pub(crate) fn object(&self) -> Value {
        stored::decode(&self.0.value.text(), self.0.revision).unwrap_or_default()
    }
}

fn key(prefix: &str, object: &Value) -> String {
    let (namespace, name) = namespace_and_name(object);
    format!("{prefix}{namespace}/{name}")
}

impl Mirror {
    /// The objects whose keys begin with `prefix`.
    pub(crate) fn snapshots(&self, prefix: &str) -> Vec<Snapshot> {
        let cached = self.cached.lock();
        let rows = cached.rows.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
        rows.map(|(_, row)| Snapshot(row.clone())).collect()
    }

    /// The object with this key.
    pub(crate) fn snapshot(&self, key: &Bytes) -> Option<Snapshot> {
        self.cached.lock().rows.get(key).cloned().map(Snapshot)
    }

    /// Stores an object of the view whose keys begin with `prefix`.
    pub(crate) fn put_in_view(&self, prefix: &str, resource: &Resource, mut object: Value) {
        let key = Bytes::from(key(prefix, &object));
        sampan_api::meta::remove(&mut object, "managedFields");
        let is_neighbour = self.is_at_own_site(resource, &object);
        let Some(new) = stored::encode(resource, object) else { return };
        let is_same = |old: &Row| old.value.text() == new.value;
        let row = Row { value: new.value.clone().into(), revision: new.revision };
        let old = self.cached.lock().rows.insert(key, row);
        if is_neighbour && !old.as_ref().is_some_and(is_same) {
            self.save_soon(Duration::ZERO);
        }
        self.view_changed(resource);
    }

    /// An object has left a view.
    pub(crate) fn remove_from_view(&self, prefix: &str, resource: &Resource, object: &Value) {
        self.cached.lock().rows.remove(key(prefix, object).as_bytes());
        if self.is_at_own_site(resource, object) {
            self.save_soon(Duration::ZERO);
        }
        self.view_changed(resource);
    }

    /// The same as [`Mirror::put_page`] for a view.
    pub(crate) fn put_view_page(
        &self,
        prefix: &str,
        resource: &Resource,
        objects: Vec<Value>,
        (from, next): (&str, &str),
    ) {
        let mut lists = self.lists.lock();
        let unseen = if from.is_empty() {
            let cached = self.cached.lock();
            let keys =
                cached.rows.keys().filter_map(|key| std::str::from_utf8(key).ok()?.strip_prefix(prefix));
            let places = keys.filter_map(|key| key.split_once('/'));
            Some(
                places
                    .map(|(namespace, name)| (namespace.to_owned(), name.to_owned()))
                    .collect::<ObjectNames>(),
            )
        } else {
            lists.remove(prefix).filter(|(expected, _)| expected == from).map(|(_, unseen)| unseen)
        };
        if let Some(mut unseen) = unseen {
            for object in &objects {
                unseen.remove(&namespace_and_name(object));
            }
            if next.is_empty() {
                for (namespace, name) in unseen {
                    self.cached.lock().rows.remove(format!("{prefix}{namespace}/{name}").as_bytes());
                }
            } else {
                lists.insert(prefix.to_owned(), (next.to_owned(), unseen));
            }
        }
        drop(lists);
        for object in objects {
            self.put_in_view(prefix, resource, object);
        }
    }

    /// Whether an object is a Node of this node's site, which a start without servers needs.
    fn is_at_own_site(&self, resource: &Resource, object: &Value) -> bool {
        let site = |node: &Value| ObjectMeta::of(node).label(sites::LABEL).map(str::to_owned);
        resource.plural == "nodes"
            && site(object).is_some()
            && site(object) == self.get(resource, "", self.node()).as_ref().and_then(site)
    }

    /// A start without servers needs endpoints too. Other views only spare traffic, and cause no write of their own.
    fn view_changed(&self, resource: &Resource) {
        let delay = save_delay(&resource.plural);
        if delay > Duration::ZERO {
            self.save_soon(delay);
        }
    }
}
