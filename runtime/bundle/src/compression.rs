//! Compresses the files of bundles with Zstandard. Everything here blocks.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use sampan_images::{Digest, Hashing};

use crate::{Compressed, Entry};

/// Higher levels take minutes for an interpreter's code, and save a tenth more.
const LEVEL: i32 = 12;
/// The logarithm of the window, which is the memory that a device needs: 4 MiB.
const WINDOW_LOG: u32 = 22;

/// Writes a file's compressed form.
pub fn compress(from: &Path, to: &Path) -> io::Result<Compressed> {
    let mut input = File::open(from)?;
    let mut encoder = zstd::Encoder::new(File::create(to)?, LEVEL)?;
    encoder.window_log(WINDOW_LOG)?;
    encoder.include_checksum(true)?;
    encoder.set_pledged_src_size(Some(input.metadata()?.len()))?;
    io::copy(&mut input, &mut encoder)?;
    encoder.finish()?;
    let (digest, size) = Digest::of_reader(&mut File::open(to)?)?;
    Ok(Compressed { size, digest })
}

/// A reader of what was compressed.
pub fn decompress(from: impl Read) -> io::Result<impl Read> {
    let mut decoder = zstd::Decoder::new(from)?;
    decoder.window_log_max(WINDOW_LOG)?;
    Ok(decoder)
}

/// Copies the content of a file, and returns whether that is the listed one.
pub(crate) fn copy_checked(from: impl Read, entry: &Entry, to: &mut dyn Write) -> io::Result<bool> {
    let mut content = Hashing::new(from.take(entry.size.saturating_add(1)));
    let size = io::copy(&mut content, to)?;
    Ok(size == entry.size && content.finish() == entry.digest)
}

/// The same from the file's compressed form, which must be the listed one too.
pub(crate) fn decompress_checked(from: impl Read, entry: &Entry, to: &mut dyn Write) -> io::Result<bool> {
    let mut from = Hashing::new(from);
    let is_intact = match copy_checked(decompress(&mut from)?, entry, to) {
        // Only the decoder's errors have no code of the system.
        Err(error) if error.kind() == io::ErrorKind::Other && error.raw_os_error().is_none() => false,
        copied => copied?,
    };
    Ok(is_intact && entry.compressed.is_some_and(|compressed| compressed.digest == from.finish()))
}
