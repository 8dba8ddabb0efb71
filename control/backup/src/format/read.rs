//! From the bytes of a backup to the plain snapshot, refusing whatever is not a whole one.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use sampan_archive::frame::Splitter;
use sampan_store::{SnapshotCheck, SnapshotFault, SnapshotInfo};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt};

use sampan_util::hex;

use super::compress::Unpacker;
use super::piece::{Piece, SNAPSHOT};
use super::seal::Opener;
use super::{
    BARE_MAGIC, BEGIN, CHUNK, FORMAT, HASH, Header, LAST_CHUNK_FLAG, MAGIC, MAX_HEADER, Shape, Summary, TAG,
    Trailer,
};
use crate::secret::Passphrase;
use crate::{BackupError, KeyFiles, key_files};

/// What a backup is read for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The snapshot within: a sealed one takes its passphrase.
    Contents,
    /// To know what it is and whether it is whole: a sealed one stays shut without a passphrase.
    Verification,
}

/// Reads a backup chunk by chunk.
///
/// A chunk is handed out once the next one was read, and the last ones only after everything was
/// verified: a reader that stops at the snapshot's own end has an unchanged one as well.
pub(crate) struct Decoder<R> {
    from: HashingReader<R>,
    content: Content,
    check: SnapshotCheck,
    /// Read, but not handed out; oldest first.
    held: VecDeque<Bytes>,
    /// What is wrong with the snapshot. If the file turns out to be damaged, that is reported instead.
    fault: Option<SnapshotFault>,
    /// Present once the snapshot was found whole.
    info: Option<SnapshotInfo>,
    summary: Option<Summary>,
    /// The private files, as far as they were read, and how much of them is to come.
    private: BytesMut,
    private_left: usize,
    /// Present in a backup with parts.
    frames: Option<Splitter>,
    /// The tags and payloads of the frames that were read last. They are unpacked one by one, since a chunk may have thousands.
    packed: VecDeque<(u8, Vec<u8>)>,
    unpacker: Unpacker,
    /// The pieces of parts that are not handed out yet.
    pieces: VecDeque<Piece>,
    /// What the file says about itself, from its last chunk until all frames are unpacked.
    claimed: Option<Summary>,
    /// Whether a part has begun, so that the snapshot is complete.
    is_past_snapshot: bool,
}

enum Content {
    Bare,
    Plain(Header),
    Sealed { header: Header, bound: [u8; HASH], opener: Option<Opener> },
    Locked(Header),
}

impl<R: AsyncRead + Unpin> Decoder<R> {
    /// Reads as far as the header.
    pub(crate) async fn open(
        from: R,
        passphrase: Option<&Passphrase>,
        purpose: Purpose,
    ) -> Result<Self, BackupError> {
        let mut from = HashingReader { from, hash: Sha256::new(), size: 0 };
        let mut check = SnapshotCheck::new();
        let mut held = VecDeque::new();
        let content = match read_preamble(&mut from).await? {
            Preamble::Bare(begin) => {
                check.push(&begin)?;
                held.push_back(begin);
                Content::Bare
            }
            Preamble::Backup { header, bound } => content(*header, bound, passphrase, purpose).await?,
        };
        if matches!(content, Content::Bare | Content::Plain(_)) && passphrase.is_some() {
            return Err(BackupError::NotSealed);
        }
        let private_left = match &content {
            Content::Sealed { header, .. } => header.private.unwrap_or(0) as usize,
            _ => 0,
        };
        let frames = match &content {
            Content::Plain(header) | Content::Sealed { header, .. } => header.parts.then(Splitter::default),
            Content::Bare | Content::Locked(_) => None,
        };
        Ok(Self {
            from,
            content,
            check,
            held,
            fault: None,
            info: None,
            summary: None,
            private: BytesMut::new(),
            private_left,
            frames,
            packed: VecDeque::new(),
            unpacker: Unpacker::default(),
            pieces: VecDeque::new(),
            claimed: None,
            is_past_snapshot: false,
        })
    }

    /// The private files that a sealed backup carries. Each chunk is authenticated by itself, so that
    /// they are genuine, whatever comes later.
    pub(crate) async fn private(&mut self) -> Result<Option<KeyFiles>, BackupError> {
        while self.private_left > 0 && self.summary.is_none() {
            self.step().await?;
        }
        match &self.content {
            Content::Sealed { header, .. } if header.private.is_some() => {
                KeyFiles::from_bytes(&self.private).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The snapshot's next bytes; `None` once all of it was read and verified. Parts are not read: the snapshot has its
    /// own checksum, and each sealed chunk is authenticated.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        loop {
            if self.summary.is_some() {
                return Ok(self.held.pop_front());
            }
            if self.is_past_snapshot {
                self.finish_snapshot()?;
                return Ok(self.held.pop_front());
            }
            self.step().await?;
            if self.summary.is_none() && self.held.len() > 1 {
                return Ok(self.held.pop_front());
            }
        }
    }

    /// The next piece of a part; `None` once the whole backup was read and verified. Nothing may rely on a piece before that.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Piece>, BackupError> {
        while self.pieces.is_empty() && self.summary.is_none() {
            self.step().await?;
            self.held.clear();
        }
        Ok(self.pieces.pop_front())
    }

    /// Checks the snapshot at its end. It can be repeated.
    fn finish_snapshot(&mut self) -> Result<SnapshotInfo, BackupError> {
        if let Some(fault) = self.fault.take() {
            return Err(fault.into());
        }
        let info = match self.info {
            Some(info) => info,
            None => std::mem::take(&mut self.check).finish()?,
        };
        self.info = Some(info);
        Ok(info)
    }

    /// Reads one piece, and checks and keeps it.
    async fn step(&mut self) -> Result<(), BackupError> {
        if let Some((tag, payload)) = self.packed.pop_front() {
            return self.take_frame(tag, &payload);
        }
        if let Some(claimed) = self.claimed.take() {
            return self.conclude(claimed);
        }
        let read = match self.content {
            Content::Bare => self.next_bare().await?,
            _ => self.next_chunk().await?,
        };
        match read {
            Some(read) => self.take(read),
            None => Ok(()),
        }
    }

    /// The backup's summary, after [`Decoder::next_piece`] has returned everything.
    pub(crate) fn into_summary(self) -> Result<Summary, BackupError> {
        self.summary.ok_or_else(|| BackupError::unsound("it was not read to its end"))
    }

    /// Checks what was read, and keeps it to be handed out.
    fn take(&mut self, mut read: Bytes) -> Result<(), BackupError> {
        let private = read.split_to(self.private_left.min(read.len()));
        self.private_left -= private.len();
        self.private.extend_from_slice(&private);
        let Some(frames) = &mut self.frames else { return self.take_snapshot(read) };
        let split = frames.push(&read, &mut |tag, payload| {
            self.packed.push_back((tag, payload.to_vec()));
            Ok(())
        });
        split.map_err(|_| damaged())
    }

    fn take_frame(&mut self, tag: u8, payload: &[u8]) -> Result<(), BackupError> {
        let (tag, payload) = self.unpacker.unpack(tag, payload).map_err(|_| damaged())?;
        if tag == SNAPSHOT && !self.is_past_snapshot {
            return self.take_snapshot(payload.into());
        }
        self.is_past_snapshot = true;
        self.pieces.push_back(Piece::from_frame(tag, payload).ok_or_else(damaged)?);
        Ok(())
    }

    fn take_snapshot(&mut self, read: Bytes) -> Result<(), BackupError> {
        if read.is_empty() || self.fault.is_some() {
            return Ok(());
        }
        match (self.check.push(&read), &self.content) {
            (Ok(()), _) => self.held.push_back(read),
            (Err(fault), Content::Bare) => return Err(fault.into()),
            (Err(fault), _) => {
                self.held.clear();
                self.fault = Some(fault);
            }
        }
        Ok(())
    }

    async fn next_bare(&mut self) -> Result<Option<Bytes>, BackupError> {
        let piece = self.from.at_most(CHUNK).await?;
        if !piece.is_empty() {
            return Ok(Some(piece));
        }
        let info = std::mem::take(&mut self.check).finish()?;
        self.summary = Some(Summary {
            shape: Shape::Bare,
            created: None,
            cluster: None,
            node: None,
            version: None,
            revision: info.revision,
            keys: info.keys,
            size: self.from.size,
            snapshot_size: self.from.size,
            sha256: hex::encode(&self.from.hash.finalize_reset()),
            sealed: false,
            cost: None,
            private: false,
            opened: true,
        });
        Ok(None)
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, BackupError> {
        let mark = self.from.number().await?;
        let length = (mark & !LAST_CHUNK_FLAG) as usize;
        let overhead = if matches!(self.content, Content::Plain(_)) { 0 } else { TAG };
        let full = CHUNK + overhead;
        if length > full || length < overhead || (mark & LAST_CHUNK_FLAG == 0 && length != full) {
            return Err(damaged());
        }
        let bytes = self.from.exactly(length).await?;
        if mark & LAST_CHUNK_FLAG != 0 {
            return self.finish(bytes).await;
        }
        match &mut self.content {
            Content::Sealed { bound, opener: Some(opener), .. } => {
                opener.next(bound, &bytes).map(|plain| Some(plain.into()))
            }
            Content::Plain(_) => Ok(Some(bytes)),
            _ => Ok(None),
        }
    }

    /// The last chunk, and whether all that was read is what was written.
    async fn finish(&mut self, bytes: Bytes) -> Result<Option<Bytes>, BackupError> {
        let mut trailer = [0; Trailer::LEN];
        self.from.exactly(Trailer::LEN).await?.copy_to_slice(&mut trailer);
        let trailer = Trailer::from_bytes(trailer);
        let expected: [u8; HASH] = self.from.hash.finalize_reset().into();
        if self.from.exactly(HASH).await? != expected[..] {
            return Err(damaged());
        }
        if !self.from.at_most(1).await?.is_empty() {
            return Err(BackupError::unsound("it has trailing data"));
        }
        let (header, last) = match &mut self.content {
            Content::Sealed { header, bound, opener } => {
                let opener = opener.take().ok_or_else(damaged)?;
                (&*header, Some(Bytes::from(opener.last(bound, trailer, &bytes)?)))
            }
            Content::Plain(header) => (&*header, Some(bytes)),
            Content::Locked(header) => (&*header, None),
            Content::Bare => return Err(damaged()),
        };
        let summary = Summary::of(header, trailer, self.from.size, &expected, last.is_some());
        let Some(last) = last else {
            self.summary = Some(summary);
            return Ok(None);
        };
        self.take(last)?;
        if self.private_left > 0 {
            return Err(BackupError::unsound("its key files are truncated"));
        }
        if self.frames.as_ref().is_some_and(|frames| !frames.is_between_frames()) {
            return Err(truncated());
        }
        if self.packed.is_empty() {
            self.conclude(summary)?;
        } else {
            self.claimed = Some(summary);
        }
        Ok(None)
    }

    /// Checks the whole snapshot against what the file says about it.
    fn conclude(&mut self, summary: Summary) -> Result<(), BackupError> {
        let info = self.finish_snapshot()?;
        if (info.revision, info.keys, info.bytes) != (summary.revision, summary.keys, summary.snapshot_size) {
            return Err(BackupError::unsound("its description does not match its contents"));
        }
        self.summary = Some(summary);
        Ok(())
    }
}

async fn content(
    header: Header,
    bound: [u8; HASH],
    passphrase: Option<&Passphrase>,
    purpose: Purpose,
) -> Result<Content, BackupError> {
    match (&header.seal, passphrase, purpose) {
        (None, ..) => Ok(Content::Plain(header)),
        (Some(seal), Some(passphrase), _) => {
            let opener = Some(Opener::begin(seal, passphrase).await?);
            Ok(Content::Sealed { header, bound, opener })
        }
        (Some(_), None, Purpose::Verification) => Ok(Content::Locked(header)),
        (Some(_), None, Purpose::Contents) => Err(BackupError::PassphraseNeeded),
    }
}

/// The header alone, of the first bytes of a file; `None` for a bare snapshot.
pub(crate) async fn header(begin: &[u8]) -> Result<Option<Header>, BackupError> {
    let mut from = HashingReader { from: begin, hash: Sha256::new(), size: 0 };
    match read_preamble(&mut from).await? {
        Preamble::Bare(_) => Ok(None),
        Preamble::Backup { header, .. } => Ok(Some(*header)),
    }
}

enum Preamble {
    /// With what was read of it.
    Bare(Bytes),
    Backup {
        header: Box<Header>,
        bound: [u8; HASH],
    },
}

async fn read_preamble(from: &mut HashingReader<impl AsyncRead + Unpin>) -> Result<Preamble, BackupError> {
    let magic = from.at_most(MAGIC.len()).await?;
    if magic.is_empty() {
        return Err(BackupError::unsound("it is empty"));
    }
    if magic == BARE_MAGIC[..] {
        return Ok(Preamble::Bare(magic));
    }
    if magic != MAGIC[..] {
        let cut = MAGIC.starts_with(&magic) || BARE_MAGIC.starts_with(&magic);
        return Err(if cut { truncated() } else { BackupError::unsound("it is not a sampan backup") });
    }
    let mut rest = from.exactly(BEGIN - MAGIC.len()).await?;
    let (format, length) = (rest.get_u16_le(), rest.get_u32_le());
    if format > FORMAT {
        return Err(BackupError::Newer { format, known: FORMAT });
    }
    if length > MAX_HEADER {
        return Err(damaged());
    }
    let text = from.exactly(length as usize).await?;
    let bound: [u8; HASH] = from.hash.clone().finalize().into();
    if from.exactly(HASH).await? != bound[..] {
        return Err(damaged());
    }
    let header: Box<Header> = serde_json::from_slice(&text)
        .map_err(|error| BackupError::unsound(format!("its header is invalid: {error}")))?;
    let strange = header.private.is_some_and(|length| length > key_files::MAX_BYTES);
    if strange || header.format() != format || (header.private.is_some() && header.seal.is_none()) {
        return Err(BackupError::unsound("its header is invalid: inconsistent format or key files"));
    }
    Ok(Preamble::Backup { header, bound })
}

/// Counts and hashes what is read.
struct HashingReader<R> {
    from: R,
    hash: Sha256,
    size: u64,
}

impl<R: AsyncRead + Unpin> HashingReader<R> {
    /// So many bytes; fewer only at the end.
    async fn at_most(&mut self, length: usize) -> Result<Bytes, BackupError> {
        let mut out = BytesMut::with_capacity(length);
        while out.len() < length {
            let mut rest = (&mut self.from).take((length - out.len()) as u64);
            if rest.read_buf(&mut out).await.map_err(BackupError::reading)? == 0 {
                break;
            }
        }
        self.hash.update(&out);
        self.size += out.len() as u64;
        Ok(out.freeze())
    }

    async fn exactly(&mut self, length: usize) -> Result<Bytes, BackupError> {
        let out = self.at_most(length).await?;
        if out.len() == length { Ok(out) } else { Err(truncated()) }
    }

    async fn number(&mut self) -> Result<u32, BackupError> {
        Ok(self.exactly(4).await?.get_u32_le())
    }
}

fn damaged() -> BackupError {
    BackupError::unsound("it is damaged")
}

fn truncated() -> BackupError {
    BackupError::unsound("it is truncated")
}
