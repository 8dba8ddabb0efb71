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
    // A list is collected aside, so that readers never see a part of it.
    let mut listed = BTreeMap::new();
    list_watch(api, fields, move |event: Event<DynamicObject>| {
        sender.send_if_modified(|held| match event {
            Event::ListStarted => {
                listed.clear();
                false
            }
            Event::Listed(object) => {
                if let Some(new) = excerpt(&object) {
                    listed.insert(key(&object), new);
                }
                false
            }
            Event::ListEnded => {
                *held = Some(std::mem::take(&mut listed));
                true
            }
            Event::Put(object) => replace(held, key(&object), excerpt(&object)),
            Event::Deleted(object) => replace(held, key(&object), None),
            Event::Undecodable(..) | Event::Failed => false,
        });
    })
}

fn key(object: &DynamicObject) -> String {
    object.namespace().unwrap_or_else(|| object.name_any())
}

/// Replaces or removes an excerpt. Returns whether that is a change.
fn replace<T: PartialEq>(held: &mut Mirrored<T>, key: String, new: Option<T>) -> bool {
    let Some(held) = held else { return false };
    let old = held.remove(&key);
    let has_changed = old != new;
    if let Some(new) = new {
        held.insert(key, new);
    }
    has_changed
}
