//! Keeps excerpts of watched objects, so that a loop wakes only for the changes that concern it.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject};
use sampan_client::list_watch::{Event, list_watch};
use tokio::sync::watch;

/// The excerpts by the objects' namespaces, or by their names if they have none. `None` until the first list has ended.
pub type Mirrored<T> = Option<BTreeMap<String, T>>;

/// Keeps an excerpt of each object that a field selector picks, if it has one. Only changes of excerpts are signalled.
pub fn mirror<T: PartialEq + Send + Sync + 'static>(
    api: Api<DynamicObject>,
    fields: &str,
    sender: watch::Sender<Mirrored<T>>,
    excerpt: fn(&DynamicObject) -> Option<T>,
) -> BoxFuture<'static, ()> {
    let key = |object: &DynamicObject| object.namespace().unwrap_or_else(|| object.name_any());
    let mut listed = BTreeMap::new();
    list_watch(api, fields, move |event: Event<DynamicObject>| {
        sender.send_if_modified(|held| match (event, held) {
            (Event::ListStarted, _) => {
                listed.clear();
                false
            }
            (Event::Listed(object), _) => {
                listed.extend(excerpt(&object).map(|new| (key(&object), new)));
                false
            }
            (Event::ListEnded, held) => {
                *held = Some(std::mem::take(&mut listed));
                true
            }
            (Event::Put(object), Some(held)) => {
                let (key, new) = (key(&object), excerpt(&object));
                let has_changed = held.remove(&key) != new;
                held.extend(new.map(|new| (key, new)));
                has_changed
            }
            (Event::Deleted(object), Some(held)) => held.remove(&key(&object)).is_some(),
            _ => false,
        });
    })
}
