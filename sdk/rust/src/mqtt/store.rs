//! Messages on disk: the outbox, and beside it the messages that the broker has rejected.
//!
//! A record is the time of publishing in Unix seconds, then a packet of MQTT 5.

use std::io;
use std::path::PathBuf;

use super::outbox::Outbox;
use super::problems::Counters;
use super::wire::{self, Packet};
use super::{Message, Options, Qos, Version, WhenFull};

/// About so many bytes of rejected messages return to the outbox with one sync.
const GROUP_BYTES: usize = 64 << 10;
/// The note on the rejected messages while one of them was set aside without proof.
const UNPROVEN: [u8; 1] = [1];

pub(super) struct Store {
    pub outbox: Outbox,
    /// `None` until the first message is set aside.
    rejected: Option<Outbox>,
    rejected_folder: PathBuf,
    rejected_capacity: u64,
    max_packet_bytes: u32,
    when_full: WhenFull,
    /// Bytes that a full outbox dropped, and that are not reported yet.
    pub dropped: u64,
    /// All bytes that it has dropped.
    dropped_in_all: u64,
    /// How many damaged stretches were skipped.
    pub damaged: u64,
}

impl Store {
    pub(super) fn open(options: &Options) -> io::Result<Self> {
        let (rejected_folder, max_packet_bytes) =
            (options.outbox.join("rejected"), options.max_packet_bytes.min(wire::MAX_PACKET_BYTES));
        let rejected_capacity =
            (options.outbox_bytes / 8).max(options.outbox_bytes.min(u64::from(max_packet_bytes) + 16));
        Ok(Self {
            outbox: Outbox::open(&options.outbox, options.outbox_bytes)?,
            // Trouble with it must not prevent a start. It is opened again, and reported, when it is needed.
            rejected: rejected_folder
                .exists()
                .then(|| Outbox::open(&rejected_folder, rejected_capacity).ok())
                .flatten(),
            rejected_folder,
            rejected_capacity,
            max_packet_bytes,
            when_full: options.when_full,
            dropped: 0,
            dropped_in_all: 0,
            damaged: 0,
        })
    }

    pub(super) fn backlog(&self) -> u64 {
        self.outbox.end() - self.outbox.head()
    }

    pub(super) fn rejected_bytes(&self) -> u64 {
        self.rejected.as_ref().map_or(0, |rejected| rejected.end() - rejected.head())
    }

    pub(super) fn counters(&self) -> Counters {
        Counters {
            damaged: self.damaged,
            rejected_bytes: self.rejected_bytes(),
            dropped_bytes: self.dropped_in_all,
            head: self.outbox.head(),
            end: self.outbox.end(),
        }
    }

    fn encode(&self, messages: &[Message], now: u64) -> io::Result<Vec<Vec<u8>>> {
        let records = messages.iter().map(|message| {
            let packet = Packet::publish(Version::V5, message, 0)?;
            if packet.size() > self.max_packet_bytes as usize {
                return Err(wire::invalid(format!(
                    "the message is larger than {} bytes",
                    self.max_packet_bytes
                )));
            }
            Ok([now.to_le_bytes().as_slice(), &packet.encode()].concat())
        });
        records.collect()
    }

    /// Adds all messages without writing them, if that is possible. An exactly-once delivery needs its state on the disk.
    pub(super) fn defer(&mut self, messages: &[Message], now: u64) -> bool {
        messages.iter().all(|message| message.qos != Qos::ExactlyOnce)
            && self.encode(messages, now).is_ok_and(|records| self.outbox.defer(&records))
    }

    /// Stores all messages or none.
    pub(super) fn publish(&mut self, messages: &[Message], now: u64) -> io::Result<()> {
        let (records, head) = (self.encode(messages, now)?, self.outbox.head());
        let pushed = self.outbox.push(&records, self.when_full);
        self.dropped += self.outbox.head() - head;
        self.dropped_in_all += self.outbox.head() - head;
        pushed
    }

    /// The message at a position with what is left of its expiry, or `None` if it is damaged; and the next position.
    pub(super) fn read(&self, position: u64, now: u64) -> io::Result<(Option<Message>, u64)> {
        let (record, next) = self.outbox.read(position)?;
        Ok((record.and_then(|record| restore(&record, now)), next))
    }

    /// Copies the message at a position to the rejected ones.
    pub(super) fn set_aside(&mut self, position: u64) -> io::Result<()> {
        let (record, _) = self.outbox.read(position)?;
        let rejected = match &mut self.rejected {
            Some(rejected) => rejected,
            None => self.rejected.insert(Outbox::open(&self.rejected_folder, self.rejected_capacity)?),
        };
        rejected.push(record.as_slice(), WhenFull::Refuse)
    }

    /// Records that the broker may have failed at all messages, not only at the one that was set aside last.
    pub(super) fn mark_unproven(&mut self) {
        if let Some(rejected) = self.rejected.as_mut().filter(|rejected| rejected.head() < rejected.end()) {
            rejected.set_note(UNPROVEN.to_vec());
        }
    }

    /// The broker has recovered, and has taken the message at a position. The rejected messages return if one of them was
    /// set aside without proof.
    pub(super) fn retry_unproven(&mut self, taken: u64) {
        if self.rejected.as_ref().is_none_or(|rejected| rejected.note() != UNPROVEN) {
            return;
        }
        // They follow newer messages of that topic. The newest is repeated behind them, so that the topic ends with it.
        let newest = self.newest_of_topic(taken);
        let returned =
            self.retry_rejected().and_then(|_| newest.map_or(Ok(()), |newest| self.outbox.repeat(newest)));
        if let Err(error) = returned {
            log::warn!("failed to send again the messages that were set aside: {error}");
            self.mark_unproven();
        }
    }

    /// The position of the last message with the topic of the one at `first`, if it may arrive twice.
    fn newest_of_topic(&self, first: u64) -> Option<u64> {
        let (message, mut position) = self.read(first, 0).ok()?;
        let message = message?;
        let mut newest = (first, message.qos);
        while position < self.outbox.end() {
            let (later, next) = self.read(position, 0).ok()?;
            if let Some(later) = later.filter(|later| later.topic == message.topic) {
                newest = (position, later.qos);
            }
            position = next;
        }
        let (position, qos) = newest;
        (qos == Qos::AtLeastOnce).then_some(position)
    }

    /// Moves the rejected messages to the end of the outbox, and returns their number.
    pub(super) fn retry_rejected(&mut self) -> io::Result<u64> {
        if self.rejected.is_none() && self.rejected_folder.exists() {
            self.rejected = Some(Outbox::open(&self.rejected_folder, self.rejected_capacity)?);
        }
        let mut count = 0;
        while let Some(rejected) = self.rejected.as_mut().filter(|rejected| rejected.head() < rejected.end())
        {
            let (mut records, mut position) = (Vec::new(), rejected.head());
            let mut losses = Vec::new();
            while position < rejected.end() && position - rejected.head() < GROUP_BYTES as u64 {
                let (record, next) = rejected.read(position)?;
                match record {
                    Some(record) => records.push(record),
                    None => losses.push(rejected.describe_damage(position, next)),
                }
                position = next;
            }
            self.outbox.push(&records, WhenFull::Refuse)?;
            rejected.remove_before(position);
            for loss in losses {
                log::error!("skipped {loss}");
                self.damaged += 1;
            }
            count += records.len() as u64;
        }
        Ok(count)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.outbox.write_deferred() {
            log::error!("failed to write the last messages to the outbox, so they are lost: {error}");
        }
    }
}

fn restore(record: &[u8], now: u64) -> Option<Message> {
    let (stored, packet) = record.split_first_chunk()?;
    let (mut message, _) = Packet::take(&mut packet.to_vec(), u32::MAX).ok()??.message(Version::V5)?;
    let waited = now.saturating_sub(u64::from_le_bytes(*stored)).try_into().unwrap_or(u32::MAX);
    message.properties.expiry = message.properties.expiry.map(|seconds| seconds.saturating_sub(waited));
    Some(message)
}
