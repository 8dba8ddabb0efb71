//! A copy as a stream of bytes: a frame for each record.

use std::io::{self, Write};

use crate::contents::{Census, Unused};
use crate::frame::{self, Splitter};
use crate::record::{Record, Report, Sink, Size};

/// The tag of a frame with a record in postcard's encoding.
const RECORD: u8 = 1;

/// Writes a copy to a stream.
pub struct Encoder<W>(pub W);

impl<W: Write> Sink for Encoder<W> {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        let payload = postcard::to_vec(record).map_err(io::Error::other)?;
        self.0.write_all(&frame::header(RECORD, payload.len())?)?;
        self.0.write_all(&payload)
    }
}

/// Reads a copy from a stream that arrives in pieces.
#[derive(Debug, Default)]
pub struct Parser {
    splitter: Splitter,
    census: Census,
    report: Option<Report>,
}

impl Parser {
    /// Passes the records that `piece` completes to a sink, if there is one.
    ///
    /// # Errors
    /// Those of the sink, and when the stream is invalid or reports that its copy has failed.
    pub fn push(&mut self, piece: &[u8], mut sink: Option<&mut dyn Sink>) -> io::Result<()> {
        let Self { splitter, census, report } = self;
        splitter.push(piece, &mut |tag, payload| {
            if tag != RECORD || report.is_some() {
                return Err(invalid("it has an unexpected frame"));
            }
            let record = postcard::from_bytes(payload).map_err(|_| invalid("a record cannot be decoded"))?;
            match &record {
                Record::Failure(message) => return Err(io::Error::other(message.clone())),
                Record::End(end) => *report = Some(*end),
                other => census.count(other)?,
            }
            sink.as_mut().map_or(Ok(()), |sink| sink.accept(&record))
        })
    }

    /// What the copy has, and what it takes on a disk.
    ///
    /// # Errors
    /// When the stream has ended too early.
    pub fn finish(&self) -> io::Result<(Report, Size)> {
        match self.report {
            Some(report) if self.splitter.is_between_frames() => Ok((report, self.census.size())),
            _ => Err(invalid("it is truncated")),
        }
    }

    /// The contents that no entry has named. The size of [`Self::finish`] is without them.
    #[must_use]
    pub fn unused(&self) -> Unused {
        self.census.unused()
    }
}

/// The error for a copy that no capture can have made.
pub(crate) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the copy of the directory is invalid: {why}"))
}
