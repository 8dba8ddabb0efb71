//! Streams a log across its rotations, until its container ends.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use jiff::Timestamp;
use tokio::sync::mpsc;

use super::log_files::{self, LogFile};
use super::log_options::LogOptions;
use super::log_reader::Filter;
use crate::manager::Slot;

/// How often a followed log is checked for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The size of a chunk at most, in bytes.
const CHUNK: usize = 32 << 10;
/// How many chunks may wait for a slow client.
const MAX_PENDING_CHUNKS: usize = 1;
/// What a stream holds for a slow client, in bytes: those chunks, the next one, and the reader's buffer.
pub(super) const MEMORY: usize = (MAX_PENDING_CHUNKS + 3) * CHUNK;

/// The container whose log is read.
#[derive(Clone)]
pub struct LogSource {
    /// The container's runtime.
    pub runtime: Arc<dyn sampan_cri::ContainerRuntime>,
    /// The pod.
    pub slot: Arc<Slot>,
    /// The container's name.
    pub container: String,
    /// The container's ID.
    pub id: sampan_cri::ContainerId,
    /// The log file.
    pub path: PathBuf,
}

impl LogSource {
    /// Whether the container can still write.
    fn is_alive(&self) -> bool {
        self.slot
            .record(&self.container, false)
            .is_some_and(|newest| newest.id == self.id && newest.exit().is_none())
    }
}

/// Streams the log with the given options. The stream ends with the file, or with the container if it is followed.
pub fn stream(subject: LogSource, options: LogOptions) -> impl Stream<Item = std::io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(MAX_PENDING_CHUNKS);
    sampan_util::spawn(async move {
        let failed = sender.clone();
        if let Err(error) = run(subject, options, sender).await {
            failed.send(Err(error)).await.ok();
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver)
}

type Sender = mpsc::Sender<std::io::Result<Bytes>>;

async fn run(subject: LogSource, options: LogOptions, sender: Sender) -> std::io::Result<()> {
    let follow = options.follow;
    let elsewhere = subject.runtime.flush_log(&subject.id).await;
    let mut reader = Reader::new(elsewhere.unwrap_or_else(|| subject.path.clone()), options);
    loop {
        // Checked before reading, so that the last lines before the container's end are read too.
        let alive = follow && subject.is_alive();
        subject.runtime.flush_log(&subject.id).await;
        loop {
            let (back, read) = tokio::task::spawn_blocking(move || {
                let read = reader.read();
                (reader, read)
            })
            .await
            .map_err(std::io::Error::other)?;
            reader = back;
            match read? {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    if sender.send(Ok(bytes)).await.is_err() {
                        return Ok(());
                    }
                }
                None => break,
            }
        }
        if reader.filter.is_full() || !alive {
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = sender.closed() => return Ok(()),
        }
    }
}

/// Reads a log: its rotated files, its current file, and the files that replace that one.
struct Reader {
    path: PathBuf,
    filter: Filter,
    /// Where to begin; `None`: reading has begun.
    tail_or_since: Option<(Option<u64>, Option<Timestamp>)>,
    /// Rotated files that are read before the current one.
    next: VecDeque<String>,
    /// The newest rotated file that was read or is about to be.
    newest: String,
    log_file: Option<LogFile>,
    /// Set if `log_file` is the current file: its device and inode.
    present: Option<Identity>,
    /// Whether that file has been rotated since: nothing is added to it any more.
    closed: bool,
    /// How many bytes to skip.
    skip: u64,
    end: End,
}

/// Where reading ends. Without `follow` that is the log's end at the time of the request: a client may be slower than
/// the container, and would never reach a later one.
enum End {
    Never,
    /// In the file that follows the rotated one of this name, at this position.
    After(String, u64),
    /// In the open file, after so many more bytes.
    Within(u64),
}

/// Device and inode.
type Identity = (u64, u64);

impl Reader {
    fn new(path: PathBuf, options: LogOptions) -> Self {
        Self {
            path,
            tail_or_since: Some((options.tail, options.since)),
            end: if options.follow { End::Never } else { End::Within(0) },
            filter: Filter::new(options),
            next: VecDeque::new(),
            newest: String::new(),
            log_file: None,
            present: None,
            closed: false,
            skip: 0,
        }
    }

    /// The next bytes (perhaps none, if all were filtered out); `None`: there are no more at present.
    fn read(&mut self) -> std::io::Result<Option<Bytes>> {
        if let Some((tail, since)) = self.tail_or_since.take() {
            let start = log_files::start(&self.path, tail, since)?;
            if !matches!(self.end, End::Never) {
                self.end = End::After(start.newest.clone(), start.end);
            }
            (self.next, self.newest, self.skip) = (start.rotated_files.into(), start.newest, start.skip);
        }
        if self.filter.is_full() || !self.open()? {
            return Ok(None);
        }
        let mut buffer = vec![0; CHUNK];
        let count = match (&mut self.log_file, &mut self.end) {
            (Some(log_file), End::Within(left)) => match log_file.take(*left).read(&mut buffer)? {
                0 => return Ok(None),
                count => {
                    *left -= count as u64;
                    count
                }
            },
            (Some(log_file), _) => log_file.read(&mut buffer)?,
            (None, _) => 0,
        };
        if count == 0 {
            return Ok(self.advance().then(Bytes::new));
        }
        let mut out = Vec::with_capacity(count);
        self.filter.push(buffer.get(..count).unwrap_or_default(), &mut out);
        Ok(Some(out.into()))
    }

    /// Opens the next file; returns whether there is one.
    fn open(&mut self) -> std::io::Result<bool> {
        if self.log_file.is_some() {
            return Ok(true);
        }
        loop {
            while let Some(name) = self.next.pop_front() {
                // The oldest file may be deleted at any moment.
                if let Ok(log_file) = LogFile::open_rotated(&self.path, &name) {
                    self.start_file(log_file, Some(&name))?;
                    return Ok(true);
                }
            }
            let present = match File::open(&self.path) {
                Ok(file) => Some(file),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
                Err(error) => return Err(error),
            };
            // Files that were rotated meanwhile come before it.
            self.next = self.newly_rotated().into();
            if let Some(newest) = self.next.back() {
                self.newest.clone_from(newest);
                continue;
            }
            let Some(file) = present else { return Ok(false) };
            (self.present, self.closed) = (Some(identity(&file.metadata()?)), false);
            self.start_file(LogFile::Plain(file), None)?;
            return Ok(true);
        }
    }

    /// The files that were rotated after the newest known one.
    fn newly_rotated(&self) -> Vec<String> {
        let mut all = log_files::rotated_files(&self.path);
        all.retain(|name| *name > self.newest);
        all
    }

    /// Begins to read the rotated file of this name, or the current one.
    fn start_file(&mut self, mut log_file: LogFile, name: Option<&String>) -> std::io::Result<()> {
        let skip = std::mem::take(&mut self.skip);
        if let End::After(rotated, end) = &self.end
            && name.is_none_or(|name| name > rotated)
        {
            self.end = End::Within(end.saturating_sub(skip));
        }
        match &mut log_file {
            LogFile::Plain(file) => {
                file.seek(SeekFrom::Start(skip))?;
            }
            LogFile::Gzip(file) => {
                std::io::copy(&mut file.by_ref().take(skip), &mut std::io::sink())?;
            }
        }
        self.log_file = Some(log_file);
        Ok(())
    }

    /// Called at a file's end: returns whether there is more to read.
    fn advance(&mut self) -> bool {
        if let Some(present) = self.present
            && !self.closed
        {
            let now = std::fs::metadata(&self.path).ok().map(|metadata| identity(&metadata));
            // The last lines before the rotation are read first.
            self.closed = now != Some(present);
            return self.closed;
        }
        if self.present.take().is_some()
            && let Some(own) = self.newly_rotated().into_iter().next()
        {
            self.newest = own;
        }
        self.log_file = None;
        true
    }
}

fn identity(metadata: &std::fs::Metadata) -> Identity {
    (metadata.dev(), metadata.ino())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn line(text: &str) -> String {
        format!("2026-01-01T00:00:01.000000000Z stdout F {text}\n")
    }

    fn append(path: &Path, text: &str) {
        use std::io::Write;
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
        file.write_all(line(text).as_bytes()).unwrap();
    }

    fn drain(reader: &mut Reader) -> String {
        let mut all = Vec::new();
        while let Some(bytes) = reader.read().unwrap() {
            all.extend_from_slice(&bytes);
        }
        String::from_utf8(all).unwrap()
    }

    #[test]
    fn without_follow_lines_after_the_request_are_left_out() {
        for rotates in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("0.log");
            append(&dir.path().join("0.log.20260101-000001"), "one");
            append(&path, "two");
            let mut reader = Reader::new(path.clone(), LogOptions::default());
            assert_eq!(reader.read().unwrap().unwrap(), "one\n");
            append(&path, "three");
            if rotates {
                std::fs::rename(&path, dir.path().join("0.log.20260101-000002")).unwrap();
                append(&path, "four");
            }
            assert_eq!(drain(&mut reader), "two\n");
        }
    }

    #[test]
    fn a_log_is_followed_across_rotations_without_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let mut reader = Reader::new(path.clone(), LogOptions { follow: true, ..LogOptions::default() });
        assert_eq!(drain(&mut reader), "", "a log that does not exist yet is empty");
        append(&path, "one");
        assert_eq!(drain(&mut reader), "one\n");
        append(&path, "two");
        std::fs::rename(&path, dir.path().join("0.log.20260101-000001")).unwrap();
        assert_eq!(drain(&mut reader), "two\n");
        assert_eq!(drain(&mut reader), "", "the next file does not exist yet");
        append(&path, "three");
        std::fs::rename(&path, dir.path().join("0.log.20260101-000002")).unwrap();
        append(&path, "four");
        std::fs::rename(&path, dir.path().join("0.log.20260101-000003")).unwrap();
        append(&path, "five");
        assert_eq!(drain(&mut reader), "three\nfour\nfive\n");
    }

    /// Rotates a log as the runtime does, with or without compression.
    fn rotate_log(path: &Path, time: u32, packed: bool) {
        let rotated = path.with_file_name(format!("0.log.{time}"));
        std::fs::rename(path, &rotated).unwrap();
        if packed {
            let file = File::create(rotated.with_added_extension("gz")).unwrap();
            let mut encoder = flate2::write::GzEncoder::new(file, flate2::Compression::fast());
            std::io::copy(&mut File::open(&rotated).unwrap(), &mut encoder).unwrap();
            encoder.finish().unwrap();
            std::fs::remove_file(rotated).unwrap();
        }
    }

    #[test]
    fn a_reader_that_lags_behind_by_several_files_misses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let mut reader = Reader::new(path.clone(), LogOptions { follow: true, ..LogOptions::default() });
        append(&path, "one");
        assert_eq!(drain(&mut reader), "one\n");
        append(&path, "two");
        rotate_log(&path, 1, true);
        append(&path, "three");
        rotate_log(&path, 2, true);
        append(&path, "four");
        rotate_log(&path, 3, false);
        append(&path, "five");
        assert_eq!(drain(&mut reader), "two\nthree\nfour\nfive\n");
        append(&path, "six");
        assert_eq!(drain(&mut reader), "six\n");
    }

    #[test]
    fn the_tail_is_read_once_and_includes_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        for (time, text) in [(1, "one\ntwo\nthree"), (2, "four"), (3, "five\nsix"), (4, "seven")] {
            text.lines().for_each(|text| append(&path, text));
            if time < 4 {
                rotate_log(&path, time, time < 3);
            }
        }
        let all = "one\ntwo\nthree\nfour\nfive\nsix\nseven\n";
        for lines in 0..=9 {
            let mut reader =
                Reader::new(path.clone(), LogOptions { tail: Some(lines), ..Default::default() });
            let skip = 7_usize.saturating_sub(usize::try_from(lines).unwrap());
            let want: String = all.split_inclusive('\n').skip(skip).collect();
            assert_eq!(drain(&mut reader), want, "{lines}");
        }
        let mut reader =
            Reader::new(path.clone(), LogOptions { tail: Some(1), follow: true, ..Default::default() });
        assert_eq!(drain(&mut reader), "seven\n");
        append(&path, "eight");
        assert_eq!(drain(&mut reader), "eight\n");
        assert_eq!(drain(&mut Reader::new(path, LogOptions::default())), format!("{all}eight\n"));
    }
}
