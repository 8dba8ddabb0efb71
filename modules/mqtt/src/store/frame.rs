//! Frames records with checksums, and finds them again, also behind damaged bytes.
//!
//! A frame is the body's length, a check of that length, the body's CRC-32, and the body. Both checks depend on a random
//! salt of the directory, so the search behind damaged bytes cannot take a client's payload for a record.

use std::io::{self, ErrorKind};

use super::sessions::SESSIONS;
use super::{Disk, Location, PAGE_BYTES};

pub(super) const HEADER_BYTES: usize = 12;
const BLOCK_BYTES: usize = 32 << 10;
const CACHE_BYTES: usize = 160 << 10;
const CACHE_BLOCKS: usize = 8;
/// How often a page is read before it counts as damaged.
const READ_ATTEMPTS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum File {
    Segment(u64),
    /// The state at the start of the segment with this number.
    Snapshot(u64),
    /// The copy of the snapshot's sessions.
    Sessions,
}

/// Reads records through a small cache.
pub struct Reader {
    salt: u64,
    /// The most recently used block is the last.
    blocks: Vec<Block>,
    /// Counts the bytes other than padding that [`Reader::next`] has skipped.
    pub skipped: u64,
}

struct Block {
    file: File,
    offset: u64,
    bytes: Vec<u8>,
}

impl File {
    /// The file and the salt that a name stands for.
    pub fn parse(name: &str) -> Option<(Self, u64)> {
        let (number, rest) = name.split_once('-')?;
        let (number, (salt, extension)) = (number.parse().ok()?, rest.split_once('.')?);
        let file = match extension {
            "log" => Self::Segment(number),
            "state" => Self::Snapshot(number),
            _ => return None,
        };
        Some((file, u64::from_str_radix(salt, 16).ok().filter(|_| salt.len() == 16)?))
    }
}

impl Reader {
    pub fn new(salt: u64) -> Self {
        Self { salt, blocks: Vec::new(), skipped: 0 }
    }

    pub fn salt(&self) -> u64 {
        self.salt
    }

    pub fn name(&self, file: File) -> String {
        match file {
            File::Segment(number) => format!("{number:010}-{:016x}.log", self.salt),
            File::Snapshot(number) => format!("{number:010}-{:016x}.state", self.salt),
            File::Sessions => SESSIONS.to_owned(),
        }
    }

    fn length_check(&self, length: u32) -> u32 {
        (length ^ self.salt as u32).wrapping_mul(0x9e37_79b1)
    }

    fn checksum(&self, body: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial((self.salt >> 32) as u32);
        hasher.update(body);
        hasher.finalize()
    }

    /// Appends a frame around what `encode` appends.
    pub fn frame(&self, output: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = output.len();
        output.extend([0; HEADER_BYTES]);
        encode(output);
        if let Some((header, body)) =
            output.get_mut(start..).and_then(|frame| frame.split_at_mut_checked(HEADER_BYTES))
        {
            let length = body.len() as u32;
            let words = [length, self.length_check(length), self.checksum(body)];
            header.copy_from_slice(words.map(u32::to_le_bytes).as_flattened());
        }
    }

    /// The first intact record from `offset` on that ends before `end`, with its body.
    pub fn next(
        &mut self,
        disk: &mut dyn Disk,
        file: File,
        mut offset: u64,
        end: u64,
    ) -> io::Result<Option<(Location, &[u8])>> {
        while offset + HEADER_BYTES as u64 <= end {
            self.load(disk, file, offset..offset + HEADER_BYTES as u64, end)?;
            let (bytes, mut step) = (self.loaded(offset), 1);
            let word = |index: usize| bytes.as_chunks().0.get(index).copied().map_or(0, u32::from_le_bytes);
            let (length, check, checksum) = (word(0), word(1), word(2));
            let size = HEADER_BYTES as u64 + u64::from(length);
            if length == 0 {
                // A header begins with at most three zeros.
                step = bytes.iter().take_while(|byte| **byte == 0).count().saturating_sub(3).max(1);
            } else if check == self.length_check(length) && offset + size <= end {
                self.load(disk, file, offset..offset + size, end)?;
                let body = HEADER_BYTES..size as usize;
                if self.loaded(offset).get(body.clone()).is_some_and(|body| self.checksum(body) == checksum) {
                    let location = Location { offset, size: size as u32 };
                    return Ok(self.loaded(offset).get(body).map(|body| (location, body)));
                }
            }
            self.skipped += u64::from(length != 0);
            offset += step as u64;
        }
        Ok(None)
    }

    /// The bytes of the last block from an offset of its file on.
    fn loaded(&self, offset: u64) -> &[u8] {
        self.blocks
            .last()
            .and_then(|block| block.bytes.get((offset - block.offset) as usize..))
            .unwrap_or_default()
    }

    /// Makes the last block one that holds the range.
    fn load(
        &mut self,
        disk: &mut dyn Disk,
        file: File,
        range: std::ops::Range<u64>,
        end: u64,
    ) -> io::Result<()> {
        let holds = |block: &Block| {
            block.file == file
                && block.offset <= range.start
                && range.end <= block.offset + block.bytes.len() as u64
        };
        match self.blocks.iter().rposition(holds) {
            Some(index) => self.blocks.get_mut(index..).unwrap_or_default().rotate_left(1),
            None => {
                let length = (range.end - range.start).max(BLOCK_BYTES as u64).min(end - range.start);
                let bytes = read(disk, &self.name(file), range.start, length as usize)?;
                self.remember(file, range.start, bytes);
            }
        }
        Ok(())
    }

    /// Keeps bytes of a file, so that subscribers who keep up cause no reads.
    pub fn remember(&mut self, file: File, offset: u64, bytes: Vec<u8>) {
        let room = CACHE_BYTES.saturating_sub(bytes.capacity());
        while self.blocks.len() >= CACHE_BLOCKS
            || self.blocks.iter().map(|block| block.bytes.capacity()).sum::<usize>() > room
        {
            self.blocks.remove(0);
        }
        self.blocks.push(Block { file, offset, bytes });
    }

    pub fn clear(&mut self) {
        self.blocks.clear();
    }
}

/// Exactly `length` bytes. Pages that the medium cannot return, or that are missing, are filled with invalid bytes.
pub(super) fn read(disk: &mut dyn Disk, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = match disk.read(name, offset, length) {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            let mut bytes = Vec::new();
            while bytes.len() < length {
                let start = offset + bytes.len() as u64;
                let page = (PAGE_BYTES - (start % PAGE_BYTES as u64) as usize).min(length - bytes.len());
                let end = bytes.len() + page;
                bytes.extend(read_page(disk, name, start, page)?);
                bytes.resize(end, 0xff);
            }
            bytes
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        other => other?,
    };
    bytes.resize(length, 0xff);
    Ok(bytes)
}

/// No bytes if the medium cannot return the page.
fn read_page(disk: &mut dyn Disk, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    for _ in 0..READ_ATTEMPTS {
        match disk.read(name, offset, length) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {}
            other => return other,
        }
    }
    Ok(Vec::new())
}
