//! The file format of a backup: a store's snapshot with a description of it.
//!
//! ```text
//! magic (16 bytes) | format (u16) | length (u32) | header (JSON) | SHA-256 of all that
//! chunks: length (u32, its highest bit marks the last one) | bytes
//! trailer: keys (u64) | length of the snapshot (u64) | SHA-256 of all before it
//! ```
//! Numbers are little-endian. The chunks carry the plain snapshot stream of the store. In a sealed
//! backup each is XChaCha20-Poly1305 (the STREAM construction, which pins order and end), with the
//! header's hash as associated data, and in the last one keys and length, too; so header and trailer
//! can be read without the passphrase (when, of which cluster, revision, keys) but not changed.
//!
//! Format 2 is for sealed backups alone: the cluster's private files (see [`crate::KeyFiles`]) stand
//! in the chunks before the snapshot, the header has their length. Without them format 1 is
//! written, which older programs read.
//!
//! Format 3 has [parts](crate::Piece) after the snapshot, sealed or not. Behind the private files, its chunks carry
//! [frames](sampan_archive::frame): first those of the snapshot, then those of the parts.
//!
//! Format 4 is format 3 in which frames may be [compressed](compress), and parts may end as [`Piece::Doubt`]. Format 3 is only read.
//!
//! Format 5 is format 4 whose header names [shared files](crate::shared_file) beside it, in which some of its parts are.

mod compress;
mod piece;
mod read;
mod seal;
mod write;

use bytes::{BufMut, BytesMut};
use jiff::Timestamp;
use sampan_store::Revision;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use piece::Piece;
pub(crate) use read::{Decoder, Purpose, header};
pub(crate) use seal::Sealer;
pub(crate) use write::Encoder;

use crate::BackupError;
use crate::secret::{Cost, Derivation};
use sampan_util::hex;

const MAGIC: &[u8; 16] = b"sampan backup\n\x1a\n";
/// What a bare snapshot of the store begins with.
const BARE_MAGIC: &[u8; 16] = b"sampan snapshot\n";
/// The newest format.
const FORMAT: u16 = 5;
/// The one with compressed parts, all of which are in the file.
const FORMAT_COMPRESSED: u16 = 4;
/// The one with parts that are not compressed.
const FORMAT_PARTS: u16 = 3;
/// The one with private files, and without parts.
const FORMAT_PRIVATE: u16 = 2;
/// The one without private files.
const FORMAT_PLAIN: u16 = 1;
/// Bytes of the snapshot in each chunk but the last.
const CHUNK: usize = 64 << 10;
/// What sealing adds to a chunk.
const TAG: usize = 16;
/// Marks the last chunk.
const LAST_CHUNK_FLAG: u32 = 1 << 31;
const HASH: usize = 32;
/// Magic, format and the header's length.
const BEGIN: usize = MAGIC.len() + 2 + 4;
const MAX_HEADER: u32 = 64 << 10;
/// So many bytes hold the header of any backup that a schedule has made.
pub(crate) const HEAD_BYTES: usize = 4 << 10;

/// The header of a backup, readable without the passphrase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    /// When it was begun, in UTC.
    pub(crate) created: Timestamp,
    /// The id of the cluster.
    pub(crate) cluster: String,
    /// The node that made it.
    pub(crate) node: String,
    /// The version of the program that made it.
    pub(crate) version: String,
    /// The store's revision that it is of.
    pub(crate) revision: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal: Option<SealHeader>,
    /// How many bytes of private files stand before the snapshot, where there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) private: Option<u32>,
    /// Whether parts follow the snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) parts: bool,
    /// Whether their frames may be compressed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) compressed: bool,
    /// The IDs of the shared files that it needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared: Vec<String>,
}

impl Header {
    fn format(&self) -> u16 {
        match (self.parts, self.private) {
            (true, _) if !self.shared.is_empty() => FORMAT,
            (true, _) if self.compressed => FORMAT_COMPRESSED,
            (true, _) => FORMAT_PARTS,
            (false, Some(_)) => FORMAT_PRIVATE,
            (false, None) => FORMAT_PLAIN,
        }
    }
}

/// How the payload is sealed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SealHeader {
    /// Always `xchacha20poly1305-stream`.
    pub(crate) cipher: String,
    /// 19 random bytes, in hexadecimal.
    pub(crate) nonce: String,
    pub(crate) key: Derivation,
}

/// What follows the payload; its hash aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// How many keys the snapshot has.
    pub(crate) keys: u64,
    /// Its length in bytes.
    pub(crate) bytes: u64,
}

impl Trailer {
    const LEN: usize = 16;

    pub(crate) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut out = [0; Self::LEN];
        let mut at = &mut out[..];
        at.put_u64_le(self.keys);
        at.put_u64_le(self.bytes);
        out
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let mut at = &bytes[..];
        Self { keys: bytes::Buf::get_u64_le(&mut at), bytes: bytes::Buf::get_u64_le(&mut at) }
    }
}

/// All that stands before the payload, and its hash, which the seal binds to.
fn preamble(header: &Header) -> Result<(BytesMut, [u8; HASH]), BackupError> {
    let text = serde_json::to_vec(header).map_err(|error| BackupError::setting(error.to_string()))?;
    let length = u32::try_from(text.len()).ok().filter(|length| *length <= MAX_HEADER);
    let length =
        length.ok_or_else(|| BackupError::setting("the names for the backup's header are too long"))?;
    let mut out = BytesMut::with_capacity(BEGIN + text.len() + HASH);
    out.put_slice(MAGIC);
    out.put_u16_le(header.format());
    out.put_u32_le(length);
    out.put_slice(&text);
    let hash: [u8; HASH] = Sha256::digest(&out).into();
    out.put_slice(&hash);
    Ok((out, hash))
}

/// The shape of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Shape {
    /// A file of this crate, with its format.
    Backup(u16),
    /// The bare snapshot stream of a store, as the store's own last good snapshot is.
    Bare,
}

/// What a backup is, after all of it was read and found whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// Its shape and format.
    pub shape: Shape,
    /// When it was begun; a bare snapshot does not say.
    pub created: Option<Timestamp>,
    /// The id of the cluster that it is of; a bare snapshot does not say.
    pub cluster: Option<String>,
    /// The node that made it; a bare snapshot does not say.
    pub node: Option<String>,
    /// The version of the program that made it; a bare snapshot does not say.
    pub version: Option<String>,
    /// The store's revision that it is of.
    pub revision: Revision,
    /// How many keys it has.
    pub keys: u64,
    /// Its size in bytes, as it is stored.
    pub size: u64,
    /// The bytes of the store's snapshot within, before compression.
    pub snapshot_size: u64,
    /// SHA-256 in hexadecimal: of all that stands before the hash in the file; of a bare snapshot, of the file.
    pub sha256: String,
    /// Whether a passphrase is needed to restore it.
    pub sealed: bool,
    /// What it costs to try a passphrase; restoring takes that much memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost: Option<Cost>,
    /// Whether it carries the cluster's private files: authorities, the key of tokens, sealing keys.
    pub private: bool,
    /// Whether the keys within were checked, too; in a sealed backup that takes the passphrase.
    /// Without it, the hash says that the file is undamaged, not who wrote it.
    pub opened: bool,
}

impl Summary {
    /// Whether parts follow its snapshot.
    #[must_use]
    pub fn has_parts(&self) -> bool {
        matches!(self.shape, Shape::Backup(FORMAT_PARTS..))
    }

    fn of(header: &Header, trailer: Trailer, size: u64, hash: &[u8], opened: bool) -> Self {
        Self {
            shape: Shape::Backup(header.format()),
            created: Some(header.created),
            cluster: Some(header.cluster.clone()),
            node: Some(header.node.clone()),
            version: Some(header.version.clone()),
            revision: Revision(header.revision),
            keys: trailer.keys,
            size,
            snapshot_size: trailer.bytes,
            sha256: hex::encode(hash),
            sealed: header.seal.is_some(),
            cost: header.seal.as_ref().map(|seal| seal.key.cost),
            private: header.private.is_some(),
            opened,
        }
    }
}
