//! Reads all parts of a backup without storing any: what they are, whether they are complete, and what they need of a disk.

use std::fmt;
use std::io;

use bytes::Bytes;
use sampan_archive::{Parser, Report, Size, Unused};
use sampan_backup::{Piece, Summary};
use sampan_util::bounded::ByteSize;

use crate::{ClaimName, Part, PartsReader, RecoveryError, SavedClaim};

/// A part of a backup, with its outcome.
#[derive(Clone, Debug)]
pub struct Saved {
    /// What it is.
    pub part: Part,
    /// Why it is incomplete, and cannot be restored.
    pub failure: Option<String>,
    /// Why it may not work after a restore, although it is complete.
    pub doubt: Option<String>,
    /// What a directory has; `None` for other parts, and for a claim that no pod had used.
    pub report: Option<Report>,
    /// What it takes on a disk.
    pub size: Size,
    /// The contents of its stream that a restore leaves out.
    pub(crate) unused: Unused,
}

/// The doubt about a directory whose writers could not be held.
const NOT_ONE_MOMENT: &str = "it was changed while it was read, so its files are not of one moment";

/// A verified backup.
#[derive(Debug)]
pub struct Survey {
    /// What it is.
    pub summary: Summary,
    /// Its parts, in their order.
    pub parts: Vec<Saved>,
}

/// Follows the bytes of one part.
pub(crate) struct Tally {
    part: Part,
    parser: Parser,
    bytes: u64,
}

impl Tally {
    pub(crate) fn new(part: Part) -> Self {
        Self { part, parser: Parser::default(), bytes: 0 }
    }

    fn is_directory(&self) -> bool {
        matches!(self.part, Part::Claim(_) | Part::Directory(_))
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        if self.is_directory() { self.parser.push(bytes, None) } else { Ok(()) }
    }

    /// Fails unless the stream of a directory has come to its end.
    pub(crate) fn check_complete(&self) -> io::Result<()> {
        self.parser.finish().map(drop)
    }

    pub(crate) fn finish(self, failure: Option<String>) -> Saved {
        let has_stream = self.is_directory() && self.bytes > 0;
        let size = Size { entries: 0, bytes: self.bytes };
        let mut saved =
            Saved { part: self.part, failure, doubt: None, report: None, size, unused: self.parser.unused() };
        if has_stream && saved.failure.is_none() {
            match self.parser.finish() {
                Ok((report, size)) => {
                    saved.doubt = (!report.is_consistent).then(|| NOT_ONE_MOMENT.to_owned());
                    saved.report = Some(report);
                    saved.size = size;
                }
                Err(error) => saved.failure = Some(error.to_string()),
            }
        }
        saved
    }
}

/// Reads and verifies a whole backup.
///
/// # Errors
/// When it is damaged, or has a part that only a later version knows.
pub async fn survey(mut reader: PartsReader) -> Result<Survey, RecoveryError> {
    let mut parts = Vec::new();
    let mut open: Option<Tally> = None;
    // If the file is damaged, that is reported instead of what follows from it.
    let mut fault = None;
    while let Some(piece) = reader.next().await? {
        match piece {
            Piece::Begin(description) => match Part::parse(&description) {
                Ok(part) => open = Some(Tally::new(part)),
                Err(error) => fault = Some(format!("it has a part that this version does not know: {error}")),
            },
            Piece::Data(bytes) => {
                if let Some(Err(error)) = open.as_mut().map(|tally| tally.push(&bytes)) {
                    parts.extend(open.take().map(|tally| tally.finish(Some(error.to_string()))));
                }
            }
            Piece::End => parts.extend(open.take().map(|tally| tally.finish(None))),
            Piece::Failure(why) => parts.extend(open.take().map(|tally| tally.finish(Some(why)))),
            Piece::Doubt(why) => {
                parts.extend(open.take().map(|tally| Saved { doubt: Some(why), ..tally.finish(None) }));
            }
        }
    }
    match fault {
        Some(fault) => Err(RecoveryError::Refused(fault)),
        None => Ok(Survey { summary: reader.into_summary()?, parts }),
    }
}

impl Survey {
    /// The claim with this name.
    #[must_use]
    pub fn claim(&self, name: &ClaimName) -> Option<(&Saved, &SavedClaim)> {
        self.claims().find(|(_, claim)| claim.name == *name)
    }

    /// All claims, also those that have failed.
    pub fn claims(&self) -> impl Iterator<Item = (&Saved, &SavedClaim)> {
        self.parts.iter().filter_map(|saved| match &saved.part {
            Part::Claim(claim) => Some((saved, &**claim)),
            _ => None,
        })
    }
}

/// Reads a backup a second time, part by part.
pub(crate) struct Cursor {
    reader: PartsReader,
    /// The hash of the backup that was surveyed.
    sha256: String,
}

impl Cursor {
    pub(crate) fn new(reader: PartsReader, survey: &Survey) -> Self {
        Self { reader, sha256: survey.summary.sha256.clone() }
    }

    /// Skips to the bytes of a part that is still ahead.
    pub(crate) async fn seek(&mut self, wanted: &Part) -> Result<(), RecoveryError> {
        while let Some(piece) = self.reader.next_in_backup().await? {
            if let Piece::Begin(description) = piece
                && Part::parse(&description).is_ok_and(|part| part == *wanted)
            {
                return Ok(());
            }
        }
        Err(has_changed())
    }

    /// The next bytes of the part; `None` at its end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, RecoveryError> {
        match self.reader.next().await? {
            Some(Piece::Data(bytes)) => Ok(Some(bytes)),
            Some(Piece::End | Piece::Doubt(_)) => Ok(None),
            _ => Err(has_changed()),
        }
    }

    /// Reads the rest. Only this tells that a card has returned the same bytes as the first time.
    pub(crate) async fn finish(mut self) -> Result<(), RecoveryError> {
        while self.reader.next_in_backup().await?.is_some() {}
        if self.reader.into_summary()?.sha256 == self.sha256 { Ok(()) } else { Err(has_changed()) }
    }
}

fn has_changed() -> RecoveryError {
    RecoveryError::Refused("the snapshot has changed while it was read".to_owned())
}

impl Saved {
    /// Whether it is complete, of one moment, and of the version that the snapshot has.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.failure.is_none() && self.doubt.is_none()
    }
}

/// A line for the user.
impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.part)?;
        if let Some(why) = &self.failure {
            return write!(f, "NOT SAVED: {why}");
        }
        let Some(report) = self.report else {
            let is_claim = matches!(self.part, Part::Claim(_));
            return if is_claim {
                f.write_str("no pod has used it yet")
            } else {
                ByteSize(self.size.bytes).fmt(f)
            };
        };
        let plural = if report.files == 1 { "" } else { "s" };
        write!(f, "{} file{plural}, {}", report.files, ByteSize(report.bytes))?;
        if let Part::Claim(claim) = &self.part {
            write!(f, ", from node {}, writes held for {} ms", claim.node, report.held_millis)?;
        }
        if report.special_files > 0 {
            write!(f, ", without {} sockets, pipes and devices", report.special_files)?;
        }
        if let Some(doubt) = &self.doubt {
            write!(f, "; WARNING: {doubt}")?;
        }
        Ok(())
    }
}
