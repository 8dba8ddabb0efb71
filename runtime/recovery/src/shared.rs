//! Shared files: a bundle or the server's images, once for all scheduled backups at a destination.
//!
//! Such a file has the bytes of its part, compressed and encrypted. A backup has only the part's description with a [`Reference`]. The
//! key depends on the cluster and the content but not on the passphrase, so the file still serves after that has changed.

use std::io::{self, Read, Write};

use sampan_archive::encrypted::{Key, Reader, Writer};
use sampan_util::hex;
use serde::{Deserialize, Serialize};

/// zstd's level: the fastest, because images are large and a gateway is slow.
const LEVEL: i32 = 1;

/// Where the bytes of a part are.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Reference {
    /// The ID of the shared file.
    pub(crate) id: String,
    key: Key,
}

/// The beginning of the IDs of a cluster's files.
pub(crate) fn prefix(secret: &Key) -> String {
    hex::encode(Key::derive(secret.bytes(), "prefix").bytes().split_at(4).0)
}

impl Reference {
    /// The reference of a cluster to the content with this hash.
    pub(crate) fn new(secret: &Key, content: &str) -> Self {
        let key = Key::derive(secret.bytes(), content);
        let id = prefix(secret) + &hex::encode(Key::derive(key.bytes(), "id").bytes().split_at(12).0);
        Self { id, key }
    }

    /// The reference in a part's description, if it has one: a line between the part's name and its JSON.
    pub(crate) fn find(description: &[u8]) -> Option<Self> {
        serde_json::from_slice(description.split(|byte| *byte == b'\n').nth(1)?).ok()
    }

    /// Writes the file, whose content `fill` writes. Blocks.
    pub(crate) fn write<E: From<io::Error>>(
        &self,
        to: impl Write,
        fill: impl FnOnce(&mut dyn Write) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut compressor = zstd::Encoder::new(Writer::new(&self.key, to)?, LEVEL)?;
        fill(&mut compressor)?;
        Ok(compressor.finish()?.finish()?)
    }

    /// Copies the content of the file. Blocks.
    pub(crate) fn read(&self, from: impl Read, to: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut zstd::Decoder::new(Reader::new(&self.key, from)?)?, to)?;
        to.flush()
    }

    /// Checks all of the file. Blocks.
    pub(crate) fn verify(&self, from: impl Read) -> io::Result<()> {
        io::copy(&mut Reader::new(&self.key, from)?, &mut io::sink()).map(drop)
    }
}
