//! The messages that a session has stored on the node, one file each. All functions block.
//!
//! A file has a byte for its format, the message, and a CRC-32 of both. It gets its name after it is synced, so a crash
//! leaves only temporary files, whose messages were not acknowledged.

use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use sampan_mqtt_delivery::inbox::{FileId, Key, Summary};
use sampan_mqtt_wire::{MAX_PACKET_BYTES, Message, Packet, Properties, Version};
use sampan_util::file::{self, AtomicFile, Durability, Mode};
use sampan_util::{bounded, kept};

use super::files::{list, path};
use super::sessions::{Claim, Usage};

/// The format of a message that was in memory. One that was too large for it is its packet, after the number of its
/// version of MQTT.
const FIELDS: u8 = 1;
/// The bytes of a file beside its message.
const FRAME_BYTES: usize = 5;
/// By how much a file may exceed the packet of its message.
const SLACK_BYTES: usize = 64;
const DAMAGED_FILE: &str = "message.damaged";
const READ_ATTEMPTS: usize = 3;

/// Topic, payload, content type, response topic and correlation data.
type Fields = (String, Vec<u8>, Option<String>, Option<String>, Option<Vec<u8>>);

/// What a directory holds under a number.
pub(super) enum Found {
    /// A message, and whether the handler's filters select it.
    Message { summary: Summary, is_wanted: bool },
    /// A message that is too large for the container.
    TooLarge,
    /// A file that cannot be read now. It stays for a later container.
    Unreadable(io::Error),
    /// A file whose content is wrong. It is removed.
    Damaged,
}

/// See the module's description.
pub(super) struct Spool {
    claim: Arc<Claim>,
    last: AtomicU64,
    max_message_bytes: usize,
}

/// A message that is being written. It has its place in the store from the start.
pub(super) struct Draft {
    id: FileId,
    file: AtomicFile,
    checksum: crc32fast::Hasher,
    reservation: Reservation,
    /// How many bytes of it are still to come.
    pub missing: usize,
}

/// Returns its place to the store when it is dropped.
struct Reservation(Arc<Claim>, Usage);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}

fn report_damage(directory: &Path) {
    let path = directory.join(DAMAGED_FILE);
    if path.exists() {
        kept::lost(&path, "it is unreadable, or does not match its checksum");
    }
}

impl Spool {
    /// Opens the store of a session; returns it with its messages, the oldest first.
    pub(super) fn open(claim: Arc<Claim>, max_message_bytes: usize) -> io::Result<(Self, Vec<FileId>)> {
        report_damage(&claim.directory);
        let files = list(&claim.directory)?;
        claim.set_usage(files.iter().map(|(_, size)| Usage::of_file(*size)).sum());
        let last = AtomicU64::new(files.last().map_or(0, |(id, _)| id.0));
        Ok((Self { claim, last, max_message_bytes }, files.into_iter().map(|(id, _)| id).collect()))
    }

    fn next_id(&self) -> FileId {
        FileId(self.last.fetch_add(1, Relaxed) + 1)
    }

    /// Reads a message for its summary.
    pub(super) fn inspect(&self, id: FileId, is_wanted: impl Fn(&str) -> bool) -> Found {
        match self.load(id) {
            Ok(Some(message)) => {
                Found::Message { summary: Summary::of(&message), is_wanted: is_wanted(&message.topic) }
            }
            Ok(None) => Found::Damaged,
            Err(error) if error.kind() == ErrorKind::FileTooLarge => Found::TooLarge,
            Err(error) => Found::Unreadable(error),
        }
    }

    /// Reads a message; `None` if its file is missing, or is damaged and has been set aside.
    pub(super) fn load(&self, id: FileId) -> io::Result<Option<Message>> {
        let path = path(&self.claim.directory, id);
        // A read error or a wrong bit may pass.
        for _ in 0..READ_ATTEMPTS {
            match bounded::read_file(&path, (self.max_message_bytes + SLACK_BYTES) as u64).map(decode) {
                Ok(Some(message)) => return Ok(Some(message)),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) if !kept::is_media_error(&error) => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        self.set_aside(&path)?;
        Ok(None)
    }

    /// Keeps a damaged file in place of the last such one. The loss is reported until the user removes it.
    fn set_aside(&self, path: &Path) -> io::Result<()> {
        let size = path.metadata().map_or(0, |file| file.len());
        std::fs::rename(path, self.claim.directory.join(DAMAGED_FILE))?;
        self.claim.release(Usage::of_file(size));
        report_damage(&self.claim.directory);
        Ok(())
    }

    /// Stores messages until one fails; returns those that are on the disk, and the error.
    pub(super) fn store(&self, batch: &[(Key, Arc<Message>)]) -> (Vec<(Key, FileId)>, io::Result<()>) {
        let mut files = Vec::new();
        let written = batch.iter().try_for_each(|(key, message)| {
            let Message { topic, payload, properties: more, .. } = &**message;
            let fields = (topic, payload, &more.content_type, &more.response_topic, &more.correlation_data);
            let bytes = postcard::to_vec(&fields).map_err(io::Error::other)?;
            let mut draft = self.draft(FIELDS, bytes.len())?;
            draft.append(&bytes)?;
            files.push((*key, draft.commit()?));
            Ok(())
        });
        match self.sync(files.iter().map(|(_, id)| *id)) {
            Ok(()) => (files, written),
            Err(error) => (Vec::new(), Err(error)),
        }
    }

    /// Begins to store a PUBLISH of this size while it arrives.
    pub(super) fn begin(&self, version: Version, size: usize) -> io::Result<Draft> {
        self.draft(version as u8, size)
    }

    /// Completes that.
    pub(super) fn finish(&self, draft: Draft) -> io::Result<FileId> {
        let id = draft.commit()?;
        self.sync([id].into_iter())?;
        Ok(id)
    }

    fn draft(&self, format: u8, size: usize) -> io::Result<Draft> {
        let id = self.next_id();
        let usage = Usage::of_file((size + FRAME_BYTES) as u64);
        self.claim.reserve(usage)?;
        let reservation = Reservation(self.claim.clone(), usage);
        // Without its record, no later container would know whose messages these are.
        self.claim.save()?;
        let file = AtomicFile::create(&path(&self.claim.directory, id), Mode::PRIVATE)?;
        let mut draft =
            Draft { id, file, checksum: crc32fast::Hasher::new(), reservation, missing: size + 1 };
        draft.append(&[format])?;
        Ok(draft)
    }

    /// Makes the names of new files durable, or else removes them.
    fn sync(&self, files: impl ExactSizeIterator<Item = FileId>) -> io::Result<()> {
        if files.len() == 0 {
            return Ok(());
        }
        let synced = file::sync_directory(&self.claim.directory);
        if synced.is_err() {
            for id in files {
                self.remove(id);
            }
        }
        synced
    }

    /// Removes a message. If that fails or a crash undoes it, a later container handles the message again.
    pub(super) fn remove(&self, id: FileId) {
        let path = path(&self.claim.directory, id);
        if let Ok(metadata) = std::fs::metadata(&path)
            && std::fs::remove_file(path).is_ok()
        {
            self.claim.release(Usage::of_file(metadata.len()));
        }
    }

    /// Moves the messages of another session here; returns those that have arrived, and the error.
    pub(super) fn take_over(&self, other: &Claim) -> (Vec<FileId>, io::Result<()>) {
        let mut moved = Vec::new();
        let result = list(&other.directory).and_then(|files| {
            for (old, size) in files {
                self.claim.save()?;
                let id = self.next_id();
                std::fs::rename(path(&other.directory, old), path(&self.claim.directory, id))?;
                other.transfer(Usage::of_file(size), &self.claim);
                moved.push(id);
            }
            other.set_usage(Usage::default());
            if moved.is_empty() { Ok(()) } else { file::sync_directory(&self.claim.directory) }
        });
        (moved, result)
    }
}

impl Draft {
    /// Writes the next bytes.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.missing = self.missing.saturating_sub(bytes.len());
        self.file.file().write_all(bytes)
    }

    fn commit(mut self) -> io::Result<FileId> {
        self.file.commit_with(&self.checksum.finalize().to_le_bytes(), Durability::Content)?;
        // The file now occupies the reserved space, so dropping the reservation must release nothing.
        self.reservation.1 = Usage::default();
        Ok(self.id)
    }
}

fn decode(mut bytes: Vec<u8>) -> Option<Message> {
    let (content, checksum) = bytes.split_last_chunk()?;
    if crc32fast::hash(content).to_le_bytes() != *checksum {
        return None;
    }
    let (&format, rest) = content.split_first()?;
    if format == FIELDS {
        let (topic, payload, content_type, response_topic, correlation_data): Fields =
            postcard::from_bytes(rest).ok()?;
        let properties =
            Properties { content_type, response_topic, correlation_data, ..Properties::default() };
        return Some(Message { properties, ..Message::new(topic, payload) });
    }
    let version = [Version::V311, Version::V5].into_iter().find(|version| *version as u8 == format)?;
    bytes.remove(0);
    let packet = Packet::take(&mut bytes, MAX_PACKET_BYTES).ok()??;
    drop(bytes);
    Some(packet.message(version)?.0)
}
