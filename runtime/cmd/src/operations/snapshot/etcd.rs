//! Snapshots from etcdctl, of sampan or of etcd: inspected and restored like sampan's own.

use std::fs::File;
use std::io::{self, Seek as _};

use bytes::Bytes;
use sampan_etcd::{EtcdSnapshot, EtcdSnapshotError};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use sampan_base::error::{CommandError, WithContext};

/// How many pieces may wait to be written.
const MAX_PENDING_PIECES: usize = 4;

/// The file, at its beginning, if it is a snapshot from etcdctl. A file that cannot be read is reported by the code
/// that reads sampan's own snapshots.
pub(super) async fn find(mut file: File) -> Option<File> {
    let found = blocking(move || {
        let is_one = EtcdSnapshot::is_one(&mut file)?;
        file.rewind()?;
        Ok(is_one.then_some(file))
    });
    found.await.unwrap_or(None)
}

/// A description of the snapshot.
pub(super) async fn describe(file: File, name: &str) -> Result<String, CommandError> {
    let text = blocking(move || {
        let size = file.metadata()?.len();
        let snapshot = EtcdSnapshot::open(file)?;
        Ok(format!(
            "format    etcd\nrevision  {}\nkeys      {}\nsize      {size}\nsha256    {}\nsealed    no\n",
            snapshot.revision(),
            snapshot.keys(),
            snapshot.digest()
        ))
    });
    text.await.with_context(|| format!("the snapshot {name} cannot be used"))
}

/// The snapshot's content in the format of sampan's own snapshots.
pub(super) async fn contents(file: File, name: &str) -> Result<impl AsyncRead + Send + Unpin, CommandError> {
    // Opening checks the file, before anything is moved.
    let snapshot = blocking(move || EtcdSnapshot::open(file)).await;
    let snapshot = snapshot.with_context(|| format!("the snapshot {name} cannot be used"))?;
    let (pieces, stream) = mpsc::channel::<io::Result<Bytes>>(MAX_PENDING_PIECES);
    tokio::task::spawn_blocking(move || {
        let dropped = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        let converted = snapshot.convert(|piece| pieces.blocking_send(Ok(piece.into())).map_err(dropped));
        if let Err(error) = converted {
            // The receiver was dropped if the reader has failed, and then it has returned its own error.
            drop(pieces.blocking_send(Err(io::Error::other(error))));
        }
    });
    Ok(StreamReader::new(ReceiverStream::new(stream)))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, EtcdSnapshotError> + Send + 'static,
) -> Result<T, EtcdSnapshotError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error).into()))
}
