//! What is set aside: a file with a JSON object on each line, which the user reads, and renames to have it tried again.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sampan_guest::problems::{Cause, Problem};
use serde_json::{Map, Value as Json};

use crate::format::json::{self, Layout};
use crate::format::line::{self, Lines, Style};
use crate::reading::Reading;

/// For how long a rejection or a loss stays a problem.
pub const SHOWN: Duration = Duration::from_hours(1);
/// The least time between two lines of the log.
const LOG_PAUSE: Duration = Duration::from_secs(10);
/// The least time between two counts in the problem.
const COUNT_PAUSE: Duration = Duration::from_secs(10);
/// Only the beginning of a larger message is kept.
const MAX_PAYLOAD_BYTES: usize = 64 << 10;
const MAX_LINE_BYTES: u64 = 1 << 20;
/// A file that gives its room to rejected readings when the volume is full.
const RESERVE: &str = "rejected.reserve";
const RESERVE_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq)]
pub enum Subject {
    /// With the output that has refused it, unless it has reached none.
    Reading(Reading, Option<String>),
    /// A topic, a payload, and when the gateway has received it, as the time since 1970.
    Message(String, Vec<u8>, Option<Duration>),
    /// A line of the file that cannot be tried again.
    Unusable(String),
}

/// A copy of as much of a payload as its line needs: of a larger one, enough to tell that it is too large.
pub fn kept_part(payload: &[u8]) -> Vec<u8> {
    payload.get(..=MAX_PAYLOAD_BYTES).unwrap_or(payload).to_vec()
}

pub struct Rejected {
    path: PathBuf,
    capacity: u64,
    /// The file, while it has lines that are not synced.
    unsynced: Option<File>,
    /// The first reason, and the time of the last rejection.
    rejection: Option<(String, Duration)>,
    loss: Option<Loss>,
    logged_at: Option<Duration>,
}

/// What the file has not taken since the start.
struct Loss {
    error: String,
    last_at: Duration,
    count: u64,
    /// The count in the problem, and when it was taken. Each change of a problem is a write to the API.
    shown: (u64, Duration),
}

/// A file that the user has asked to be tried again.
pub struct Retry {
    path: PathBuf,
    /// `None` once it is read to its end.
    reader: Option<BufReader<File>>,
    /// The number of its last message so far.
    pub sequence: u64,
}

impl Rejected {
    pub fn new(data: &Path, capacity: u64) -> Self {
        let path = data.join("rejected.jsonl");
        // Without room for it, it is made at a later start.
        if !data.join(RESERVE).exists() {
            _ = fs::write(data.join(RESERVE), vec![0; RESERVE_BYTES]);
        }
        // A restart does not end the problem.
        let age = fs::metadata(&path).ok().and_then(|file| file.modified().ok()?.elapsed().ok());
        let is_recent = age.is_some_and(|age| age < SHOWN);
        let rejection = is_recent.then(|| ("those before the last start".to_owned(), Duration::ZERO));
        Self { path, capacity, unsynced: None, rejection, loss: None, logged_at: None }
    }

    /// Appends a line, which is safe after [`Rejected::sync`]. If the file has no room, the subject is lost, and counted.
    pub fn add(&mut self, subject: &Subject, reason: &str, now: Duration) {
        if let Err(error) = self.try_add(subject, reason, now) {
            let (count, shown) =
                self.loss.as_ref().map_or((1, (1, now)), |loss| (loss.count + 1, loss.shown));
            if self.may_log(now) {
                log::error!(
                    "dropped {}; it cannot be set aside: {error}; {count} so far",
                    report(subject, reason)
                );
            }
            self.loss = Some(Loss { error: error.to_string(), last_at: now, count, shown });
        }
    }

    fn try_add(&mut self, subject: &Subject, reason: &str, now: Duration) -> io::Result<()> {
        let line = encode(subject, reason);
        match self.append(&line) {
            Err(error)
                if error.kind() == io::ErrorKind::StorageFull
                    && fs::remove_file(self.path.with_file_name(RESERVE)).is_ok() =>
            {
                self.append(&line)?
            }
            appended => appended?,
        }
        let report = report(subject, reason);
        if self.may_log(now) {
            log::warn!("set aside {report}");
        }
        // Each new reason would be a write to the API.
        let first = self.rejection.take().filter(|(_, time)| now < *time + SHOWN);
        self.rejection = Some((first.map_or(report, |(first, _)| first), now));
        Ok(())
    }

    /// Whether the log takes a line now. If so, the next one must wait.
    fn may_log(&mut self, now: Duration) -> bool {
        if self.logged_at.is_some_and(|time| now < time + LOG_PAUSE) {
            return false;
        }
        self.logged_at = Some(now);
        true
    }

    fn append(&mut self, line: &str) -> io::Result<()> {
        if self.is_full() {
            return Err(io::Error::other("the file is full"));
        }
        let file = match &mut self.unsynced {
            Some(file) => file,
            closed => closed.insert(open_at_new_line(&self.path)?),
        };
        let end = file.stream_position()?;
        // A part of a line would spoil the next one too.
        file.write_all(line.as_bytes()).inspect_err(|_| {
            _ = file.set_len(end);
            _ = file.seek(SeekFrom::Start(end));
        })
    }

    fn is_full(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.len() >= self.capacity)
    }

    /// Makes the lines durable, and closes the file, so that the user may move it.
    pub fn sync(&mut self) {
        if let Some(Err(error)) = self.unsynced.take().map(|file| file.sync_data()) {
            log::error!("failed to sync {}: {error}", self.path.display());
        }
    }

    pub fn add_problems(&mut self, now: Duration, problems: &mut Vec<Problem>) {
        // The user has dealt with the readings.
        if self.rejection.is_some() && !self.path.exists() {
            self.rejection = None;
        }
        let path = self.path.display();
        if let Some((report, _)) = self.rejection.as_ref().filter(|(_, time)| now < *time + SHOWN) {
            let message = format!(
                "readings are set aside in {path}, such as {report}; \
                 mend the cause and rename the file to retry.jsonl, or remove it"
            );
            problems.push(Problem::new("MessagesRejected", Cause::Other, message));
        }
        if let Some(loss) = self.loss.as_mut().filter(|loss| now < loss.last_at + SHOWN) {
            if now >= loss.shown.1 + COUNT_PAUSE {
                loss.shown = (loss.count, now);
            }
            let Loss { error, shown: (count, _), .. } = loss;
            let message = format!(
                "{count} rejected readings were dropped, because {path} has not taken them: {error}; \
                 remove the file, and raise SAMPAN_FORWARD_REJECTED_BYTES or the size of the claim if that is full"
            );
            problems.push(Problem::new("MessagesDropped", Cause::Other, message));
        }
    }
}

/// Names a subject and why it is rejected, for the log and the problem.
fn report(subject: &Subject, reason: &str) -> String {
    let what = match subject {
        Subject::Reading(reading, Some(output)) => {
            format!("a reading {:.100} for {output}", reading.series.measurement)
        }
        Subject::Reading(reading, None) => format!("a reading {:.100}", reading.series.measurement),
        Subject::Message(topic, ..) => format!("a message from {topic:.200}"),
        Subject::Unusable(_) => "a line of retry.jsonl".into(),
    };
    format!("{}: {reason}", what.escape_debug())
}

/// Opens the file at its end, and ends a line that a power failure has cut.
fn open_at_new_line(path: &Path) -> io::Result<File> {
    let mut file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    if file.metadata()?.len() > 0 {
        let mut last = [0];
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
    }
    Ok(file)
}

impl Retry {
    /// The file `retry.jsonl`, if there is one. It is renamed, so that the user may ask again while it is in progress.
    pub fn open(data: &Path) -> Option<Self> {
        let path = data.join("retrying.jsonl");
        if !path.exists() {
            fs::rename(data.join("retry.jsonl"), &path).ok()?;
        }
        let file =
            File::open(&path).inspect_err(|error| log::error!("failed to open {}: {error}", path.display()));
        Some(Self { reader: Some(BufReader::new(file.ok()?)), path, sequence: 0 })
    }

    /// The subject of the next line.
    pub fn next(&mut self) -> io::Result<Option<Subject>> {
        while let Some(reader) = &mut self.reader {
            let mut line = Vec::new();
            if reader.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? == 0 {
                self.reader = None;
            }
            let (line, _) = sampan_files::decode(&line);
            let line = line.trim();
            if !line.is_empty() {
                return Ok(Some(decode(line).unwrap_or_else(|| Subject::Unusable(line.into()))));
            }
        }
        Ok(None)
    }

    pub fn is_read(&self) -> bool {
        self.reader.is_none()
    }

    /// Removes the file, once each of its lines has arrived or is set aside again.
    pub fn finish(self) {
        match fs::remove_file(&self.path) {
            Ok(()) => log::info!("the readings of retry.jsonl were tried again"),
            Err(error) => log::error!("failed to remove {}: {error}", self.path.display()),
        }
    }
}

fn encode(subject: &Subject, reason: &str) -> String {
    let mut record = Map::new();
    let mut add = |key: &str, text: &str| record.insert(key.into(), text.into());
    add("reason", reason);
    add("time", &humantime::format_rfc3339_seconds(SystemTime::now()).to_string());
    match subject {
        Subject::Unusable(line) => return format!("{line}\n"),
        Subject::Reading(reading, output) => {
            if let Some(output) = output {
                add("output", output);
            }
            // Only line protocol tells integers from floats, and only JSON has every name.
            let mut text = String::new();
            if line::write(reading, Style { has_unsigned: true, omits_timestamp: false }, &mut text).is_err()
            {
                json::write(reading, 1, &mut text);
            }
            add("reading", text.trim_end());
        }
        Subject::Message(topic, payload, arrival_time) => {
            add("topic", topic);
            if let Some(time) = arrival_time {
                add("arrived", &humantime::format_rfc3339_nanos(UNIX_EPOCH + *time).to_string());
            }
            match str::from_utf8(payload) {
                Ok(text) if text.len() <= MAX_PAYLOAD_BYTES => add("payload", text),
                _ => add("beginning", &String::from_utf8_lossy(payload.get(..1024).unwrap_or(payload))),
            };
        }
    }
    format!("{}\n", Json::Object(record))
}

fn decode(line: &str) -> Option<Subject> {
    let record = json::value(line).ok()?;
    let text = |key: &str| record.get(key)?.as_str();
    let Some(rest) = text("reading") else {
        let arrived = text("arrived")
            .and_then(|time| humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok());
        return Some(Subject::Message(text("topic")?.into(), text("payload")?.into(), arrived));
    };
    let parsed = match json::parse(rest, &Layout::Readings, 0) {
        Ok(mut all) => all.pop()?,
        Err(_) => Lines { rest, precision: 1, now: 0 }.next()?.ok()?,
    };
    parsed.has_timestamp.then(|| Subject::Reading(parsed.reading, text("output").map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(rejected: &mut Rejected, now: Duration) -> Vec<String> {
        let mut problems = Vec::new();
        rejected.add_problems(now, &mut problems);
        problems.into_iter().map(|problem| problem.reason).collect()
    }

    #[test]
    fn a_recent_rejection_is_a_problem_after_a_restart() {
        let data = tempfile::tempdir().unwrap();
        let restarted = || reasons(&mut Rejected::new(data.path(), 1000), Duration::ZERO);
        assert!(restarted().is_empty());
        let file = File::create(data.path().join("rejected.jsonl")).unwrap();
        assert_eq!(restarted(), ["MessagesRejected"]);
        file.set_modified(SystemTime::now() - SHOWN * 2).unwrap();
        assert!(restarted().is_empty());
    }

    #[test]
    fn what_is_set_aside_comes_back_also_behind_a_cut_line() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join("rejected.jsonl"), "{\"rea").unwrap();
        let mut comment = line::reading("m a=1 1798445700000000001");
        comment.series.measurement = "#m".into();
        let subjects = [
            Subject::Reading(line::reading("m,t=x a=1i,b=1 5"), Some("db".into())),
            Subject::Reading(comment, None),
            Subject::Message("a/b".into(), b"two\nlines".into(), Some(Duration::new(1_798_445_700, 1))),
        ];
        let mut rejected = Rejected::new(data.path(), 1000);
        subjects.iter().for_each(|subject| rejected.add(subject, "why", Duration::ZERO));
        rejected.sync();
        assert_eq!(reasons(&mut rejected, Duration::ZERO), ["MessagesRejected"]);
        assert!(Retry::open(data.path()).is_none());

        fs::rename(data.path().join("rejected.jsonl"), data.path().join("retry.jsonl")).unwrap();
        assert!(reasons(&mut rejected, Duration::ZERO).is_empty());
        let mut retry = Retry::open(data.path()).unwrap();
        assert_eq!(retry.next().unwrap(), Some(Subject::Unusable("{\"rea".into())));
        assert!(std::iter::from_fn(|| retry.next().unwrap()).eq(subjects));
        retry.finish();
        let left = fs::read_dir(data.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(Vec::from_iter(left), [RESERVE]);
    }

    #[test]
    fn a_full_file_keeps_its_lines_and_the_loss_shows_for_an_hour() {
        let data = tempfile::tempdir().unwrap();
        let mut rejected = Rejected::new(data.path(), 10);
        for payload in ["first", "second"] {
            rejected.add(&Subject::Message("t".into(), payload.into(), None), "why", Duration::ZERO);
        }
        let text = fs::read_to_string(data.path().join("rejected.jsonl")).unwrap();
        assert!(text.contains("first") && !text.contains("second"));
        assert_eq!(reasons(&mut rejected, Duration::ZERO), ["MessagesRejected", "MessagesDropped"]);
        assert!(reasons(&mut rejected, SHOWN).is_empty());
    }
}
