//! The parts of scheduled backups. Bundles and images are [shared](crate::shared) by all backups at a destination.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use sampan_archive::encrypted::Key;
use sampan_archive::{MIN_RESERVE, Size};
use sampan_backup::{Attempt, BackupError, Destination, Location, PartsSource, Piece, Prepared, shared_file};
use sampan_util::error::chain;
use sampan_util::pipe::ChannelWriter;
use tokio::sync::mpsc;
use tokio_util::io::SyncIoBridge;

use crate::machine::device_of;
use crate::node::NodeClient;
use crate::part::IMAGES;
use crate::save::{Placement, write_local};
use crate::shared::{self, Reference};
use crate::{Part, RecoveryError, Saver, versions};

/// The free space is checked again after so many bytes.
const CHECK_INTERVAL: u64 = 4 << 20;

/// Whether a schedule has a place for data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// The user has named a destination.
    ForData,
    /// Its backups are in the data directory, which copies of the data would fill.
    ForObjectsOnly,
}

/// See the module's description.
pub struct Scheduled {
    /// What is saved.
    pub saver: Saver,
    /// Whether there is a place for it.
    pub room: Room,
    /// A secret of the cluster, from which the keys of shared files are derived.
    pub secret: Key,
}

#[async_trait]
impl PartsSource for Scheduled {
    async fn begin(&self, attempt: Attempt, destination: &Destination) -> Result<Prepared, BackupError> {
        if self.room == Room::ForObjectsOnly {
            let parts = self.saver.clone().parts(
                Ok(sampan_releases::DataVersions::new()),
                attempt,
                Placement::Nowhere,
                drop,
            );
            return Ok(Prepared { parts, shared: Vec::new() });
        }
        let mut references = Vec::new();
        // If the parts cannot be listed, the backup says so itself.
        for part in self.saver.list().await.map(|(parts, _)| parts).unwrap_or_default() {
            if references.len() < shared_file::MAX_COUNT
                && let Some(reference) = Box::pin(self.share(&part, destination)).await?
            {
                references.push((part, reference));
            }
        }
        let shared = references.iter().map(|(_, reference)| reference.id.clone()).collect();
        let waiting = |release: &str| tracing::info!(release, "the snapshot waits for the end of an update");
        let versions = Box::pin(versions::at_rest(&self.saver.client, &waiting)).await;
        let parts = self.saver.clone().parts(versions, attempt, Placement::Shared(references), drop);
        let length = |piece: &Piece| if let Piece::Data(bytes) = piece { bytes.len() } else { 0 };
        Ok(Prepared { parts: self.keep_reserve(destination, parts, length), shared })
    }

    async fn has_returned(&self, was_missing: &(dyn for<'a> Fn(&'a str) -> bool + Sync)) -> bool {
        if self.room == Room::ForObjectsOnly {
            return false;
        }
        let Ok((parts, mistake)) = self.saver.list().await else { return false };
        if mistake.is_none() && was_missing(&Part::Listing.to_string()) {
            return true;
        }
        let mut nodes = BTreeSet::new();
        for part in parts.iter().filter(|part| was_missing(&part.to_string())) {
            if let Part::Claim(claim) = part
                && nodes.insert(&claim.node)
                && (NodeClient { client: &self.saver.client, name: &claim.node }).is_reachable().await
            {
                return true;
            }
        }
        false
    }

    fn owns(&self, id: &str) -> bool {
        id.starts_with(&shared::prefix(&self.secret))
    }
}

impl Scheduled {
    /// Makes sure that a destination has the shared file of a part. Returns `None` if the backup is to have the part itself, which
    /// also reports a part that cannot be read.
    async fn share(&self, part: &Part, destination: &Destination) -> Result<Option<Reference>, BackupError> {
        let (data_dir, wanted) = (self.saver.data_dir.clone(), part.clone());
        let Ok(Some(content)) = blocking(move || content_of(&data_dir, &wanted)).await else {
            return Ok(None);
        };
        let reference = Reference::new(&self.secret, &content);
        let location = destination.at(shared_file::name(&reference.id));
        if is_intact(&location, &reference).await {
            return Ok(Some(reference));
        }

        let (sender, mut pieces) = mpsc::channel(1);
        let (data_dir, wanted, written) = (self.saver.data_dir.clone(), part.clone(), reference.clone());
        let writer = tokio::task::spawn_blocking(move || {
            written.write(ChannelWriter(sender), |to| write_local(&data_dir, &wanted, to))?;
            if content_of(&data_dir, &wanted)? != Some(content) {
                return Err(RecoveryError::Refused("it was changed while it was read".to_owned()));
            }
            Ok(())
        });
        let end = async {
            let failure = writer.await.map_err(|error| io::Error::other(error).into()).flatten().err()?;
            Some(Err(BackupError::Incoming(io::Error::other(failure))))
        };
        let pieces = futures::stream::poll_fn(move |cx| pieces.poll_recv(cx)).map(Ok);
        let stream = pieces.chain(futures::stream::once(end).filter_map(std::future::ready)).boxed();
        match location.replace(self.keep_reserve(destination, stream, Bytes::len)).await {
            Ok(()) => Ok(Some(reference)),
            Err(BackupError::Incoming(error)) => {
                tracing::debug!(%part, error = chain(&error), "failed to write a shared file");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Ends a stream before it fills the disk of the data directory, if it goes there: the database and the pods need that room.
    fn keep_reserve<T: Send + 'static>(
        &self,
        destination: &Destination,
        stream: BoxStream<'static, Result<T, BackupError>>,
        length: fn(&T) -> usize,
    ) -> BoxStream<'static, Result<T, BackupError>> {
        let data_dir = &self.saver.data_dir;
        let directory: PathBuf = match destination {
            Destination::Directory(directory) if device_of(directory) == device_of(data_dir) => {
                directory.clone()
            }
            _ => return stream,
        };
        let reserve = sampan_releases::recorded_reserve(data_dir).max(MIN_RESERVE);
        let mut unchecked = 0;
        let check = move |item: T| {
            unchecked += length(&item) as u64;
            if unchecked >= CHECK_INTERVAL {
                unchecked = 0;
                if let Err(error) = sampan_archive::check_room(
                    &directory,
                    Size { entries: 1, bytes: CHECK_INTERVAL },
                    reserve,
                ) {
                    let at =
                        format!("{}, which shares its disk with the server ({error})", directory.display());
                    return std::future::ready(Err(BackupError::NoSpace { at }));
                }
            }
            std::future::ready(Ok(item))
        };
        stream.and_then(check).boxed()
    }
}

/// A hash of a part's content, if it is of a kind that is shared. Blocks.
fn content_of(data_dir: &Path, part: &Part) -> io::Result<Option<String>> {
    let (images, only) = IMAGES;
    match part {
        Part::Bundle { digest, .. } => Ok(Some(digest.to_string())),
        Part::Directory(name) if name == images => {
            sampan_archive::fingerprint(&data_dir.join(name), only).map(Some)
        }
        _ => Ok(None),
    }
}

/// Whether a shared file can be relied on. A stick may damage a file, and all backups with it; a bucket checks its own.
async fn is_intact(location: &Location, reference: &Reference) -> bool {
    if matches!(location.destination, Destination::Bucket(_)) {
        return location.exists().await;
    }
    let Ok(file) = location.read().await else { return false };
    let (file, reference) = (SyncIoBridge::new(file), reference.clone());
    blocking(move || reference.verify(file)).await.is_ok()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
