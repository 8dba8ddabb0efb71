//! Reads images from files: a module, an OCI image layout, or an archive of a layout (or of what
//! `docker save` writes). All content is checked against its digests.
//! This module does not depend on the library; it returns the image as [`ImportedImage`].

mod archive;
mod bundle;
mod files;
mod layers;
mod layout;
mod limits;
mod missing;
mod oci;
mod saved;
mod source;
mod spin;
mod tree;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

pub(crate) use self::files::unpack;
pub(crate) use self::limits::DOCUMENT;
pub(crate) use self::missing::{missing, missing_files};
pub(crate) use self::oci::Descriptor;
pub use self::spin::{SPIN_TEMPLATE, SPIN_VARIABLE};
use super::Reference;
use super::error::ImportError;
use crate::{Digest, Flavor, ImageConfig, detect};

/// A blob in a file of its own, whose digest was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Blob {
    pub digest: Digest,
    pub size: u64,
    pub path: PathBuf,
}

/// An image from a file that can run on this node.
#[derive(Debug)]
pub(crate) struct ImportedImage {
    /// Its ID.
    pub id: Digest,
    /// Digests by which registries know it.
    pub digests: BTreeSet<Digest>,
    /// Its module.
    pub module: Blob,
    /// How the module is run.
    pub flavor: Flavor,
    /// The image's other files, as one archive.
    pub files: Option<Blob>,
    /// The image's configuration.
    pub config: ImageConfig,
    /// Its manifest and configuration documents.
    pub documents: Vec<Blob>,
}

impl ImportedImage {
    /// All blobs that the library must keep.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &Blob> {
        std::iter::once(&self.module).chain(&self.files).chain(&self.documents)
    }
}

/// Reads the image in a file or directory. `wanted` selects one if there are several; files are
/// unpacked to `staging`.
pub(crate) fn read(path: &Path, wanted: &Reference, staging: &Path) -> Result<ImportedImage, ImportError> {
    match source::kind(path)? {
        source::Kind::Module => bare(path),
        source::Kind::Layout => layout::read(path, wanted, staging),
        source::Kind::Archive => {
            let unpacked = staging.join("archive");
            archive::unpack(path, &unpacked)?;
            if unpacked.join(layout::INDEX).exists() {
                layout::read(&unpacked, wanted, staging)
            } else if unpacked.join(saved::MANIFEST).exists() {
                saved::read(&unpacked, wanted, staging)
            } else {
                Err(ImportError::broken("the archive holds no image: neither index.json nor manifest.json"))
            }
        }
    }
}

fn bare(path: &Path) -> Result<ImportedImage, ImportError> {
    let (module, flavor) = module(path)?;
    Ok(ImportedImage {
        id: module.digest,
        digests: BTreeSet::new(),
        module,
        flavor,
        files: None,
        config: ImageConfig::default(),
        documents: Vec::new(),
    })
}

/// The files with the image's module and, if it has any, its other files.
#[derive(Debug)]
struct Content {
    module: PathBuf,
    files: Option<PathBuf>,
}

/// An archive that was written from an image's files.
fn archived(path: &Path) -> Result<Blob, ImportError> {
    let mut file = File::open(path).map_err(ImportError::io("reading", path))?;
    let (digest, size) = Digest::of_reader(&mut file).map_err(ImportError::io("reading", path))?;
    Ok(Blob { digest, size, path: path.to_owned() })
}

/// Reads a module and finds out how it is run.
fn module(path: &Path) -> Result<(Blob, Flavor), ImportError> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(ImportError::io("reading", path))?;
    file.take(limits::MODULE + 1).read_to_end(&mut bytes).map_err(ImportError::io("reading", path))?;
    if bytes.len() as u64 > limits::MODULE {
        return Err(ImportError::unsupported(format!(
            "the module is larger than {} MiB",
            limits::MODULE >> 20
        )));
    }
    let flavor = detect(&bytes)?;
    Ok((Blob { digest: Digest::of(&bytes), size: bytes.len() as u64, path: path.to_owned() }, flavor))
}
