//! Where backups are: a directory, or a folder of an S3 bucket.

#[cfg_attr(not(feature = "s3"), path = "no_bucket.rs")]
mod bucket;
mod bucket_settings;
mod directory;
#[cfg(feature = "s3")]
mod http;
#[cfg(feature = "s3")]
mod tls;
#[cfg_attr(not(feature = "s3"), allow(dead_code, reason = "only its trait is used then"))]
mod traffic;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::io::AsyncRead;

pub use bucket::Bucket;
pub use bucket_settings::{BucketLookup, BucketSettings, PlainHttp, UploadChecksum};
pub use traffic::DataPlan;

use crate::BackupError;

/// Whether a backup may take the place of another one of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Existing {
    /// What is there stays, and the backup is refused.
    #[default]
    Refuse,
    /// What is there is replaced, once the new one is complete.
    Replace,
}

/// Where backups are kept.
#[derive(Clone, Debug)]
pub enum Destination {
    /// A directory.
    Directory(PathBuf),
    /// A folder of a bucket.
    Bucket(Bucket),
}

impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

/// One backup: a place and a name there.
#[derive(Clone, Debug)]
pub struct Location {
    /// Where.
    pub destination: Destination,
    /// File name, or the object's name within the folder.
    pub name: String,
}

impl Location {
    /// The file at `path`; refuses a path that names none.
    pub fn file(path: &Path) -> Result<Self, BackupError> {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(name) = name else {
            return Err(BackupError::setting(format!("{} is not a file name", path.display())));
        };
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let destination = Destination::Directory(parent.unwrap_or(Path::new(".")).to_owned());
        Ok(Self { destination, name: name.to_owned() })
    }

    /// Deletes the backup.
    pub async fn delete(&self) -> Result<(), BackupError> {
        match &self.destination {
            Destination::Directory(dir) => directory::delete(dir, &self.name).await,
            Destination::Bucket(bucket) => bucket.delete(&self.name).await,
        }
    }

    /// Its bytes.
    pub async fn read(&self) -> Result<Box<dyn AsyncRead + Send + Unpin>, BackupError> {
        match &self.destination {
            Destination::Directory(dir) => directory::read(dir, &self.name).await,
            Destination::Bucket(bucket) => bucket.read(&self.name).await,
        }
    }

    /// Whether it is known to exist. Keys that may only write cannot tell.
    pub async fn exists(&self) -> bool {
        self.read_prefix(1).await.is_ok()
    }

    /// Writes a stream in the place of what is there. After an error, that stays as it was.
    pub async fn replace(
        &self,
        mut stream: BoxStream<'_, Result<Bytes, BackupError>>,
    ) -> Result<(), BackupError> {
        let mut sink = self.create(Existing::Replace).await?;
        let written = async {
            while let Some(bytes) = stream.next().await {
                sink.write(bytes?).await?;
            }
            Ok(())
        };
        match written.await {
            Ok(()) => sink.commit().await,
            Err(error) => {
                sink.discard().await;
                Err(error)
            }
        }
    }

    /// Its first bytes, at most so many.
    pub(crate) async fn read_prefix(&self, most: usize) -> Result<Bytes, BackupError> {
        match &self.destination {
            Destination::Directory(dir) => directory::read_prefix(dir, &self.name, most).await,
            Destination::Bucket(bucket) => bucket.read_prefix(&self.name, most).await,
        }
    }

    /// Begins to write it.
    pub(crate) async fn create(&self, existing: Existing) -> Result<Box<dyn Sink>, BackupError> {
        match &self.destination {
            Destination::Directory(dir) => directory::create(dir, &self.name, existing).await,
            Destination::Bucket(bucket) => bucket.create(&self.name, existing).await,
        }
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.destination {
            Destination::Directory(path) => path.join(&self.name).display().fmt(f),
            Destination::Bucket(bucket) => write!(f, "{bucket}/{}", self.name),
        }
    }
}

/// Something stored at a place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    /// In bytes.
    pub(crate) size: u64,
}

impl Destination {
    /// The files or objects there, in no order; none where there is no such directory.
    pub(crate) async fn entries(&self) -> Result<Vec<Entry>, BackupError> {
        match self {
            Self::Directory(dir) => directory::entries(dir).await,
            Self::Bucket(bucket) => bucket.entries().await,
        }
    }

    /// Makes it ready for backups: a directory is created, open to its owner only, and rid of
    /// what a crash left behind in it.
    pub(crate) async fn prepare(&self) -> Result<(), BackupError> {
        match self {
            Self::Directory(dir) => directory::prepare(dir).await,
            Self::Bucket(_) => Ok(()),
        }
    }

    /// The free bytes of a directory's disk.
    pub(crate) async fn free_space(&self) -> Option<u64> {
        #[allow(irrefutable_let_patterns, reason = "a build without S3 has no other kind of destination")]
        let Self::Directory(dir) = self.clone() else { return None };
        tokio::task::spawn_blocking(move || sampan_util::disk::available_space(&dir)).await.ok()?.ok()
    }

    /// The backup of this name there.
    pub fn at(&self, name: impl Into<String>) -> Location {
        Location { destination: self.clone(), name: name.into() }
    }
}

/// A backup that is being written. It appears under its name when it is committed, whole, or not at all;
/// one that is dropped is discarded as far as that can be done without waiting.
#[async_trait]
pub(crate) trait Sink: Send {
    /// The next bytes.
    async fn write(&mut self, bytes: Bytes) -> Result<(), BackupError>;

    /// Completes the backup: it appears, durably.
    async fn commit(self: Box<Self>) -> Result<(), BackupError>;

    /// Discards the backup: what was stored of it is deleted.
    async fn discard(self: Box<Self>);
}
