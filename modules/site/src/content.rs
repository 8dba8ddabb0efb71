//! The bytes of a file in the encoding that a client gets, with their `ETag`.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use flate2::Compression;
use flate2::write::GzEncoder;

/// A larger file is neither hashed nor compressed, but sent from the disk.
const MAX_FILE_BYTES: u64 = 2 << 20;
/// The cache is emptied when it has more.
const MAX_CACHE_BYTES: usize = 2 << 20;
/// A smaller file fits into one packet as it is.
const MIN_COMPRESSED_BYTES: u64 = 256;

/// One representation of a file.
#[derive(Clone)]
pub(crate) struct Content {
    pub(crate) etag: String,
    pub(crate) size: u64,
    /// The bytes, if they differ from the file's because they were compressed here.
    pub(crate) gzip: Option<Arc<[u8]>>,
}

/// The files that this instance has hashed or compressed.
#[derive(Default)]
pub(crate) struct Cache {
    entries: HashMap<(PathBuf, bool), (Version, Content)>,
    bytes: usize,
}

/// A file in a claim or a ConfigMap may change.
type Version = (u64, Option<SystemTime>);

impl Cache {
    /// The content of a file, compressed if that is wanted and worth it.
    pub(crate) fn get(&mut self, path: &Path, wants_gzip: bool) -> io::Result<Content> {
        let version = version(&fs::metadata(path)?);
        let (size, _) = version;
        if size > MAX_FILE_BYTES {
            return Ok(Content { etag: etag(&version), size, gzip: None });
        }
        let compresses = wants_gzip && size >= MIN_COMPRESSED_BYTES;
        let key = (path.to_owned(), compresses);
        if let Some((_, content)) = self.entries.get(&key).filter(|(known, _)| *known == version) {
            return Ok(content.clone());
        }

        let content = read(path, compresses)?;
        let bytes =
            size_of::<Content>() + path.as_os_str().len() + content.gzip.as_deref().map_or(0, <[u8]>::len);
        if self.bytes + bytes > MAX_CACHE_BYTES {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.entries.insert(key, (version, content.clone()));
        Ok(content)
    }
}

fn version(metadata: &Metadata) -> Version {
    (metadata.len(), metadata.modified().ok())
}

/// The `ETag` comes from the bytes, so it is the same in all pods, and after an update that has not changed the file.
fn read(path: &Path, compresses: bool) -> io::Result<Content> {
    let mut bytes = fs::read(path)?;
    if compresses {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&bytes)?;
        bytes = encoder.finish()?;
    }
    Ok(Content { etag: etag(&bytes), size: bytes.len() as u64, gzip: compresses.then(|| bytes.into()) })
}

fn etag(of: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    format!("\"{:016x}\"", hasher.finish())
}
