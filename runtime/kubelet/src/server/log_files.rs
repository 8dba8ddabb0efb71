//! The files of a container's log: the current one, and the rotated ones, which are named by the time of their
//! rotation. All but the newest rotated file are compressed.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use jiff::Timestamp;

/// The size of a read, in bytes.
const BLOCK: usize = 64 << 10;

/// An open log file.
#[derive(Debug)]
pub(super) enum Piece {
    /// Not compressed.
    Plain(File),
    /// Compressed.
    Packed(Box<GzDecoder<File>>),
}

impl Piece {
    /// Opens a rotated file, whether or not it has been compressed meanwhile.
    pub(super) fn open_aside(log: &Path, name: &str) -> io::Result<Self> {
        let plain = log.with_file_name(name);
        match File::open(&plain) {
            Ok(file) => Ok(Self::Plain(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = File::open(plain.with_added_extension("gz"))?;
                Ok(Self::Packed(Box::new(GzDecoder::new(file))))
            }
            Err(error) => Err(error),
        }
    }
}

impl Read for Piece {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(buffer),
            Self::Packed(file) => file.read(buffer),
        }
    }
}

/// The rotated files of a log, oldest first, by their names without the suffix of compression.
pub(super) fn aside(log: &Path) -> Vec<String> {
    let (Some(directory), Some(name)) = (log.parent(), log.file_name().and_then(|name| name.to_str())) else {
        return Vec::new();
    };
    let prefix = format!("{name}.");
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let mut found: Vec<String> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.starts_with(&prefix) && !name.ends_with(".tmp"))
        .map(|name| name.strip_suffix(".gz").unwrap_or(&name).to_owned())
        .collect();
    found.sort();
    // During its compression a file exists in both forms.
    found.dedup();
    found
}

/// The position where reading a log begins.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Start {
    /// The rotated files that are read before the current one.
    pub(super) aside: Vec<String>,
    /// The newest rotated file.
    pub(super) newest: String,
    /// How many bytes of the first file are skipped.
    pub(super) skip: u64,
    /// The length of the current file, in bytes.
    pub(super) end: u64,
}

/// The rotated files and the current one, without a rotation in between.
fn files(log: &Path) -> io::Result<(Vec<String>, Option<File>)> {
    loop {
        let rotated = aside(log);
        let current = match File::open(log) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        if aside(log).last() == rotated.last() {
            return Ok((rotated, current));
        }
    }
}

/// The position for the last `tail` lines, or for lines since a time; without both, the beginning of the oldest file.
pub(super) fn start(log: &Path, tail: Option<u64>, since: Option<Timestamp>) -> io::Result<Start> {
    let (mut aside, current) = files(log)?;
    let end = current.as_ref().map(File::metadata).transpose()?.map_or(0, |metadata| metadata.len());
    let newest = aside.last().cloned().unwrap_or_default();
    if let Some(since) = since {
        aside.retain(|name| last_written(log, name).is_none_or(|time| time >= since));
    }
    let Some(mut wanted) = tail else { return Ok(Start { aside, newest, skip: 0, end }) };
    let present = match current {
        Some(file) => last_lines(&file, end, wanted)?,
        None => Err(0),
    };
    match present {
        Ok(skip) => return Ok(Start { aside: Vec::new(), newest, skip, end }),
        Err(found) => wanted -= found,
    }
    for (index, name) in aside.iter().enumerate().rev() {
        let found = match Piece::open_aside(log, name) {
            Ok(Piece::Plain(file)) => last_lines(&file, file.metadata()?.len(), wanted)?,
            Ok(Piece::Packed(file)) => last_packed_lines(file, wanted)?,
            // The oldest file may be deleted at any moment.
            Err(_) => Err(0),
        };
        match found {
            Ok(skip) => return Ok(Start { aside: aside.split_off(index), newest, skip, end }),
            Err(found) => wanted -= found,
        }
    }
    Ok(Start { aside, newest, skip: 0, end })
}

fn last_written(log: &Path, name: &str) -> Option<Timestamp> {
    let plain: PathBuf = log.with_file_name(name);
    let metadata = std::fs::metadata(&plain).or_else(|_| std::fs::metadata(plain.with_added_extension("gz")));
    // It may have been compressed later than written: at worst a file is read unnecessarily.
    Timestamp::try_from(metadata.ok()?.modified().ok()?).ok()
}

/// The position of the last `lines` lines before `end`, or the number of lines if there are fewer. A line that the
/// runtime has split counts as several, as in Kubernetes.
fn last_lines(mut file: &File, end: u64, lines: u64) -> io::Result<Result<u64, u64>> {
    if lines == 0 {
        return Ok(Ok(end));
    }
    let (mut position, mut found) = (end, 0);
    let mut buffer = vec![0; BLOCK];
    while position > 0 {
        let size = u64::try_from(BLOCK).unwrap_or(u64::MAX).min(position);
        position -= size;
        file.seek(SeekFrom::Start(position))?;
        let block = buffer.get_mut(..usize::try_from(size).unwrap_or(BLOCK)).unwrap_or_default();
        file.read_exact(block)?;
        for (index, byte) in block.iter().enumerate().rev() {
            let at = position + u64::try_from(index).unwrap_or(0) + 1;
            // The line feed at the end of the file ends the last line and does not begin another one.
            if *byte == b'\n' && at < end {
                found += 1;
                if found == lines {
                    return Ok(Ok(at));
                }
            }
        }
    }
    let all = if end > 0 { found + 1 } else { 0 };
    Ok(if all == lines { Ok(0) } else { Err(all) })
}

/// The same for a compressed file, which is read from its beginning; it ends with a whole line.
fn last_packed_lines(mut file: impl Read, lines: u64) -> io::Result<Result<u64, u64>> {
    let mut begins = vec![0_u64];
    let mut buffer = vec![0; BLOCK];
    let mut position = 0_u64;
    loop {
        let count = file.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        for byte in buffer.get(..count).unwrap_or_default() {
            position += 1;
            if *byte == b'\n' {
                begins.push(position);
            }
        }
    }
    let all = begins.len() - 1;
    let first = usize::try_from(lines).ok().and_then(|lines| all.checked_sub(lines));
    Ok(first.and_then(|first| begins.get(first).copied()).ok_or(u64::try_from(all).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_last_lines_are_found_whatever_the_size() {
        let mut file = tempfile::tempfile().unwrap();
        let lines: Vec<String> =
            (0..5000).map(|n| format!("line number {n} {}\n", "x".repeat(n % 97))).collect();
        file.write_all(lines.concat().as_bytes()).unwrap();
        for count in [0_usize, 1, 2, 999, 5000, 6000] {
            let want = if count > 5000 { Err(5000) } else { Ok(lines[..5000 - count].concat().len() as u64) };
            assert_eq!(
                last_lines(&file, file.metadata().unwrap().len(), count as u64).unwrap(),
                want,
                "{count} lines"
            );
            if count > 0 {
                file.seek(SeekFrom::Start(0)).unwrap();
                assert_eq!(last_packed_lines(&file, count as u64).unwrap(), want, "{count} lines, packed");
            }
        }
        assert_eq!(last_lines(&tempfile::tempfile().unwrap(), 0, 5).unwrap(), Err(0));
    }
}
