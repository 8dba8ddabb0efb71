//! Reading backups: what one is, whether it is whole, and the snapshot within.

use sampan_store::Revision;
use serde::Serialize;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::StreamReader;

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::BoxStream;
use jiff::Timestamp;

use crate::destination::{Destination, Entry, Location};
use crate::format::{Decoder, HEAD_BYTES, Header, Piece, Purpose, Summary, header};
use crate::name::BackupName;
use crate::{BackupError, KeyFiles, Passphrase};

/// Reads all of a backup and reports what it is, or why it cannot be used. Without its passphrase only
/// the hash of a sealed backup is verified, not its contents.
pub async fn status(location: &Location, passphrase: Option<&Passphrase>) -> Result<Summary, BackupError> {
    status_stream(location.read().await?, passphrase).await
}

/// As [`status`], of the bytes of a backup.
pub async fn status_stream(
    backup: impl AsyncRead + Send + Unpin,
    passphrase: Option<&Passphrase>,
) -> Result<Summary, BackupError> {
    let mut decoder = Decoder::open(backup, passphrase, Purpose::Verification).await?;
    while decoder.next_piece().await?.is_some() {}
    decoder.into_summary()
}

/// Reads the parts of a backup, and verifies all of it.
pub struct PartsReader(Decoder<Box<dyn AsyncRead + Send + Unpin>>);

impl PartsReader {
    /// Begins to read; a sealed backup takes its passphrase.
    pub async fn open(
        backup: Box<dyn AsyncRead + Send + Unpin>,
        passphrase: Option<&Passphrase>,
    ) -> Result<Self, BackupError> {
        Decoder::open(backup, passphrase, Purpose::Contents).await.map(Self)
    }

    /// The next piece. Only `None` tells that the earlier ones were undamaged.
    pub async fn next(&mut self) -> Result<Option<Piece>, BackupError> {
        self.0.next_piece().await
    }

    /// What the backup is, after its last piece.
    pub fn into_summary(self) -> Result<Summary, BackupError> {
        self.0.into_summary()
    }
}

/// The plain snapshot within a backup, for [`sampan_store::Storage::restore`].
///
/// It is verified while it is read: the last piece comes only after the snapshot was found sound,
/// so that a damaged backup never yields a whole snapshot. What is wrong is a
/// [`BackupError`] within the [`std::io::Error`].
pub struct Contents {
    private: Option<KeyFiles>,
    reader: StreamReader<BoxStream<'static, std::io::Result<Bytes>>, Bytes>,
}

impl std::fmt::Debug for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Contents")
    }
}

impl Contents {
    /// The cluster's private files, where the backup carries them.
    pub fn private(&self) -> Option<&KeyFiles> {
        self.private.as_ref()
    }
}

impl AsyncRead for Contents {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

/// The snapshot within a backup (or a bare snapshot); a sealed one takes its passphrase, and one
/// that is not sealed must not be given any.
pub async fn open(location: &Location, passphrase: Option<&Passphrase>) -> Result<Contents, BackupError> {
    open_stream(location.read().await?, passphrase).await
}

/// As [`open`], of the bytes of a backup.
pub async fn open_stream(
    backup: impl AsyncRead + Send + Unpin + 'static,
    passphrase: Option<&Passphrase>,
) -> Result<Contents, BackupError> {
    let mut decoder = Decoder::open(backup, passphrase, Purpose::Contents).await?;
    let private = decoder.private().await?;
    let stream = futures::stream::try_unfold(decoder, |mut decoder| async {
        let next = decoder.next().await?;
        Ok(next.map(|bytes| (bytes, decoder)))
    });
    Ok(Contents { private, reader: StreamReader::new(Box::pin(stream)) })
}

/// A backup made by schedule, by its name and its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    /// Its name at its place.
    pub name: String,
    /// The node that made it.
    pub node: String,
    /// When.
    pub time: Timestamp,
    /// The store's revision that it is of.
    pub revision: Revision,
    /// In bytes.
    pub size: u64,
}

/// The backups at a place whose names are those of a schedule, newest first; of all clusters that
/// keep theirs there.
pub async fn list(destination: &Destination) -> Result<Vec<Listed>, BackupError> {
    Ok(scheduled(&destination.entries().await?))
}

/// The same for entries that were listed already.
pub(crate) fn scheduled(entries: &[Entry]) -> Vec<Listed> {
    let describe = |entry: &Entry| {
        let BackupName { node, time, revision } = BackupName::parse(&entry.name)?;
        Some(Listed { name: entry.name.clone(), node, time, revision, size: entry.size })
    };
    let mut listed: Vec<Listed> = entries.iter().filter_map(describe).collect();
    listed.sort_by(|a, b| (b.time, &b.name).cmp(&(a.time, &a.name)));
    listed
}

/// The header of a backup, which its first bytes hold; a bare snapshot has none.
pub(crate) async fn header_of(location: &Location) -> Result<Option<Header>, BackupError> {
    let begin = location.read_prefix(HEAD_BYTES).await?;
    Ok(header(&begin).await?.map(|header| Header::clone(&header)))
}
