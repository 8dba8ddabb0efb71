//! Remembers the images that a registry's documents have shown to be unsupported, most of which are for Linux. The next pull
//! then needs only a `HEAD` request for the digest, which Docker Hub does not count. The file is a cache, and may be lost.

use std::io;
use std::path::Path;

use sampan_util::{bounded, file};
use serde::{Deserialize, Serialize};

use crate::{Digest, LibraryError, Reference};

const FILE: &str = "refusals.json";
/// How many names are remembered; the oldest one makes room.
const MAX_REFUSALS: usize = 256;
/// Another version may support the image.
const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Serialize, Deserialize)]
struct Refusal {
    /// The name counts too, because it may select one of several images in an index.
    name: String,
    digest: Digest,
    why: String,
    version: String,
}

/// Fails as the first pull did, if this image is known to be unsupported.
pub(super) fn check(directory: &Path, image: &Reference, digest: &Digest) -> Result<(), LibraryError> {
    let name = image.to_string();
    match read(directory).into_iter().find(|known| known.name == name && known.digest == *digest) {
        Some(known) => Err(LibraryError::Unsupported { path: name.into(), why: known.why }),
        None => Ok(()),
    }
}

pub(super) fn add(directory: &Path, image: &Reference, digest: &Digest, why: &str) -> io::Result<()> {
    let name = image.to_string();
    let mut all = read(directory);
    all.retain(|known| known.name != name);
    all.insert(0, Refusal { name, digest: *digest, why: why.to_owned(), version: VERSION.to_owned() });
    all.truncate(MAX_REFUSALS);
    file::replace_concurrently(&directory.join(FILE), &serde_json::to_vec(&all)?)
}

fn read(directory: &Path) -> Vec<Refusal> {
    let text = bounded::read_small(directory.join(FILE)).unwrap_or_default();
    let mut all: Vec<Refusal> = serde_json::from_slice(&text).unwrap_or_default();
    all.retain(|known| known.version == VERSION);
    all
}
