//! Making a backup: from a store's snapshot to a file or an object, with bounded memory.

use bytes::BytesMut;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use jiff::Timestamp;
use sampan_store::{Revision, SnapshotCheck, Storage, StorageError};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::destination::{Existing, Location, Sink};
use crate::format::{Encoder, Header, Piece, Sealer, Summary};
use crate::secret::{Cost, Passphrase};
use crate::{BackupError, Destination, KeyFiles};

/// How much of a snapshot is read at once, and may wait between the store and the file.
const BUFFER_SIZE: usize = 256 << 10;

/// The parts of a backup. They are asked for only after the snapshot is complete. An error discards the whole backup.
pub type Parts = BoxStream<'static, Result<Piece, BackupError>>;

/// Whether a backup is begun again if its parts turn out to be [outdated](BackupError::Outdated).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It is.
    Repeatable,
    /// It is not, so such parts end as [`Piece::Doubt`].
    Last,
}

impl Attempt {
    /// The attempts of one backup, in order.
    pub const ALL: [Self; 3] = [Self::Repeatable, Self::Repeatable, Self::Last];
}

/// The origin of a backup; stands in its header, readable without the passphrase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the node.
    pub node: String,
    /// The version of the program.
    pub version: String,
}

/// How a backup is sealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seal {
    /// What opens it again.
    pub passphrase: Passphrase,
    /// What it costs to try a passphrase, at most: a small machine takes less memory and more passes.
    pub cost: Cost,
}

impl Seal {
    /// Sealed with `passphrase`, at the cost that it needs.
    pub fn new(passphrase: Passphrase) -> Self {
        Self { cost: passphrase.cost(), passphrase }
    }
}

/// How a backup is made.
#[derive(Clone, Debug)]
pub struct SaveOptions {
    /// The cluster, node and program that make it.
    pub origin: Origin,
    /// When it is made.
    pub created: Timestamp,
    /// Sealed, or readable without the passphrase.
    pub seal: Option<Seal>,
    /// The cluster's private files, which only a sealed backup carries.
    pub private: Option<KeyFiles>,
    /// Whether it may take the place of another one.
    pub existing: Existing,
    /// The IDs of the [shared files](crate::shared_file) to which its parts refer.
    pub shared: Vec<String>,
}

/// Backs up `storage` while it runs, at one revision. Where this fails or its future is dropped,
/// nothing appears at `location`, and what was there stays.
pub async fn save(
    storage: &dyn Storage,
    location: &Location,
    options: &SaveOptions,
) -> Result<Summary, BackupError> {
    from_storage(storage, None, options, |_| location.clone()).await.map(|(_, summary)| summary)
}

/// Backs up what a plain snapshot stream holds, as [`save`] does; a stream that is not a whole
/// snapshot is refused. For snapshots that come from elsewhere, such as over the network.
pub async fn save_stream(
    snapshot: impl AsyncRead + Send + Unpin,
    location: &Location,
    options: &SaveOptions,
) -> Result<Summary, BackupError> {
    save_with_parts(snapshot, None, location, options).await
}

/// As [`save_stream`], with the parts that follow the snapshot, if there are any.
pub async fn save_with_parts(
    snapshot: impl AsyncRead + Send + Unpin,
    parts: Option<Parts>,
    location: &Location,
    options: &SaveOptions,
) -> Result<Summary, BackupError> {
    from_stream(snapshot, parts, options, |_| location.clone()).await.map(|(_, summary)| summary)
}

/// Backs up `storage` under a name that the revision is part of.
pub(crate) async fn save_named(
    storage: &dyn Storage,
    parts: Option<Parts>,
    destination: &Destination,
    name: impl Fn(Revision) -> String + Send,
    options: &SaveOptions,
) -> Result<(Location, Summary), BackupError> {
    from_storage(storage, parts, options, move |revision| destination.at(name(revision))).await
}

async fn from_storage(
    storage: &dyn Storage,
    parts: Option<Parts>,
    options: &SaveOptions,
    location: impl Fn(Revision) -> Location + Send,
) -> Result<(Location, Summary), BackupError> {
    let (mut to, from) = tokio::io::duplex(BUFFER_SIZE);
    let snapshot = async move { storage.snapshot(&mut to).await };
    // Each ends when the other does: the streams are dropped with their futures.
    let (taken, saved) = tokio::join!(snapshot, from_stream(from, parts, options, location));
    match (taken, saved) {
        (Ok(_), saved) => saved,
        // The store failed because this side stopped reading its snapshot.
        (Err(StorageError::Io(error)), Err(saved)) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Err(saved)
        }
        // The store's own failure cut the stream off.
        (Err(error), Err(BackupError::Unsound { .. })) => Err(BackupError::Store(error)),
        (Err(_), Err(saved)) => Err(saved),
        (Err(error), Ok(_)) => Err(BackupError::Store(error)),
    }
}

async fn from_stream(
    mut snapshot: impl AsyncRead + Send + Unpin,
    parts: Option<Parts>,
    options: &SaveOptions,
    location: impl Fn(Revision) -> Location + Send,
) -> Result<(Location, Summary), BackupError> {
    let mut intake =
        SnapshotReader { check: SnapshotCheck::new(), buffer: BytesMut::with_capacity(BUFFER_SIZE) };
    let mut begin = BytesMut::new();
    let revision = loop {
        if let Some(revision) = intake.check.revision() {
            break revision;
        }
        if !intake.next(&mut snapshot).await? {
            // Says what is wrong with it.
            intake.check.finish()?;
            return Err(BackupError::unsound("its snapshot is empty"));
        }
        begin.extend_from_slice(&intake.buffer);
    };
    let location = location(revision);
    let private = private(options)?;
    let (mut header, sealer) = header(options, private.as_deref(), revision).await?;
    header.parts = parts.is_some();
    header.compressed = header.parts;
    let mut encoder = Encoder::new(header, sealer, private.as_deref().unwrap_or_default())?;
    drop(private);
    encoder.push(&begin)?;
    drop(begin);
    let mut sink = location.create(options.existing).await?;
    match pump(intake, encoder, snapshot, parts, &mut *sink).await {
        Ok(summary) => {
            sink.commit().await?;
            Ok((location, summary))
        }
        Err(error) => {
            sink.discard().await;
            Err(error)
        }
    }
}

/// The private files as they go into the backup.
fn private(options: &SaveOptions) -> Result<Option<Vec<u8>>, BackupError> {
    match (&options.private, &options.seal) {
        (None, _) => Ok(None),
        (Some(files), Some(_)) => files.to_bytes().map(Some),
        (Some(_), None) => Err(BackupError::setting(
            "the cluster's keys are only included in an encrypted backup: give a passphrase",
        )),
    }
}

async fn header(
    options: &SaveOptions,
    private: Option<&[u8]>,
    revision: Revision,
) -> Result<(Header, Option<Sealer>), BackupError> {
    let (seal, sealer) = match &options.seal {
        Some(Seal { passphrase, cost }) => {
            let (header, sealer) = Sealer::begin(passphrase, *cost).await?;
            (Some(header), Some(sealer))
        }
        None => (None, None),
    };
    let Origin { cluster, node, version } = options.origin.clone();
    let private = private.and_then(|bytes| u32::try_from(bytes.len()).ok());
    let header = Header {
        created: options.created,
        cluster,
        node,
        version,
        revision: revision.0,
        seal,
        private,
        parts: false,
        compressed: false,
        shared: options.shared.clone(),
    };
    Ok((header, sealer))
}

async fn pump(
    mut intake: SnapshotReader,
    mut encoder: Encoder,
    mut snapshot: impl AsyncRead + Unpin,
    mut parts: Option<Parts>,
    sink: &mut dyn Sink,
) -> Result<Summary, BackupError> {
    loop {
        let ready = encoder.ready();
        if !ready.is_empty() {
            sink.write(ready).await?;
        }
        if !intake.next(&mut snapshot).await? {
            break;
        }
        encoder.push(&intake.buffer)?;
    }
    let info = intake.check.finish()?;
    drop(intake.buffer);
    while let Some(parts) = &mut parts
        && let Some(piece) = parts.next().await
    {
        encoder.push_piece(&piece?)?;
        let ready = encoder.ready();
        if !ready.is_empty() {
            sink.write(ready).await?;
        }
    }
    let (rest, summary) = encoder.finish(info.keys)?;
    sink.write(rest).await?;
    Ok(summary)
}

/// Reads a snapshot, checking what passes.
struct SnapshotReader {
    check: SnapshotCheck,
    /// The piece read last.
    buffer: BytesMut,
}

impl SnapshotReader {
    /// Reads the next piece; false at the end.
    async fn next(&mut self, from: &mut (impl AsyncRead + Unpin)) -> Result<bool, BackupError> {
        self.buffer.clear();
        let read = from.read_buf(&mut self.buffer).await.map_err(BackupError::Incoming)?;
        self.check.push(&self.buffer)?;
        Ok(read > 0)
    }
}
