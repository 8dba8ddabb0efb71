//! Sends a claim's directory as a stream, for a backup.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use sampan_archive::{Encoder, Record, Revisions, Sink as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{ClaimData, parameter, spawn};
use crate::isolated::{self, Purpose};

/// The bytes of a piece of the response. One waits while the next is made.
const PIECE: usize = 128 << 10;
/// How long the client may take for a piece. It reads none while it uploads a part over a slow link.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);

/// The call [`sampan_volumes::data::ARCHIVE`]
pub(super) async fn serve(State(this): State<Arc<ClaimData>>, uri: Uri) -> Response {
    let path = parameter(&uri, "path");
    let finder = Arc::clone(&this);
    let found = isolated::run(Purpose::Inspect, Path::new(&path.clone()), move || finder.find(&path)).await;
    let directory = match found.flatten() {
        Ok(Some(directory)) => directory,
        Ok(None) => return StatusCode::NO_CONTENT.into_response(),
        Err(error) => return (StatusCode::CONFLICT, error.to_string()).into_response(),
    };
    let (sender, pieces) = mpsc::channel(1);
    match spawn(move || this.export(&directory, &sender)) {
        Ok(()) => Body::from_stream(ReceiverStream::new(pieces).map(io::Result::Ok)).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}

impl ClaimData {
    /// The directory of the volume with this path; `None` if no pod has used it yet. Blocks.
    fn find(&self, path: &str) -> io::Result<Option<PathBuf>> {
        let directories = self.claims().directories();
        match directories.place(path) {
            Some(directory) if directory.exists() => Ok(Some(directory)),
            Some(directory) if directories.was_used(&directory) => {
                Err(io::Error::other(format!("{} does not exist any more", directory.display())))
            }
            Some(_) => Ok(None),
            // A caller must not get just any directory of the machine.
            None if self.claims().uses(path) => Ok(Some(path.into())),
            None => Err(io::Error::other(format!(
                "{path} is outside the node's storage directory, and is read only while a pod has mounted it"
            ))),
        }
    }

    fn export(&self, directory: &Path, sender: &mpsc::Sender<Bytes>) {
        let mut encoder = Encoder(BufWriter::with_capacity(PIECE, Pipe(sender)));
        let size = sampan_archive::measure(directory);
        let work = self.work();
        let sent = self.check_data_cap(size.bytes).and_then(|()| {
            let work = Some((work.as_path(), self.reserve()));
            let sink = WithinCap { this: self, encoder: &mut encoder };
            self.capture(directory, work, &mut Revisions::new(sink))
        });
        // If these fail, the client is gone.
        if let Err(error) = sent {
            drop(encoder.accept(&Record::Failure(error.to_string())));
        }
        drop(encoder.0.flush());
    }
}

/// Ends the stream between two records when the node reaches its data cap: files may have grown, and others use the link too.
struct WithinCap<'a, W> {
    this: &'a ClaimData,
    encoder: &'a mut Encoder<W>,
}

impl<W: Write> sampan_archive::Sink for WithinCap<'_, W> {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        if let Record::Bytes { bytes, .. } = record {
            self.this.check_data_cap(bytes.len() as u64)?;
        }
        self.encoder.accept(record)
    }
}

/// The body of the response, for a thread that may block.
struct Pipe<'a>(&'a mpsc::Sender<Bytes>);

impl Write for Pipe<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT);
        match tokio::runtime::Handle::current().block_on(sent) {
            Ok(()) => Ok(bytes.len()),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
