//! [`Notes`]: the notes that this node posts and those of its neighbours, and their format on a stream.
//!
//! Each message has all of a node's notes, so a reader never sees half of a change, and needs no history.
//!
//! A note is the latest value of a topic, and is kept in memory only.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sampan_transport::frame::{self, FrameError};
use sampan_transport::{Connection, Stream};
use tokio::sync::watch;

/// The maximum size of a note, in bytes.
const MAX_NOTE: usize = 128 << 10;
/// The maximum size of a message with all notes of a node, in bytes.
const MAX_MESSAGE: usize = 4 * MAX_NOTE;
/// The maximum number of a neighbour's topics that are kept.
const MAX_TOPICS: usize = 16;

/// The notes of one node by their topics, or those of one topic by their nodes.
pub(super) type NoteMap = BTreeMap<String, Bytes>;

/// See the module's description. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Notes {
    posted: watch::Sender<NoteMap>,
    received: Arc<Mutex<Received>>,
}

#[derive(Default)]
struct Received {
    by_node: BTreeMap<String, NoteMap>,
    /// The topics that have had a reader.
    by_topic: HashMap<&'static str, watch::Sender<NoteMap>>,
}

impl Notes {
    /// Replaces this node's note of a topic. One that is too large withdraws the earlier one, which is no longer true.
    pub(crate) fn post(&self, topic: &'static str, note: Bytes) {
        self.posted.send_if_modified(|posted| {
            if note.len() > MAX_NOTE {
                tracing::warn!(
                    topic,
                    bytes = note.len(),
                    "a note for the site's other nodes is too large to send"
                );
                return posted.remove(topic).is_some();
            }
            posted.insert(topic.to_owned(), note.clone()) != Some(note)
        });
    }

    /// The neighbours' notes of a topic.
    pub(crate) fn subscribe(&self, topic: &'static str) -> watch::Receiver<NoteMap> {
        let Received { by_node, by_topic } = &mut *self.received.lock();
        by_topic.entry(topic).or_insert_with(|| watch::Sender::new(of_topic(by_node, topic))).subscribe()
    }

    /// Replaces all notes of a neighbour; `None` when it is no longer heard.
    pub(super) fn set_received(&self, node: &str, notes: Option<NoteMap>) {
        let Received { by_node, by_topic } = &mut *self.received.lock();
        match notes {
            Some(notes) => by_node.insert(node.to_owned(), notes.into_iter().take(MAX_TOPICS).collect()),
            None => by_node.remove(node),
        };
        for (topic, readers) in by_topic {
            let current = of_topic(by_node, topic);
            readers.send_if_modified(|held| std::mem::replace(held, current) != *held);
        }
    }

    /// Sends this node's notes, now and after each change, until the stream or its connection ends.
    pub(super) async fn send(self, mut stream: Stream, connection: Connection) {
        let mut posted = self.posted.subscribe();
        let sending = async {
            loop {
                let notes = posted.borrow_and_update().clone();
                if let Err(error) = frame::write(&mut stream, &notes, MAX_MESSAGE).await {
                    let error: &dyn std::error::Error = &error;
                    return tracing::debug!(peer = %connection.peer(), error, "failed to send notes");
                }
                // It cannot fail: `self` holds the sender.
                drop(posted.changed().await);
            }
        };
        tokio::select! {
            () = sending => {}
            _ = connection.closed() => {}
        }
    }
}

/// Reads a neighbour's next message; `None` when the stream has ended.
pub(super) async fn read(stream: &mut Stream) -> Result<Option<NoteMap>, FrameError> {
    frame::read(stream, MAX_MESSAGE).await
}

fn of_topic(by_node: &BTreeMap<String, NoteMap>, topic: &str) -> NoteMap {
    by_node.iter().filter_map(|(node, notes)| Some((node.clone(), notes.get(topic)?.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_that_is_too_large_withdraws_the_earlier_one() {
        let notes = Notes::default();
        notes.post("pods", vec![0; MAX_NOTE].into());
        assert!(notes.posted.borrow().contains_key("pods"));
        notes.post("pods", vec![0; MAX_NOTE + 1].into());
        assert!(notes.posted.borrow().is_empty());
    }

    #[test]
    fn a_reader_is_woken_only_by_its_own_topic() {
        let notes = Notes::default();
        let message =
            |jobs: &'static str| Some([("pods".into(), "a".into()), ("jobs".into(), jobs.into())].into());
        notes.set_received("near", message("1"));
        let pods = notes.subscribe("pods");
        assert_eq!(pods.borrow()["near"], "a");
        notes.set_received("near", message("2"));
        assert!(!pods.has_changed().unwrap());
        notes.set_received("near", None);
        assert!(pods.has_changed().unwrap() && pods.borrow().is_empty());
    }
}
