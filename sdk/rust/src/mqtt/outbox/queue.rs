//! Messages on disk in the format of an outbox, for a program that takes them out itself.

use std::path::Path;
use std::{fs, io};

use super::Outbox;
use super::head::HEAD;
use super::read::BadPage;
use crate::mqtt::wire::{self, Packet};
use crate::mqtt::{Message, Version, WhenFull};

/// A queue of messages in a directory of its own. It holds no message in memory, and no file open between calls.
pub struct Queue {
    outbox: Outbox,
    damaged: u64,
}

fn decode(mut record: Vec<u8>) -> Option<Message> {
    let packet = Packet::take(&mut record, wire::MAX_PACKET_BYTES).ok()??;
    packet.message(Version::V5).map(|(message, _)| message)
}

impl Queue {
    /// Opens or creates a queue for at most `capacity` bytes.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn open(folder: &Path, capacity: u64) -> io::Result<Self> {
        let outbox = Outbox { head_file: None, ..Outbox::open(folder, capacity)? };
        Ok(Self { outbox, damaged: 0 })
    }

    /// Removes the directory of a queue that is not open.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn remove(directory: &Path) -> io::Result<()> {
        // If only `head` outlasted a crash, the next start would report the records as lost.
        match fs::remove_file(directory.join(HEAD)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs::remove_dir_all(directory),
        }
    }

    /// Adds all messages or none, with one sync; they are on the disk when this returns.
    ///
    /// # Errors
    /// `InvalidInput` for a message that MQTT does not allow, `StorageFull`, and the disk's errors.
    pub fn push(&mut self, messages: &[&Message]) -> io::Result<()> {
        let encode = |message: &&Message| Ok(Packet::publish(Version::V5, message, 0)?.encode());
        let records = messages.iter().map(encode).collect::<io::Result<Vec<_>>>()?;
        let pushed = self.outbox.push(&records, WhenFull::Refuse);
        self.outbox.head_file = None;
        pushed
    }

    /// The oldest message. Damaged records before it are logged and removed.
    ///
    /// # Errors
    /// The disk's errors. A record that fails three calls over 30 seconds counts as damaged.
    pub fn first(&mut self) -> io::Result<Option<Message>> {
        while !self.is_empty() {
            let (record, next) = self.outbox.read(self.outbox.head)?;
            if let Some(message) = record.and_then(decode) {
                return Ok(Some(message));
            }
            self.record_damage(next);
            self.remove_before(next);
        }
        Ok(None)
    }

    /// The oldest message that can be read at the moment. Nothing is removed.
    ///
    /// # Errors
    /// The disk's errors, except those of the medium.
    pub fn first_readable(&self) -> io::Result<Option<Message>> {
        let mut position = self.outbox.head;
        while position < self.outbox.end {
            let (record, next) = self.outbox.read_entry(position, BadPage::Skip)?;
            if let Some(message) = record.and_then(decode) {
                return Ok(Some(message));
            }
            position = next;
        }
        Ok(None)
    }

    /// Removes the oldest message. It may be back after a power failure.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn pop(&mut self) -> io::Result<()> {
        if !self.is_empty() {
            let (record, next) = self.outbox.read(self.outbox.head)?;
            if record.is_none() {
                self.record_damage(next);
            }
            self.remove_before(next);
        }
        Ok(())
    }

    /// Whether no record is left.
    pub fn is_empty(&self) -> bool {
        self.outbox.head >= self.outbox.end
    }

    /// The bytes of the records on the disk, with the removed ones whose space is not free yet.
    pub fn disk_bytes(&self) -> u64 {
        self.outbox.segments.first().map_or(0, |first| self.outbox.end - first)
    }

    /// How many damaged parts were skipped since the queue was opened. Each held at least one message.
    pub fn damaged(&self) -> u64 {
        self.damaged
    }

    fn record_damage(&mut self, until: u64) {
        log::error!("skipped {}", self.outbox.describe_damage(self.outbox.head, until));
        self.damaged += 1;
    }

    fn remove_before(&mut self, position: u64) {
        self.outbox.remove_before(position);
        self.outbox.head_file = None;
    }
}
