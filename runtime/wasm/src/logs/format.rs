//! The CRI log format: `<RFC 3339 with nanoseconds> <stream> <P|F> <text>` a line.

use std::time::SystemTime;

use jiff::Timestamp;

/// The longest text of one log line in bytes; a longer line of the guest is split, with the tag `P` (partial) on all
/// but the last part.
const MAX_LINE: usize = 16 << 10;

/// The output stream of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Source {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Splits the guest's output into log lines; keeps the incomplete line of each stream.
#[derive(Debug, Default)]
pub(super) struct Formatter {
    stdout: PartialLine,
    stderr: PartialLine,
}

#[derive(Debug, Default)]
struct PartialLine {
    text: Vec<u8>,
    since: Option<SystemTime>,
}

impl Formatter {
    /// Adds a chunk of output, written at `time`; appends complete lines to `out`.
    pub(super) fn chunk(&mut self, source: Source, time: SystemTime, bytes: &[u8], out: &mut Vec<u8>) {
        let unfinished = match source {
            Source::Stdout => &mut self.stdout,
            Source::Stderr => &mut self.stderr,
        };
        // Lines that begin and end in this chunk share their prefix.
        let mut shared = None;
        let mut rest = bytes;
        while let Some(end) = memchr::memchr(b'\n', rest) {
            let (whole, later) = rest.split_at(end + 1);
            if unfinished.since.is_none() && end <= MAX_LINE {
                out.extend_from_slice(shared.get_or_insert_with(|| prefix(time, source, 'F')).as_bytes());
                out.extend_from_slice(whole);
            } else {
                unfinished.add(source, time, whole.split_at(end).0, out);
                line(unfinished.since.take().unwrap_or(time), source, 'F', &[&unfinished.text], out);
                unfinished.text.clear();
            }
            rest = later;
        }
        if !rest.is_empty() {
            unfinished.add(source, time, rest, out);
        }
    }

    /// The guest has ended: writes the incomplete lines as they are; readers add no line feed to them.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        for (source, unfinished) in [(Source::Stdout, &mut self.stdout), (Source::Stderr, &mut self.stderr)] {
            let PartialLine { text, since } = std::mem::take(unfinished);
            if let Some(since) = since
                && !text.is_empty()
            {
                line(since, source, 'P', &[&text], out);
            }
        }
    }
}

impl PartialLine {
    /// Continues the line; appends its parts of the greatest length to `out`.
    fn add(&mut self, source: Source, time: SystemTime, mut text: &[u8], out: &mut Vec<u8>) {
        let since = *self.since.get_or_insert(time);
        while self.text.len() + text.len() > MAX_LINE {
            let (head, rest) = text.split_at(MAX_LINE - self.text.len());
            line(since, source, 'P', &[&self.text, head], out);
            self.text.clear();
            text = rest;
        }
        self.text.extend_from_slice(text);
    }
}

fn prefix(time: SystemTime, source: Source, tag: char) -> String {
    let time = Timestamp::try_from(time).unwrap_or(Timestamp::UNIX_EPOCH);
    format!("{time:.9} {} {tag} ", source.name())
}

fn line(time: SystemTime, source: Source, tag: char, parts: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(prefix(time, source, tag).as_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::new(seconds, 5)
    }

    #[test]
    fn whole_lines_of_both_streams_are_tagged_full() {
        let mut formatter = Formatter::default();
        let mut out = vec![];
        formatter.chunk(Source::Stdout, at(0), b"one\ntwo\n", &mut out);
        formatter.chunk(Source::Stderr, at(1), b"\n", &mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "1970-01-01T00:00:00.000000005Z stdout F one\n\
             1970-01-01T00:00:00.000000005Z stdout F two\n\
             1970-01-01T00:00:01.000000005Z stderr F \n"
        );
    }

    #[test]
    fn a_line_written_in_pieces_is_one_line_and_streams_do_not_mix() {
        let mut formatter = Formatter::default();
        let mut out = vec![];
        formatter.chunk(Source::Stdout, at(0), b"he", &mut out);
        formatter.chunk(Source::Stderr, at(1), b"x\n", &mut out);
        formatter.chunk(Source::Stdout, at(2), b"llo\nrest", &mut out);
        formatter.finish(&mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "1970-01-01T00:00:01.000000005Z stderr F x\n\
             1970-01-01T00:00:00.000000005Z stdout F hello\n\
             1970-01-01T00:00:02.000000005Z stdout P rest\n"
        );
    }

    #[test]
    fn a_long_line_is_cut_into_partial_ones_and_nothing_is_lost() {
        let text = "0123456789".repeat(5000);
        let mut formatter = Formatter::default();
        let mut out = vec![];
        for piece in format!("{text}\nnext\n").as_bytes().chunks(7777) {
            formatter.chunk(Source::Stdout, at(0), piece, &mut out);
        }
        let out = String::from_utf8(out).unwrap();
        let lines: Vec<_> = out.lines().map(|l| l.splitn(4, ' ').collect::<Vec<_>>()).collect();
        let tags: String = lines.iter().map(|l| l[2]).collect();
        assert_eq!(tags, "PPPFF");
        assert!(lines.iter().all(|l| l[3].len() <= MAX_LINE));
        assert_eq!(lines[..4].iter().map(|l| l[3]).collect::<String>(), text);
    }
}
