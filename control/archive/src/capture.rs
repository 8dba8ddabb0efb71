//! Reads a directory as it was at one moment.
//!
//! 1. While writers go on, the files that are at rest go to the sink.
//! 2. While they are held, the names, and the files that the sink lacks, go to a spool on the same disk. A second look
//!    checks that nothing has changed meanwhile.
//! 3. The spool goes to the sink, which may be behind a slow link.
//!
//! If the disk takes no spool, the second step writes to the sink itself, and holds the writers for a limited time.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::FileType;
use sampan_resources::{Budget, Consumer};

use crate::record::{ContentId, Kind, Record, Report, Sink};
use crate::staging::Contents;
use crate::stream::{Encoder, Parser};
use crate::walk::{Found, measure, walk};

/// A file is at rest if it has not changed for so many seconds. That exceeds the resolution of every file system's
/// times, so the next change gives it another ID.
const REST_SECONDS: u64 = 3;
/// How often the second step is tried while somebody changes the directory.
const ATTEMPTS: usize = 3;
/// The memory for the buffers, and for the ID of one file in a table that grows, in bytes.
const BUFFER_MEMORY: u64 = 512 << 10;
const ID_MEMORY: u64 = 64;
const LEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest hold while a sink is written that may be behind a slow link. A later change shows in the report.
const MAX_HOLD: Duration = Duration::from_secs(60);

/// Writers wait until this is dropped.
pub type Hold = Box<dyn Send>;
/// Holds the writers of a directory, as far as they can be held.
pub type HoldWrites<'a> = &'a dyn Fn() -> io::Result<Hold>;

/// See the module's description.
pub struct Capture<'a> {
    /// The directory to read.
    pub directory: &'a Path,
    /// Unless this is empty, it has the only paths in the directory that are read.
    pub only: &'a [&'a str],
    /// The directory in which the spool is made and removed again, and the bytes that must stay free there. A sink on the
    /// same disk needs no spool.
    pub work: Option<(&'a Path, u64)>,
    /// Holds the writers.
    pub hold: HoldWrites<'a>,
}

impl Capture<'_> {
    /// Passes the directory to a sink, with the record of its end.
    ///
    /// # Errors
    /// Those of the directory and of the sink, and when the machine has no memory for the number of files.
    pub fn run(&self, sink: &mut dyn Sink) -> io::Result<Report> {
        let size = measure(self.directory);
        let memory = BUFFER_MEMORY + ID_MEMORY * size.entries + crate::revisions::memory(size.bytes);
        let lease = Budget::default().acquire_blocking(Consumer::Files, memory, LEASE_TIMEOUT);
        let _lease =
            lease.map_err(|refusal| io::Error::other(format!("it has too many files: {refusal}")))?;

        let sent = self.send_resting_files(sink)?;
        let mut held = Duration::ZERO;
        let mut report = match self.spool(&sent, &mut held) {
            Ok((spool, report)) => {
                spool.send(sink)?;
                report
            }
            // An error of the directory itself comes again.
            Err(_) if self.work.is_some() => {
                self.send_moment(&sent, sink, &|| limit((self.hold)()?), &mut held)?
            }
            Err(_) => self.send_moment(&sent, sink, self.hold, &mut held)?,
        };
        report.held_millis = u64::try_from(held.as_millis()).unwrap_or(u64::MAX);
        sink.accept(&Record::End(report))?;
        Ok(report)
    }

    fn send_resting_files(&self, sink: &mut dyn Sink) -> io::Result<HashSet<ContentId>> {
        let mut sent = HashSet::new();
        walk(self.directory, self.only, &mut |found| {
            if found.file_type() == FileType::RegularFile
                && is_at_rest(found)
                && !sent.contains(&found.id())
                && let Some(file) = found.open()?
            {
                // If the file changes from here on, no entry will name this ID.
                sink.accept_file(found.id(), &file)?;
                sent.insert(found.id());
            }
            Ok(())
        })?;
        Ok(sent)
    }

    fn spool(&self, sent: &HashSet<ContentId>, held: &mut Duration) -> io::Result<(Spool, Report)> {
        let (work, reserve) = self.work.ok_or(io::ErrorKind::Unsupported)?;
        let mut attempt = 1;
        loop {
            let mut spool = Spool::create(work, reserve)?;
            let report = self.send_moment(sent, &mut spool, self.hold, held)?;
            spool.entries.0.flush()?;
            // After such a hold the writers were let go, and would be again.
            if report.is_consistent || attempt == ATTEMPTS || *held >= MAX_HOLD {
                return Ok((spool, report));
            }
            attempt += 1;
        }
    }

    /// Passes all names, and the files that were not `sent`, to a sink while the writers are held.
    fn send_moment(
        &self,
        sent: &HashSet<ContentId>,
        sink: &mut dyn Sink,
        hold: HoldWrites<'_>,
        held: &mut Duration,
    ) -> io::Result<Report> {
        let begun = Instant::now();
        let _hold = hold()?;
        let mut report = Report::default();
        let mut added = HashSet::new();
        let mut before = Fingerprint::default();
        let walked = walk(self.directory, self.only, &mut |found| {
            before.add(found, self.only);
            let kind = match found.file_type() {
                FileType::Directory => Kind::Directory,
                FileType::Symlink => match found.target()? {
                    Some(target) => Kind::Link(target),
                    None => return Ok(()),
                },
                FileType::RegularFile => {
                    let id = found.id();
                    if !sent.contains(&id) && !added.contains(&id) {
                        let Some(file) = found.open()? else { return Ok(()) };
                        sink.accept_file(id, &file)?;
                        added.insert(id);
                    }
                    report.files += 1;
                    report.bytes = report.bytes.saturating_add(found.length());
                    Kind::File(id)
                }
                _ => {
                    report.special_files += 1;
                    return Ok(());
                }
            };
            sink.accept(&Record::Entry(found.entry(kind)))
        });
        let after = walked.and_then(|()| self.fingerprint());
        *held += begun.elapsed();
        report.is_consistent = before == after?;
        Ok(report)
    }

    fn fingerprint(&self) -> io::Result<Fingerprint> {
        let mut fingerprint = Fingerprint::default();
        walk(self.directory, self.only, &mut |found| {
            fingerprint.add(found, self.only);
            Ok(())
        })?;
        Ok(fingerprint)
    }
}

/// A hold that also ends after [`MAX_HOLD`].
fn limit(hold: Hold) -> io::Result<Hold> {
    let (sender, dropped) = std::sync::mpsc::channel::<()>();
    std::thread::Builder::new().name("sampan-hold".to_owned()).spawn(move || {
        // Nothing is ever sent, so this is an error either way.
        let _ = dropped.recv_timeout(MAX_HOLD);
        drop(hold);
    })?;
    Ok(Box::new(sender))
}

fn is_at_rest(found: &Found<'_>) -> bool {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    // A time in the future is from before the clock was set back.
    found.changed().abs_diff(now.cast_signed()) > REST_SECONDS
}

/// Differs if any entry of a directory has changed, come or gone.
#[derive(Default, PartialEq, Eq)]
struct Fingerprint(u128);

impl Fingerprint {
    fn add(&mut self, found: &Found<'_>, only: &[&str]) {
        // Names that are not read change the directory at the top, too.
        if only.is_empty() || !found.is_top() {
            self.0 = self.0.wrapping_add(u128::from_le_bytes(found.id().0));
        }
    }
}

/// The moment on the disk, until it is sent.
struct Spool {
    contents: Contents,
    entries: Encoder<BufWriter<File>>,
}

impl Spool {
    fn create(work: &Path, reserve: u64) -> io::Result<Self> {
        let contents = Contents::create(work, reserve)?;
        let entries = Encoder(BufWriter::new(tempfile::tempfile_in(work)?));
        Ok(Self { contents, entries })
    }

    fn send(self, sink: &mut dyn Sink) -> io::Result<()> {
        self.contents.drain(&mut |id, file| sink.accept_file(id, file))?;
        let mut entries = self.entries.0.into_inner()?;
        entries.rewind()?;
        let mut parser = Parser::default();
        let mut buffer = vec![0; 32 << 10];
        loop {
            let count = entries.read(&mut buffer)?;
            if count == 0 {
                return Ok(());
            }
            parser.push(buffer.get(..count).unwrap_or_default(), Some(&mut *sink))?;
        }
    }
}

impl Sink for Spool {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        self.entries.accept(record)
    }

    fn accept_file(&mut self, id: ContentId, file: &File) -> io::Result<()> {
        self.contents.add_file(id, file)
    }
}
