//! Reads and changes the overlay, and keeps it in a file of its own. That file is small, so a node that runs a Job each
//! minute without a server does not write the whole mirror as often. The file is written before the kubelet is told of
//! a new pod.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::scheme::Resource;
use sampan_apiserver::stored;
use sampan_util::file;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::contents::{self, Contents};
use super::overlay::{Change, Overlay, OwnRow, PODS, pack, parse, pod_namespace};
use super::packed::Packed;
use super::seal::Seal;
use super::{Mirror, size_limit};
use crate::error::AgentError;

/// A pod of which the servers lack the status or the deletion.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Unreported {
    key: Bytes,
    row: OwnRow,
    pub(crate) pod: Value,
    /// Whether the node has removed it.
    pub(crate) is_removed: bool,
}

/// What a watch has to pass on about one object.
pub(crate) struct OwnChange {
    /// The object as it was, if it is gone or another one has its name now.
    pub(crate) gone: Option<Value>,
    pub(crate) present: Option<Value>,
}

/// The resourceVersion of an object in the node's version. Informers notice a change only by the version, and no client
/// must take this one for a server's.
fn own_version(position: u64) -> String {
    format!("own.{position}")
}

/// What an object looks like to the node's components.
pub(super) fn view(cached: &Contents, own: &Overlay, key: &[u8]) -> Option<Value> {
    if own.rows.contains_key(key) {
        let mut object = parse(&own.view(key, None)?);
        meta::set(&mut object, "resourceVersion", own_version(own.position()));
        return Some(object);
    }
    let row = cached.rows.get(key)?;
    stored::decode(&row.value.text(), row.revision)
}

/// Reads the overlay's file; if it cannot be used, logs a warning and returns nothing.
pub(super) fn read(path: &std::path::Path, seal: &Seal) -> Overlay {
    let decode = |sealed: Vec<u8>| -> Result<Overlay, Box<dyn std::error::Error>> {
        // The seal has vouched for the size in the block.
        let plain = lz4_flex::block::decompress_size_prepended(&seal.open(&sealed)?)?;
        Ok(postcard::from_bytes(&plain)?)
    };
    let why = match sampan_util::bounded::read_file(path, size_limit()).map(decode) {
        Ok(Ok(overlay)) => return overlay,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Overlay::default(),
        Err(error) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
    };
    tracing::warn!(
        path = %path.display(),
        why,
        "the record of what the node has done without a server cannot be used: it goes on from the servers' last state"
    );
    Overlay::default()
}

impl Mirror {
    /// Changes whenever the overlay, a pod, the Node or a Delegation does.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Wakes the watches and the stand-in. Whoever has changed the overlay calls it, if need be after saving that.
    pub(crate) fn announce(&self) {
        self.changes.send_replace(());
    }

    /// The number of the overlay's changes in this run.
    pub(crate) fn position(&self) -> u64 {
        self.own.lock().position()
    }

    /// Whether the node has a version of its own of an object, or hides it.
    pub(crate) fn is_overlaid(&self, resource: &Resource, namespace: &str, name: &str) -> bool {
        stored::key(resource, namespace, name).is_some_and(|key| self.own.lock().rows.contains_key(&key))
    }

    /// Whether the overlay matters to lists and watches at all. On most nodes it never does.
    pub(crate) fn has_overlay(&self) -> bool {
        let own = self.own.lock();
        own.position() > 0 || !own.rows.is_empty()
    }

    /// The objects of a kind that the servers do not have in any version.
    pub(crate) fn only_own(&self, resource: &Resource) -> Vec<Value> {
        let Some(prefix) = stored::prefix(resource, "") else { return Vec::new() };
        let (cached, own) = (self.cached.lock(), self.own.lock());
        let keys = own
            .rows
            .keys()
            .filter(|key| key.starts_with(prefix.as_bytes()) && !cached.rows.contains_key(*key));
        keys.filter_map(|key| view(&cached, &own, key)).collect()
    }

    /// Whether the node has a pod with this UID that the servers lack.
    pub(crate) fn is_unadopted(&self, namespace: &str, name: &str, uid: &str) -> bool {
        let key = format!("{PODS}{namespace}/{name}");
        let (cached, own) = (self.cached.lock(), self.own.lock());
        let served = cached.rows.get(key.as_bytes()).map(|row| parse(&row.value));
        own.rows.contains_key(key.as_bytes()) && served.is_none_or(|pod| ObjectMeta::of(&pod).uid() != uid)
    }

    /// The overlay's changes of a kind after a position, and the new position; `None` if the watch must list again.
    pub(crate) fn changes_after(&self, resource: &Resource, position: u64) -> Option<(Vec<OwnChange>, u64)> {
        let prefix = stored::prefix(resource, "")?;
        let (cached, own) = (self.cached.lock(), self.own.lock());
        let mut found = Vec::new();
        for change in own.changes_after(position)? {
            match change {
                Change::PodsExpired if prefix == PODS => return None,
                Change::Object { key, before } if key.starts_with(prefix.as_bytes()) => {
                    let present = view(&cached, &own, &key);
                    let is_replaced = |before: &Value| {
                        present
                            .as_ref()
                            .is_none_or(|now| ObjectMeta::of(now).uid() != ObjectMeta::of(before).uid())
                    };
                    let mut gone = before.as_ref().map(parse).filter(is_replaced);
                    if let Some(gone) = &mut gone {
                        meta::set(gone, "resourceVersion", own_version(own.position()));
                    }
                    found.push(OwnChange { gone, present });
                }
                _ => {}
            }
        }
        Some((found, own.position()))
    }

    /// Changes the node's version of an object; `None` stands for one that does not exist. Returns the result.
    pub(crate) fn change(
        &self,
        resource: &Resource,
        (namespace, name): (&str, &str),
        change: impl FnOnce(&mut Option<Value>),
    ) -> Option<Value> {
        let key = stored::key(resource, namespace, name)?;
        let (cached, mut own) = (self.cached.lock(), self.own.lock());
        let served = cached.rows.get(&key).map(|row| &row.value);
        let before = own.view(&key, served);
        let mut object = before.as_ref().map(parse);
        change(&mut object);
        if let Some(object) = &mut object {
            meta::remove(object, "resourceVersion");
        }
        let after = object.as_ref().map(pack);
        if before.as_ref().map(parse) == object {
            return view(&cached, &own, &key);
        }
        let (old, new) = (before.as_ref().map(Packed::text), after.as_ref().map(Packed::text));
        let due = contents::urgency(old.as_deref(), new.as_deref());
        let row = match (after, before.clone()) {
            (Some(after), _) => Some(OwnRow::Present(after)),
            (None, _) if served.is_none() && resource.plural == "pods" => None,
            (None, Some(pod)) if resource.plural == "pods" => {
                Some(OwnRow::Removed { pod, is_reported: false })
            }
            (None, _) => Some(OwnRow::Hidden),
        };
        let without_status = |object: Option<Value>| {
            let mut object = object?;
            object.as_object_mut()?.remove("status");
            Some(object)
        };
        if resource.plural == "pods" && without_status(before.as_ref().map(parse)) == without_status(object) {
            // The kubelet has written it, and need not hear of it.
            own.rows.extend(row.map(|row| (key.clone(), row)));
        } else {
            own.set(&key, row, served);
        }
        self.show(&cached, &own, &key);
        let result = view(&cached, &own, &key);
        drop((cached, own));
        // A pod that has ended must not run again after a power cut.
        self.save_own_soon(due.map_or(Duration::ZERO, contents::own_delay));
        result
    }

    /// Gives local clients an object as it looks now.
    pub(super) fn show(&self, cached: &Contents, own: &Overlay, key: &Bytes) {
        let Some(store) = self.store.get() else { return };
        let served = cached.rows.get(key);
        match own.view(key, served.map(|row| &row.value)) {
            Some(text) => store.put(key.clone(), text.text(), None),
            None => store.remove(key),
        }
    }

    /// Hides the servers' new pods in a namespace from now on.
    pub(crate) fn withhold(&self, namespace: &str) {
        self.own.lock().withheld.insert(namespace.to_owned());
    }

    /// The namespaces whose new pods are hidden.
    pub(crate) fn withheld(&self) -> Vec<String> {
        self.own.lock().withheld.iter().cloned().collect()
    }

    /// Ends the kubelet's watch of pods. Returns the position that [`Self::pods_listed`] reaches with its next list.
    pub(crate) fn expire_pods(&self) -> u64 {
        let position = {
            let mut own = self.own.lock();
            own.log(Change::PodsExpired);
            own.position()
        };
        self.announce();
        position
    }

    /// The position at which the last list of pods from a server was requested.
    pub(crate) fn pods_listed(&self) -> &watch::Sender<u64> {
        &self.pods_listed
    }

    /// Goes back to the servers' objects in a namespace. Only the statuses and deletions of their pods stay to be reported.
    pub(crate) fn release(&self, namespace: &str) {
        let (cached, mut own) = (self.cached.lock(), self.own.lock());
        own.withheld.remove(namespace);
        let is_inside = |key: &Bytes| {
            let path = std::str::from_utf8(key).unwrap_or_default();
            path.rsplit('/').nth(1) == Some(namespace)
        };
        let rows: Vec<(Bytes, OwnRow)> = own
            .rows
            .iter()
            .filter(|(key, _)| is_inside(key))
            .map(|(key, row)| (key.clone(), row.clone()))
            .collect();
        for (key, row) in rows {
            let served = cached.rows.get(&key).map(|row| &row.value);
            let uid = |pod: &Packed| ObjectMeta::of(&parse(pod)).uid().to_owned();
            let is_served_pod = match &row {
                OwnRow::Present(pod) | OwnRow::Removed { pod, .. } => {
                    key.starts_with(PODS.as_bytes()) && served.map(uid) == Some(uid(pod))
                }
                OwnRow::Hidden => false,
            };
            if !is_served_pod {
                own.set(&key, None, served);
                self.show(&cached, &own, &key);
            }
        }
        drop((cached, own));
        // After a power cut the node must find the adopted pods among the servers' ones.
        self.save_soon(Duration::ZERO);
        self.announce();
    }

    /// The pods of which the servers have to be told, outside the withheld namespaces.
    pub(crate) fn unreported(&self) -> Vec<Unreported> {
        let own = self.own.lock();
        let is_open =
            |key: &Bytes| pod_namespace(key).is_some_and(|namespace| !own.withheld.contains(namespace));
        let mut found = Vec::new();
        for (key, row) in own.rows.iter().filter(|(key, _)| is_open(key)) {
            let (pod, is_removed) = match row {
                OwnRow::Present(pod) => (parse(pod), false),
                OwnRow::Removed { pod, is_reported: false } => (parse(pod), true),
                _ => continue,
            };
            found.push(Unreported { key: key.clone(), row: row.clone(), pod, is_removed });
        }
        found
    }

    /// The servers have been told of a pod. If it has changed on the node since, it stays to be reported.
    pub(crate) fn reported(&self, told: &Unreported) {
        let (cached, mut own) = (self.cached.lock(), self.own.lock());
        let facts =
            |pod: &Value| (pod.get("status").cloned(), ObjectMeta::of(pod).deletion_grace_period_seconds());
        let served = cached.rows.get(&told.key).map(|row| &row.value);
        let is_served =
            served.is_some_and(|pod| ObjectMeta::of(&parse(pod)).uid() == ObjectMeta::of(&told.pod).uid());
        let is_withheld = pod_namespace(&told.key).is_some_and(|namespace| own.withheld.contains(namespace));
        let next = match own.rows.get(&told.key) {
            _ if is_withheld => return,
            Some(OwnRow::Present(pod)) if !told.is_removed && facts(&parse(pod)) == facts(&told.pod) => None,
            // An event from before its deletion may still be on its way, and must not start it again.
            Some(row @ OwnRow::Removed { pod, .. }) if *row == told.row => {
                is_served.then(|| OwnRow::Removed { pod: pod.clone(), is_reported: true })
            }
            _ => return,
        };
        own.set(&told.key, next, served);
        self.show(&cached, &own, &told.key);
        drop((cached, own));
        self.save_own_soon(contents::WRITE_DELAY);
        self.announce();
    }

    /// A record of the stand-in or of its users.
    pub(crate) fn record(&self, name: &str) -> Option<Bytes> {
        self.own.lock().records.get(name).map(Packed::text)
    }

    /// The names of the records that begin with `prefix`, without it.
    pub(crate) fn record_names(&self, prefix: &str) -> Vec<String> {
        let own = self.own.lock();
        own.records.keys().filter_map(|name| name.strip_prefix(prefix)).map(str::to_owned).collect()
    }

    /// Sets or removes a record. It is written at once.
    pub(crate) fn set_record(&self, name: &str, text: Option<Bytes>) {
        let text = text.map(Packed::from);
        let before = match text.clone() {
            Some(text) => self.own.lock().records.insert(name.to_owned(), text),
            None => self.own.lock().records.remove(name),
        };
        if before != text {
            self.save_own_soon(Duration::ZERO);
        }
    }

    pub(super) fn save_own_soon(&self, within: Duration) {
        let due = Instant::now() + within;
        let mut saving = self.saving.lock();
        if saving.own_due.is_none_or(|scheduled| scheduled > due) {
            saving.own_due = Some(due);
            self.wake.notify_one();
        }
    }

    /// Writes the overlay's file if its content would change.
    pub(crate) async fn save_own(self: &Arc<Self>) -> Result<(), AgentError> {
        let mut written = self.own_written.lock().await;
        self.saving.lock().own_due = None;
        let overlay = self.own.lock().to_save();
        let failed = |source| AgentError::File { path: self.own_path.clone(), source };
        let plain = postcard::to_vec(&overlay).map_err(|error| failed(std::io::Error::other(error)))?;
        let hash = std::hash::BuildHasher::hash_one(&self.hasher, &plain);
        if *written == hash {
            return Ok(());
        }
        let mirror = Arc::clone(self);
        let write = move || {
            let packed = lz4_flex::block::compress_prepend_size(&plain);
            file::replace_private(&mirror.own_path, &mirror.seal.seal(packed).map_err(std::io::Error::other)?)
        };
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into())).map_err(failed)?;
        *written = hash;
        Ok(())
    }
}
