//! Receives a part: continues an earlier download, decodes it, and checks its digest.
//!
//! The encoded bytes are collected in `<part>-<their digest>.part`, so bytes of different encodings never mix. Only one
//! chunk of all downloads is under way, and its size follows the link's speed: other traffic waits behind it for about
//! a second at most.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use sampan_cri::Progress;
use sampan_images::single_flight::Stage;
use sampan_images::{Digest, durable};
use sampan_meter::Meter;
use sampan_util::disk::available_space;
use sampan_util::file::{AtomicFile, Durability, Mode, parent};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::blocking;
use crate::session::{BUFFER, Session};
use crate::wire::{Encoding, Request, Response, Transfer};
use crate::{Error, codec};

/// The least and the largest size of a chunk, in bytes.
const CHUNK: (u32, u32) = (16 << 10, 2 << 20);
/// How long a chunk should occupy the link.
const CHUNK_TIME: Duration = Duration::from_millis(800);
/// The free disk space that must remain, in bytes.
const SPARE: u64 = 16 << 20;

/// The size of the next chunk, after one that took `elapsed` from its first byte to its last.
fn next_chunk(size: u32, elapsed: Duration) -> u32 {
    let size = if elapsed > CHUNK_TIME {
        size / 2
    } else if elapsed < CHUNK_TIME / 2 {
        size * 2
    } else {
        size
    };
    size.clamp(CHUNK.0, CHUNK.1)
}

/// A lock for each part that is being received into one directory.
pub(crate) type PartLocks = Arc<parking_lot::Mutex<HashMap<Digest, Weak<Mutex<()>>>>>;

/// The downloads over one link.
pub(crate) struct Downloads {
    directory: PathBuf,
    /// Held while a chunk is under way.
    link: Mutex<()>,
    parts: PartLocks,
    received: AtomicU64,
    /// The data plan of the link, which counts the bytes itself.
    pub(crate) meter: Meter,
}

/// A part to receive.
pub(crate) struct Download<'a> {
    pub part: Digest,
    /// The digest that it must have, if the client knows it.
    pub expected: Option<Digest>,
    /// A file that may be an earlier version of it.
    pub base: Option<&'a Path>,
    /// The file that it becomes, atomically.
    pub output: &'a Path,
    pub stage: &'a Stage,
}

impl Downloads {
    /// Downloads that keep incomplete files in `directory`.
    pub(crate) fn new(directory: PathBuf, parts: PartLocks) -> Self {
        Self { directory, link: Mutex::new(()), parts, received: AtomicU64::new(0), meter: Meter::default() }
    }

    /// The number of bytes of all parts that were received.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    /// The file for a complete part that waits for the other parts of its image.
    pub(crate) fn complete(&self, part: &Digest) -> PathBuf {
        self.directory.join(format!("{}.complete", part.hex()))
    }

    /// Selects a part that the session has opened, and receives it.
    pub(crate) async fn fetch(&self, session: &mut Session, download: &Download<'_>) -> Result<(), Error> {
        self.meter.admit_download(&download.part.hex())?;
        let (part, base) = (download.part, download.base.map(Path::to_owned));
        let base = blocking(move || {
            let file = base.and_then(|base| File::open(base).ok());
            let file =
                file.filter(|file| file.metadata().is_ok_and(|it| codec::affords_difference(it.len())));
            Ok(file.and_then(|file| Some((codec::possession(&part, &file).ok()?, file))))
        });
        let (possession, base) = base.await?.unzip();
        session.send(&Request::Select { part, base: possession }).await?;
        let Response::Selected(transfer) = session.response(None, download.stage).await? else {
            return Err(Error::unexpected());
        };
        self.receive(session, download, transfer, base).await
    }

    /// Receives the selected part.
    pub(crate) async fn receive(
        &self,
        session: &mut Session,
        download: &Download<'_>,
        transfer: Transfer,
        base: Option<File>,
    ) -> Result<(), Error> {
        if download.expected.is_some_and(|expected| expected != transfer.decoded.digest) {
            return Err(Error::Failed(format!("the sender's file does not match digest {}", download.part)));
        }
        let lock = self.lock_for(download.part).lock_owned().await;
        let prefix = format!("{}-", download.part.hex());
        let path = self.directory.join(format!("{prefix}{}.part", transfer.encoded.digest.hex()));
        let (partial, output) = (path.clone(), download.output.to_owned());
        let Some((file, offset)) = blocking(move || begin(&partial, &prefix, &transfer, &output)).await?
        else {
            return Ok(());
        };
        let mut file = tokio::fs::File::from_std(file);
        let filled = self.fill(session, &mut file, offset, transfer.encoded.size, download.stage).await;
        file.flush().await?;
        filled?;
        let (output, part, meter) = (download.output.to_owned(), download.part, self.meter.clone());
        blocking(move || {
            let _lock = lock;
            let finished = finish(&path, &transfer, base.as_ref(), &output);
            // A lack of space or memory is no reason to download it again.
            let shortages = [io::ErrorKind::StorageFull, io::ErrorKind::OutOfMemory];
            if !finished.as_ref().is_err_and(|error| shortages.contains(&error.kind())) {
                if finished.is_err() {
                    meter.discard_download(&part.hex(), transfer.encoded.size);
                }
                durable::remove(&path)?;
            }
            Ok(finished?)
        })
        .await
    }

    fn lock_for(&self, part: Digest) -> Arc<Mutex<()>> {
        let mut parts = self.parts.lock();
        parts.retain(|_, lock| lock.strong_count() > 0);
        let lock = parts.get(&part).and_then(Weak::upgrade).unwrap_or_default();
        parts.insert(part, Arc::downgrade(&lock));
        lock
    }

    /// Appends the bytes from `offset` to `total` to the file.
    async fn fill(
        &self,
        session: &mut Session,
        file: &mut tokio::fs::File,
        mut offset: u64,
        total: u64,
        stage: &Stage,
    ) -> Result<(), Error> {
        let (mut buffer, mut chunk) = (vec![0; BUFFER], CHUNK.0);
        while offset < total {
            stage.set(Progress::Fetching { done: offset, total });
            let _turn = self.link.lock().await;
            let wanted = (total - offset).min(self.meter.allowance()?.max(CHUNK.0.into()));
            let length = u32::try_from(wanted).map_or(chunk, |wanted| wanted.min(chunk));
            session.send(&Request::Read { offset, length }).await?;
            let (mut left, mut first) = (length as usize, None);
            while left > 0 {
                let read = session.read(buffer.get_mut(..left.min(BUFFER)).unwrap_or_default()).await?;
                first.get_or_insert_with(Instant::now);
                file.write_all(buffer.get(..read).unwrap_or_default()).await?;
                self.received.fetch_add(read as u64, Relaxed);
                left -= read;
            }
            offset += u64::from(length);
            chunk = next_chunk(chunk, first.map_or(Duration::ZERO, |first| first.elapsed()));
        }
        Ok(())
    }
}

/// Opens the incomplete file, with the offset at which it continues; `None` if the output is complete already. Removes
/// the part's files in other encodings.
fn begin(
    path: &Path,
    prefix: &str,
    transfer: &Transfer,
    output: &Path,
) -> Result<Option<(File, u64)>, Error> {
    if File::open(output).and_then(|file| codec::content(&file)).is_ok_and(|found| found == transfer.decoded)
    {
        return Ok(None);
    }
    let directory = parent(path);
    durable::private_directory(directory)?;
    for name in durable::names(directory)? {
        let is_other_encoding =
            name.to_str().is_some_and(|name| name.starts_with(prefix) && name.ends_with(".part"));
        if is_other_encoding && path.file_name() != Some(name.as_os_str()) {
            durable::remove(&directory.join(name))?;
        }
    }
    let file = File::options().create(true).append(true).open(path)?;
    let offset = file.metadata()?.len();
    let left = transfer.encoded.size.saturating_sub(offset);
    for (directory, needed) in [(directory, left), (parent(output), transfer.decoded.size)] {
        let free = available_space(directory)?;
        if free < needed.saturating_add(SPARE) {
            let (path, needed, free) = (directory.display(), needed.saturating_add(SPARE) >> 20, free >> 20);
            return Err(Error::Failed(format!(
                "the disk of {path} has {free} MiB free, and {needed} MiB are needed"
            )));
        }
    }
    Ok(Some((file, offset)))
}

/// Decodes the complete file, and moves the result to `output` if its digest is correct.
fn finish(path: &Path, transfer: &Transfer, base: Option<&File>, output: &Path) -> io::Result<()> {
    let draft = AtomicFile::create(output, Mode::DEFAULT)?;
    let mut decoded = draft.file();
    let (mut encoded, size) = (File::open(path)?, transfer.decoded.size);
    match transfer.encoding {
        Encoding::Plain => io::copy(&mut encoded, &mut decoded).map(drop)?,
        Encoding::Compressed => codec::decode(&encoded, None, size, decoded)?,
        Encoding::Difference => codec::decode(&encoded, base, size, decoded)?,
    }
    if codec::content(decoded)? != transfer.decoded {
        return Err(io::Error::other(format!(
            "the download does not match digest {}",
            transfer.decoded.digest
        )));
    }
    draft.commit(Durability::Content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_occupies_a_link_for_less_than_a_second() {
        for (bytes_per_second, expected) in [(8_000, 16 << 10), (125_000, 64 << 10), (100_000_000, 2 << 20)] {
            for start in [CHUNK.0, CHUNK.1] {
                let time = |size: u32| Duration::from_secs(size.into()) / bytes_per_second;
                assert_eq!((0..10).fold(start, |size, _| next_chunk(size, time(size))), expected);
            }
        }
    }
}
