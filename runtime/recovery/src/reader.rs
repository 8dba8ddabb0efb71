//! Reads the parts of a backup, and those in shared files as if the backup had them itself.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek as _};
use std::sync::Arc;

use bytes::Bytes;
use sampan_backup::{BackupError, Destination, Piece, Summary, shared_file};
use sampan_util::error::chain;
use sampan_util::pipe::ChannelWriter;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::io::SyncIoBridge;

use crate::save::PIECE;
use crate::shared::Reference;

/// The shared files beside a backup.
#[derive(Clone)]
pub struct SharedFiles {
    destination: Destination,
    /// Those of a directory, by their IDs. They stay readable after the process has become another user.
    open: Arc<HashMap<String, File>>,
}

impl SharedFiles {
    /// Opens those at a destination. Blocks.
    #[must_use]
    pub fn open(destination: &Destination) -> Self {
        let mut open = HashMap::new();
        if let Destination::Directory(directory) = destination {
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                if let Some(id) = entry.file_name().to_str().and_then(shared_file::id)
                    && let Ok(file) = File::open(entry.path())
                {
                    open.insert(id.to_owned(), file);
                }
            }
        }
        Self { destination: destination.clone(), open: Arc::new(open) }
    }

    async fn read(&self, id: &str) -> io::Result<Box<dyn Read + Send>> {
        let Some(mut file) = self.open.get(id) else {
            return Ok(Box::new(SyncIoBridge::new(self.destination.at(shared_file::name(id)).read().await?)));
        };
        file.rewind()?;
        Ok(Box::new(file.try_clone()?))
    }
}

/// See the module's description.
pub struct PartsReader {
    backup: sampan_backup::PartsReader,
    files: SharedFiles,
    /// The present part, if it is in a shared file.
    shared: Option<SharedPart>,
}

struct SharedPart {
    reference: Reference,
    /// It begins only if the part's bytes are asked for.
    reading: Option<(mpsc::Receiver<Bytes>, JoinHandle<io::Result<()>>)>,
}

impl PartsReader {
    /// A reader of a backup that has these files beside it.
    #[must_use]
    pub fn new(backup: sampan_backup::PartsReader, files: SharedFiles) -> Self {
        Self { backup, files, shared: None }
    }

    /// The next piece. Only `None` tells that the earlier ones were undamaged.
    pub(crate) async fn next(&mut self) -> Result<Option<Piece>, BackupError> {
        let failure = match self.next_shared().await {
            Ok(Some(bytes)) => return Ok(Some(Piece::Data(bytes))),
            Ok(None) => None,
            Err(failure) => Some(Piece::Failure(failure)),
        };
        // This is the end of a shared part, for which its failure stands.
        let piece = self.next_in_backup().await?;
        Ok(failure.or(piece))
    }

    /// The same without the bytes of shared files.
    pub(crate) async fn next_in_backup(&mut self) -> Result<Option<Piece>, BackupError> {
        let piece = self.backup.next().await?;
        self.shared = match &piece {
            Some(Piece::Begin(description)) => {
                Reference::find(description).map(|reference| SharedPart { reference, reading: None })
            }
            _ => None,
        };
        Ok(piece)
    }

    async fn next_shared(&mut self) -> Result<Option<Bytes>, String> {
        let Some(SharedPart { reference, reading }) = &mut self.shared else { return Ok(None) };
        let failed = |error: io::Error| {
            format!(
                "it is in the file {} beside the snapshot, which cannot be read: {}",
                shared_file::name(&reference.id),
                chain(&error)
            )
        };
        let (pieces, worker) = match reading {
            Some(reading) => reading,
            None => {
                let from = self.files.read(&reference.id).await.map_err(failed)?;
                let (sender, pieces) = mpsc::channel(1);
                let (reference, mut to) =
                    (reference.clone(), BufWriter::with_capacity(PIECE, ChannelWriter(sender)));
                reading.insert((pieces, tokio::task::spawn_blocking(move || reference.read(from, &mut to))))
            }
        };
        match pieces.recv().await {
            Some(bytes) => Ok(Some(bytes)),
            None => worker.await.map_err(io::Error::other).flatten().map(|()| None).map_err(failed),
        }
    }

    /// What the backup is, after its last piece.
    pub(crate) fn into_summary(self) -> Result<Summary, BackupError> {
        self.backup.into_summary()
    }
}
