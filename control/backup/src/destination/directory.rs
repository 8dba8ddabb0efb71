//! Backups as files: written beside, made durable, renamed; open to their owner only.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use sampan_util::file::{AtomicFile, Durability, Mode};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::{Entry, Existing, Sink};
use crate::BackupError;
use crate::secret::random;
use sampan_util::hex;

/// What the names of unfinished files end with; they begin with a dot.
const PARTIAL: &str = ".partial";
/// How many random bytes stand before that.
const RANDOM_BYTES: usize = 8;
/// No backup takes so long: an unfinished file that is older was left by a crash, even if no lock tells that.
const MAX_UNFINISHED_AGE: Duration = Duration::from_secs(24 * 3_600);

pub(super) async fn create(dir: &Path, name: &str, existing: Existing) -> Result<Box<dyn Sink>, BackupError> {
    let target = dir.join(name);
    match tokio::fs::symlink_metadata(&target).await {
        Ok(found) if existing == Existing::Refuse || found.is_dir() => {
            return Err(BackupError::Exists { at: target.display().to_string() });
        }
        _ => {}
    }
    remove_abandoned(dir).await;
    let mut random_part = [0; RANDOM_BYTES];
    random(&mut random_part)?;
    let partial = dir.join(format!(".{name}.{}{PARTIAL}", hex::encode(&random_part)));
    let to = target.clone();
    let opened = blocking(move || {
        let partial = AtomicFile::create_at(partial, &to, Mode::PRIVATE)?;
        // The lock tells others that the file is still being written. Some file systems have none.
        drop(partial.file().try_lock());
        Ok((File::from_std(partial.file().try_clone()?), partial))
    });
    let (file, partial) = opened.await.map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => BackupError::Missing { at: format!("the directory {}", dir.display()) },
        _ => BackupError::io("writing", &target.display(), source),
    })?;
    Ok(Box::new(NewFile { file, partial, target, existing }))
}

/// A file that is not yet where it belongs.
struct NewFile {
    /// A second descriptor of `partial`, for asynchronous writes.
    file: File,
    partial: AtomicFile,
    target: PathBuf,
    existing: Existing,
}

#[async_trait]
impl Sink for NewFile {
    async fn write(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        let written = self.file.write_all(&bytes).await;
        written.map_err(|source| BackupError::io("writing", &self.target.display(), source))
    }

    async fn commit(self: Box<Self>) -> Result<(), BackupError> {
        let Self { mut file, partial, target, existing } = *self;
        let failed = |source| BackupError::io("writing", &target.display(), source);
        // What was handed over last may fail only now.
        file.flush().await.map_err(failed)?;
        let committed = blocking(move || match existing {
            Existing::Replace => partial.commit(Durability::Full),
            Existing::Refuse => partial.commit_new(Durability::Full),
        });
        committed.await.map_err(failed)
    }

    async fn discard(self: Box<Self>) {
        let Self { mut file, partial, .. } = *self;
        // Nothing is written any more once the file goes.
        let _ = file.flush().await;
        drop(file);
        drop(partial);
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

pub(super) async fn read(dir: &Path, name: &str) -> Result<Box<dyn AsyncRead + Send + Unpin>, BackupError> {
    Ok(Box::new(open(dir, name).await?))
}

pub(super) async fn read_prefix(dir: &Path, name: &str, most: usize) -> Result<Bytes, BackupError> {
    let mut file = open(dir, name).await?.take(most as u64);
    let mut out = BytesMut::new();
    while file.read_buf(&mut out).await.map_err(BackupError::reading)? > 0 {}
    Ok(out.freeze())
}

async fn open(dir: &Path, name: &str) -> Result<File, BackupError> {
    let path = dir.join(name);
    File::open(&path).await.map_err(|source| BackupError::io("reading", &path.display(), source))
}

pub(super) async fn delete(dir: &Path, name: &str) -> Result<(), BackupError> {
    let path = dir.join(name);
    let removed = tokio::fs::remove_file(&path).await;
    removed.map_err(|source| BackupError::io("deleting", &path.display(), source))
}

pub(super) async fn entries(dir: &Path) -> Result<Vec<Entry>, BackupError> {
    Ok(files(dir).await?.into_iter().map(|(name, found)| Entry { name, size: found.len() }).collect())
}

pub(super) async fn prepare(dir: &Path) -> Result<(), BackupError> {
    let failed = |source| BackupError::io("creating", &dir.display(), source);
    tokio::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).await.map_err(failed)?;
    remove_abandoned(dir).await;
    Ok(())
}

/// Removes the unfinished files that interrupted saves have left. One that stays only takes room.
async fn remove_abandoned(dir: &Path) {
    for (name, found) in files(dir).await.unwrap_or_default() {
        if !is_unfinished(&name) {
            continue;
        }
        let path = dir.join(&name);
        let is_unlocked = blocking(move || Ok(std::fs::File::open(path)?.try_lock().is_ok())).await;
        // The writer of an empty file may be about to lock it.
        let has_no_writer = found.len() > 0 && is_unlocked.unwrap_or(false);
        let age = found.modified().ok().and_then(|changed| SystemTime::now().duration_since(changed).ok());
        if has_no_writer || age.is_some_and(|age| age > MAX_UNFINISHED_AGE) {
            drop(delete(dir, &name).await);
        }
    }
}

/// Whether [`create`] has given a file this name. Other programs may end theirs in the same way.
fn is_unfinished(name: &str) -> bool {
    let parts = name.strip_prefix('.').and_then(|name| name.strip_suffix(PARTIAL)?.rsplit_once('.'));
    parts.and_then(|(_, random)| hex::decode(random)).is_some_and(|random| random.len() == RANDOM_BYTES)
}

/// The regular files of a directory; of one that is not there, none.
async fn files(dir: &Path) -> Result<Vec<(String, std::fs::Metadata)>, BackupError> {
    let failed = |source| BackupError::io("reading", &dir.display(), source);
    let mut read = match tokio::fs::read_dir(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(failed)?,
    };
    let mut files = Vec::new();
    while let Some(entry) = read.next_entry().await.map_err(failed)? {
        // A file that was deleted meanwhile is left out.
        let Ok(found) = entry.metadata().await else { continue };
        if let (true, Ok(name)) = (found.is_file(), entry.file_name().into_string()) {
            files.push((name, found));
        }
    }
    Ok(files)
}
