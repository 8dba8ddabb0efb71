//! Fetches a blob: continues after a broken connection or an interrupted pull, and checks the digest of
//! the complete blob.
//!
//! An incomplete blob is in the layout of its image. A pull moves it there from the directory of
//! incomplete blobs, and moves it back if it is still incomplete at the end. So two pulls never write to the
//! same file.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use sampan_http::download::{DownloadError, Interruption, append, body_offset};
use sampan_meter::Meter;
use sampan_util::backoff::FailureStreak;
use tokio::io::BufWriter;

use super::Failure;
use super::http::Http;
use super::session::Session;
use crate::Digest;

/// How many broken connections in a row may bring no progress.
const TRIES: u32 = 4;
/// How many bytes are written at a time.
const BUFFER: usize = 256 << 10;
/// The free disk space that must remain, in bytes.
const SPARE: u64 = 16 << 20;

/// A blob that must be fetched.
#[derive(Clone, Copy, Debug)]
pub struct BlobRequest {
    /// The digest of its content.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// A server that has a blob.
#[async_trait]
pub(super) trait BlobSource: Sync {
    /// The client that fetches from it.
    fn client(&self) -> &Http;

    /// Fetches the missing bytes over one connection.
    async fn resume(&self, wanted: BlobRequest, part: &Part, here: &Report<'_>) -> Result<(), Failure>;
}

/// Receives the number of bytes of a blob that were fetched.
pub(super) type Report<'a> = dyn Fn(u64) + Send + Sync + 'a;

#[async_trait]
impl BlobSource for Session {
    fn client(&self) -> &Http {
        self.http()
    }

    async fn resume(&self, wanted: BlobRequest, part: &Part, here: &Report<'_>) -> Result<(), Failure> {
        resume(self, wanted, part, here).await
    }
}

/// An incomplete blob.
pub(super) struct Part {
    path: PathBuf,
    /// Its path between pulls.
    home: PathBuf,
    whole: bool,
    digest: String,
    meter: Meter,
}

impl Part {
    /// Takes the part that an earlier pull fetched, if there is one.
    fn take(parts: &Path, wanted: &BlobRequest, to: &Path, meter: &Meter) -> Self {
        let (path, home) = (to.with_extension("part"), parts.join(wanted.digest.hex()));
        // Usually there is none.
        let _ = fs::rename(&home, &path);
        Self { path, home, whole: false, digest: wanted.digest.hex(), meter: meter.clone() }
    }

    /// Opens it for appending.
    pub(super) async fn open(&self) -> Result<BufWriter<tokio::fs::File>, Failure> {
        let file = tokio::fs::File::options().create(true).append(true).open(&self.path).await;
        Ok(BufWriter::with_capacity(BUFFER, file.map_err(disk)?))
    }

    pub(super) fn len(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |found| found.len())
    }

    fn clear(&self) {
        self.meter.discard_download(&self.digest, self.len());
        let _ = fs::remove_file(&self.path);
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if !self.whole && self.len() > 0 {
            // If it cannot be moved, the next pull fetches it from the start.
            let _ = fs::rename(&self.path, &self.home);
        }
    }
}

/// Fetches a blob to a file. `here` is set to the number of bytes that were fetched.
pub(super) async fn fetch(
    source: &dyn BlobSource,
    wanted: BlobRequest,
    parts: &Path,
    to: &Path,
    here: &(dyn Fn(u64) + Send + Sync),
) -> Result<(), Failure> {
    let mut part = Part::take(parts, &wanted, to, source.client().meter());
    check_room(&part, wanted.size)?;
    let mut furthest = part.len();
    let mut streak = FailureStreak::new(furthest);
    while part.len() != wanted.size || wanted.size == 0 {
        if part.len() > wanted.size {
            part.clear();
        }
        part.meter.admit_download(&part.digest).map_err(|wait| Failure::RateLimited(wait.to_string()))?;
        let broken = match source.resume(wanted, &part, here).await {
            Ok(()) => break,
            Err(Failure::Unreachable(why)) => why,
            Err(other) => return Err(other),
        };
        let now = part.len();
        // Where each attempt begins anew, only one that gets further than all before has made progress.
        furthest = furthest.max(now);
        let tries = streak.record(furthest);
        if tries >= TRIES {
            let megabytes = |bytes: u64| bytes as f64 / 1e6;
            return Err(Failure::Unreachable(format!(
                "{broken}; {:.1} of {:.1} MB are downloaded, and the next pull resumes from there",
                megabytes(now),
                megabytes(wanted.size)
            )));
        }
        tokio::time::sleep(source.client().timeouts().pause.saturating_mul(tries)).await;
    }
    let path = part.path.clone();
    let found = tokio::task::spawn_blocking(move || Digest::of_reader(&mut fs::File::open(path)?)).await;
    let (found, size) = found.map_err(io::Error::other).flatten().map_err(disk)?;
    if found != wanted.digest || size != wanted.size {
        part.clear();
        let BlobRequest { digest, size: stated } = wanted;
        return Err(Failure::Mismatch(format!(
            "digest or size mismatch: the blob {digest} of {stated} bytes came as {size} bytes with the content of {found}"
        )));
    }
    fs::rename(&part.path, to).map_err(disk)?;
    part.whole = true;
    Ok(())
}

/// Like [`fetch`], but starts once more if a part from an earlier run turns out to be damaged, as after a power cut. So a
/// mismatch is always the server's.
pub(super) async fn fetch_or_restart(
    source: &dyn BlobSource,
    wanted: BlobRequest,
    parts: &Path,
    to: &Path,
) -> Result<(), Failure> {
    let mut is_resumed = parts.join(wanted.digest.hex()).exists() || to.with_extension("part").exists();
    loop {
        match fetch(source, wanted, parts, to, &|_| {}).await {
            Err(Failure::Mismatch(_)) if is_resumed => is_resumed = false,
            other => return other,
        }
    }
}

/// Fails if the disk does not have enough space for a blob.
fn check_room(part: &Part, size: u64) -> Result<(), Failure> {
    let directory = part.path.parent().unwrap_or(Path::new("/"));
    let room = sampan_util::disk::available_space(directory).unwrap_or(u64::MAX);
    let missing = size.saturating_sub(part.len());
    if missing.saturating_add(SPARE) <= room {
        return Ok(());
    }
    Err(Failure::DiskFull(format!(
        "not enough disk space: {} MB are to be downloaded, and the disk has {} MB left",
        missing >> 20,
        room >> 20
    )))
}

async fn resume(
    session: &Session,
    wanted: BlobRequest,
    part: &Part,
    here: &(dyn Fn(u64) + Send + Sync),
) -> Result<(), Failure> {
    let have = part.len();
    let response = session.blob(&wanted.digest, have).await?;
    let continues = body_offset(&response, have) == Some(have);
    if response.status() == StatusCode::RANGE_NOT_SATISFIABLE || (have > 0 && !continues) {
        // The registry cannot continue from the middle.
        part.clear();
        if response.status() != StatusCode::OK {
            return Err(Failure::Unreachable(
                "the registry cannot resume an interrupted download".to_owned(),
            ));
        }
    }
    let mut file = part.open().await?;
    let silence = session.http().timeouts().silence;
    let appended = append(response.into_body(), &mut file, part.len()..wanted.size, silence, here).await;
    appended.map_err(|error| match error {
        DownloadError::Interrupted(cause) => interrupted(&cause, silence),
        DownloadError::TooShort => Failure::Unreachable("the connection ended early".to_owned()),
        DownloadError::TooLong => {
            Failure::Mismatch(format!("the blob {} is larger than stated", wanted.digest))
        }
        DownloadError::Write(error) => disk(error),
    })
}

/// The failure of a body that broke off, or was idle for `silence`.
pub(super) fn interrupted(cause: &Interruption, silence: Duration) -> Failure {
    Failure::Unreachable(match cause {
        Interruption::Idle(_) => format!("the registry sent nothing for {silence:?}"),
        Interruption::Connection(error) => {
            format!("the connection failed: {}", sampan_util::error::chain(&**error))
        }
    })
}

pub(super) fn disk(error: io::Error) -> Failure {
    let why = format!("failed to write the blob: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Failure::DiskFull(why),
        _ => Failure::Disk(why),
    }
}
