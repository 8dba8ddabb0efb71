//! The messages that are set aside on the volume, so that they can be acknowledged before they are handled. Each topic
//! has a queue in a numbered directory, which is removed when it is empty.

use std::path::{Path, PathBuf};
use std::{fs, io};

use log::{error, warn};
use sampan_guest::mqtt::{Message, Queue};
use sampan_mqtt_delivery::inbox::{FileId, Summary};

/// What the directory and the files of a queue take on the disk beside its records.
const QUEUE_BYTES: u64 = 12 << 10;

pub struct Spool {
    directory: PathBuf,
    max_bytes: u64,
    max_topics: usize,
    /// Oldest first. A topic has two if a power failure has brought a removed one back.
    queues: Vec<Stored>,
    last_number: u64,
    /// Whether messages were lost or left unread since this was last reset.
    pub has_damage: bool,
}

struct Stored {
    number: u64,
    topic: String,
    queue: Queue,
}

impl Spool {
    /// Finds the queues of earlier containers. One that cannot be read is left for the next start.
    pub fn open(directory: PathBuf, max_bytes: u64, max_topics: usize) -> io::Result<Self> {
        let mut numbers = Vec::new();
        if directory.try_exists()? {
            for entry in fs::read_dir(&directory)? {
                numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
            }
        }
        numbers.sort_unstable();
        let last_number = numbers.last().copied().unwrap_or(0);
        let mut spool =
            Self { directory, max_bytes, max_topics, queues: Vec::new(), last_number, has_damage: false };
        for number in numbers {
            let path = spool.path(number);
            match open_queue(&path, max_bytes, &mut spool.has_damage) {
                Ok((Some(Message { topic, .. }), queue)) => {
                    spool.queues.push(Stored { number, topic, queue })
                }
                Ok((None, _)) => spool.remove(number),
                Err(why) => {
                    error!(target: "js", "failed to read the messages in {}: {why}", path.display());
                    spool.has_damage = true;
                }
            }
        }
        Ok(spool)
    }

    /// The queues with their topics, the oldest first.
    pub fn queues(&self) -> impl Iterator<Item = (FileId, &str)> {
        self.queues.iter().map(|stored| (FileId(stored.number), stored.topic.as_str()))
    }

    /// Adds messages of one topic durably, all or none, and returns their queue.
    pub fn push(&mut self, topic: &str, messages: &[&Message]) -> io::Result<FileId> {
        let used: u64 = self.queues.iter().map(|stored| QUEUE_BYTES + stored.queue.disk_bytes()).sum();
        // A message takes more room in memory than on the disk.
        let added: u64 = messages.iter().map(|message| Summary::of(message).bytes as u64).sum();
        if used + added + QUEUE_BYTES > self.max_bytes {
            return Err(io::Error::other(format!("the limit of {} KiB is reached", self.max_bytes >> 10)));
        }
        if let Some(stored) = self.queues.iter_mut().rfind(|stored| stored.topic == topic) {
            stored.queue.push(messages)?;
            return Ok(FileId(stored.number));
        }
        if self.queues.len() >= self.max_topics {
            return Err(io::Error::other(format!("the limit of {} topics is reached", self.max_topics)));
        }
        self.last_number += 1;
        let number = self.last_number;
        let filled = Queue::open(&self.path(number), self.max_bytes)
            .and_then(|mut queue| queue.push(messages).map(|()| queue));
        let queue = filled.inspect_err(|_| self.remove(number))?;
        self.queues.push(Stored { number, topic: topic.to_owned(), queue });
        Ok(FileId(number))
    }

    /// The oldest message of a queue; `None` if all are damaged.
    pub fn first(&mut self, file: FileId) -> io::Result<Option<Message>> {
        let path = self.path(file.0);
        let Some(stored) = self.queues.iter_mut().find(|stored| stored.number == file.0) else {
            return Ok(None);
        };
        first_intact(&mut stored.queue, &path, &mut self.has_damage)
    }

    /// Removes the oldest message of a queue, and the queue if that was its last.
    pub fn pop(&mut self, file: FileId) -> io::Result<()> {
        let Some(queue) = self.find(file) else { return Ok(()) };
        queue.pop()?;
        if queue.is_empty() {
            self.remove(file.0);
        }
        Ok(())
    }

    fn find(&mut self, file: FileId) -> Option<&mut Queue> {
        self.queues.iter_mut().find(|stored| stored.number == file.0).map(|stored| &mut stored.queue)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }

    fn remove(&mut self, number: u64) {
        self.queues.retain(|stored| stored.number != number);
        match Queue::remove(&self.path(number)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                warn!(target: "js", "failed to remove {}: {why}", self.path(number).display());
            }
            _ => {}
        }
    }
}

/// Opens a queue, and finds a message that tells its topic.
fn open_queue(path: &Path, max_bytes: u64, has_damage: &mut bool) -> io::Result<(Option<Message>, Queue)> {
    let mut queue = Queue::open(path, max_bytes)?;
    let message = match first_intact(&mut queue, path, has_damage) {
        Ok(first) => first,
        // The first message is tried again when it is handled.
        Err(error) => Some(queue.first_readable()?.ok_or(error)?),
    };
    Ok((message, queue))
}

/// [`Queue::first`], which only logs the damage that it skips. That it has skipped some shows in its stored position.
fn first_intact(queue: &mut Queue, path: &Path, has_damage: &mut bool) -> io::Result<Option<Message>> {
    let position = || fs::read(path.join("head")).ok();
    let before = position();
    let first = queue.first();
    *has_damage |= position() != before;
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(spool: &mut Spool, topic: &str, payload: &str) -> io::Result<FileId> {
        spool.push(topic, &[&Message::new(topic, payload)])
    }

    fn drain(spool: &mut Spool, number: u64) -> String {
        let mut next =
            || spool.first(FileId(number)).unwrap().inspect(|_| spool.pop(FileId(number)).unwrap());
        String::from_utf8(std::iter::from_fn(&mut next).flat_map(|message| message.payload).collect())
            .unwrap()
    }

    #[test]
    fn each_topic_keeps_its_order_through_a_restart_and_past_a_damaged_record() {
        let volume = tempfile::tempdir().unwrap();
        let open = || Spool::open(volume.path().join("waiting"), 1 << 20, 8).unwrap();
        let mut spool = open();
        for (topic, payload) in [("a", "1"), ("b", "x"), ("a", "2"), ("b", "y"), ("a", "3")] {
            push(&mut spool, topic, payload).unwrap();
        }
        spool.first(FileId(1)).unwrap();
        spool.pop(FileId(1)).unwrap();
        assert!(!spool.has_damage && !open().has_damage);
        let segment = spool.path(2).join(format!("{:020}.log", 0));
        let mut bytes = fs::read(&segment).unwrap();
        bytes[10] ^= 1;
        fs::write(segment, bytes).unwrap();

        let mut spool = open();
        assert!(spool.has_damage);
        assert_eq!(spool.queues().collect::<Vec<_>>(), [(FileId(1), "a"), (FileId(2), "b")]);
        push(&mut spool, "a", "4").unwrap();
        assert_eq!([drain(&mut spool, 1), drain(&mut spool, 2)], ["234", "y"]);
        assert_eq!(fs::read_dir(&spool.directory).unwrap().count(), 0);
    }

    #[test]
    fn bytes_and_topics_are_bounded_and_a_refusal_loses_nothing() {
        let volume = tempfile::tempdir().unwrap();
        let mut spool = Spool::open(volume.path().to_owned(), 64 << 10, 1).unwrap();
        let large = "x".repeat(30 << 10);
        push(&mut spool, "a", &large).unwrap();
        assert!(push(&mut spool, "a", &large).unwrap_err().to_string().contains("64 KiB"));
        assert!(push(&mut spool, "b", "").unwrap_err().to_string().contains("1 topics"));
        assert_eq!(drain(&mut spool, 1), large);
        push(&mut spool, "b", &large).unwrap();
    }
}
