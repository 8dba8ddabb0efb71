//! Messages on disk in the format of an outbox, for a program that takes them out itself.

use std::io;
use std::path::Path;

use super::Outbox;
use crate::mqtt::wire::{self, Packet};
use crate::mqtt::{Message, Version, WhenFull};

/// A queue of messages in a directory of its own. It holds no message in memory, and no file open between calls.
pub struct Queue(Outbox);

impl Queue {
    /// Opens or creates a queue for at most `capacity` bytes.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn open(folder: &Path, capacity: u64) -> io::Result<Self> {
        Ok(Self(Outbox { head_file: None, ..Outbox::open(folder, capacity)? }))
    }

    /// Adds all messages or none, with one sync; they are on the disk when this returns.
    ///
    /// # Errors
    /// `InvalidInput` for a message that MQTT does not allow, `StorageFull`, and the disk's errors.
    pub fn push(&mut self, messages: &[&Message]) -> io::Result<()> {
        let encode = |message: &&Message| Ok(Packet::publish(Version::V5, message, 0)?.encode());
        let records = messages.iter().map(encode).collect::<io::Result<Vec<_>>>()?;
        let pushed = self.0.push(&records, WhenFull::Refuse);
        self.0.head_file = None;
        pushed
    }

    /// The oldest message. Damaged records before it are logged and removed.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn first(&mut self) -> io::Result<Option<Message>> {
        while !self.is_empty() {
            let (record, next) = self.0.read(self.0.head)?;
            let packet =
                record.and_then(|mut bytes| Packet::take(&mut bytes, wire::MAX_PACKET_BYTES).ok()?);
            if let Some((message, _)) = packet.and_then(|packet| packet.message(Version::V5)) {
                return Ok(Some(message));
            }
            log::error!("skipped {} damaged bytes in {}", next - self.0.head, self.0.folder.display());
            self.remove_before(next);
        }
        Ok(None)
    }

    /// Removes the oldest message. It may be back after a power failure.
    ///
    /// # Errors
    /// The disk's errors.
    pub fn pop(&mut self) -> io::Result<()> {
        if !self.is_empty() {
            let (_, next) = self.0.read(self.0.head)?;
            self.remove_before(next);
        }
        Ok(())
    }

    /// Whether no record is left.
    pub fn is_empty(&self) -> bool {
        self.0.head >= self.0.end
    }

    /// The bytes of the records on the disk, with the removed ones whose space is not free yet.
    pub fn disk_bytes(&self) -> u64 {
        self.0.segments.first().map_or(0, |first| self.0.end - first)
    }

    fn remove_before(&mut self, position: u64) {
        self.0.remove_before(position);
        self.0.head_file = None;
    }
}
