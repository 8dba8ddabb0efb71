//! The readings that an output has not delivered: in memory while the broker still has them, and in a queue on the disk
//! once they must be acknowledged before they can be delivered. Those on the disk are the older ones.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::{fs, io};

use sampan_guest::mqtt::{Message, Queue};

use crate::binary::{Reader, Writer};

/// What a reading takes in memory beyond its bytes.
const ENTRY_BYTES: usize = 48;
/// A record of the queue takes no further reading once it has this size.
const RECORD_BYTES: usize = 64 << 10;
/// Names the format of the queue's records, which are messages.
const RECORD_TOPIC: &str = "readings/1";

pub struct Entry {
    /// The number of the message that it came from.
    pub sequence: u64,
    /// An encoded reading.
    pub bytes: Box<[u8]>,
}

pub struct Backlog {
    memory: VecDeque<Entry>,
    memory_bytes: usize,
    /// What is left of the queue's first record.
    loaded: VecDeque<Entry>,
    /// `None` while it cannot be opened.
    queue: Option<Queue>,
    directory: PathBuf,
    capacity: u64,
    /// Whether a damaged part of the queue was skipped, until the caller resets it.
    pub has_lost: bool,
}

impl Backlog {
    pub fn open(directory: &Path, capacity: u64) -> Self {
        let queue = Queue::open(directory, capacity)
            .inspect_err(|error| log::error!("failed to open the queue {}: {error}", directory.display()))
            .ok();
        Self {
            memory: VecDeque::new(),
            memory_bytes: 0,
            loaded: VecDeque::new(),
            queue,
            directory: directory.to_owned(),
            capacity,
            has_lost: false,
        }
    }

    pub fn push(&mut self, entry: Entry) {
        self.memory_bytes += ENTRY_BYTES + entry.bytes.len();
        self.memory.push_back(entry);
    }

    pub fn memory_count(&self) -> usize {
        self.memory.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The oldest message that must not be acknowledged yet.
    pub fn first_unsafe(&self) -> Option<u64> {
        self.memory.front().map(|entry| entry.sequence)
    }

    pub fn has_stored(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| !queue.is_empty())
    }

    /// The oldest readings, or some of them.
    pub fn front(&mut self) -> io::Result<&VecDeque<Entry>> {
        while let Some(queue) = &mut self.queue
            && self.loaded.is_empty()
            && !queue.is_empty()
        {
            // The queue only logs the damage that it skips. Nothing else moves its head during a read.
            let head = || fs::read(self.directory.join("head")).ok();
            let before = head();
            let record = queue.first();
            self.has_lost |= head() != before;
            let Some(record) = record? else { break };
            let mut reader = Reader(&record.payload);
            while let Some(bytes) = reader.bytes() {
                self.loaded.push_back(Entry { sequence: 0, bytes: bytes.into() });
            }
            if self.loaded.is_empty() {
                queue.pop()?;
            }
        }
        Ok(if self.loaded.is_empty() { &self.memory } else { &self.loaded })
    }

    /// Removes the readings at these rising places of [`Backlog::front`].
    pub fn remove(&mut self, places: &[usize]) {
        let is_stored = !self.loaded.is_empty();
        let entries = if is_stored { &mut self.loaded } else { &mut self.memory };
        for (removed, place) in places.iter().enumerate() {
            if let Some(entry) = entries.remove(place - removed)
                && !is_stored
            {
                self.memory_bytes -= ENTRY_BYTES + entry.bytes.len();
            }
        }
        if is_stored
            && self.loaded.is_empty()
            && let Some(Err(error)) = self.queue.as_mut().map(Queue::pop)
        {
            log::warn!(
                "failed to advance the queue {}, so readings are repeated: {error}",
                self.directory.display()
            );
        }
    }

    /// Moves what is in memory to the disk. After an error, a part may have moved.
    pub fn spill(&mut self) -> io::Result<()> {
        let queue = match &mut self.queue {
            Some(queue) => queue,
            closed => closed.insert(Queue::open(&self.directory, self.capacity)?),
        };
        while !self.memory.is_empty() {
            let mut record = Writer::default();
            let mut count = 0;
            for entry in &self.memory {
                record.bytes(&entry.bytes);
                count += 1;
                // A small queue has no room for a large record.
                if record.0.len() as u64 >= (RECORD_BYTES as u64).min(self.capacity / 8) {
                    break;
                }
            }
            queue.push(&[&Message::new(RECORD_TOPIC, record.0)])?;
            for entry in self.memory.drain(..count) {
                self.memory_bytes -= ENTRY_BYTES + entry.bytes.len();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(backlog: &mut Backlog, sequence: u64, text: &str) {
        backlog.push(Entry { sequence, bytes: text.as_bytes().into() });
    }

    fn drain(backlog: &mut Backlog) -> Vec<String> {
        let mut all = Vec::new();
        while let Some(entry) = backlog.front().unwrap().front() {
            all.push(String::from_utf8(entry.bytes.to_vec()).unwrap());
            backlog.remove(&[0]);
        }
        all
    }

    #[test]
    fn spilled_readings_are_safe_come_first_and_outlast_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut backlog = Backlog::open(directory.path(), 1 << 20);
        push(&mut backlog, 1, "a");
        push(&mut backlog, 2, "b");
        assert_eq!(backlog.first_unsafe(), Some(1));
        backlog.spill().unwrap();
        assert_eq!((backlog.first_unsafe(), backlog.memory_bytes()), (None, 0));

        let mut backlog = Backlog::open(directory.path(), 1 << 20);
        push(&mut backlog, 1, "c");
        assert_eq!(drain(&mut backlog), ["a", "b", "c"]);
        assert!(!backlog.has_lost && !backlog.has_stored());
    }

    #[test]
    fn what_a_full_queue_does_not_take_stays_unsafe() {
        let directory = tempfile::tempdir().unwrap();
        let mut backlog = Backlog::open(directory.path(), 1000);
        for sequence in 1..=3 {
            push(&mut backlog, sequence, &"x".repeat(400));
        }
        assert_eq!(backlog.spill().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(backlog.first_unsafe(), Some(3));
        assert_eq!(drain(&mut backlog).len(), 3);
    }

    #[test]
    fn a_damaged_record_is_noticed_and_costs_only_itself() {
        let directory = tempfile::tempdir().unwrap();
        let mut backlog = Backlog::open(directory.path(), 1 << 20);
        for text in ["first", "second"] {
            push(&mut backlog, 1, text);
            backlog.spill().unwrap();
        }
        let segment = directory.path().join(format!("{:020}.log", 0));
        let mut bytes = fs::read(&segment).unwrap();
        bytes[12] ^= 0xff;
        fs::write(&segment, bytes).unwrap();
        let mut backlog = Backlog::open(directory.path(), 1 << 20);
        assert_eq!(drain(&mut backlog), ["second"]);
        assert!(backlog.has_lost);
    }
}
