//! Reads images from files: a module, an OCI image layout, an archive of a layout (or of what
//! `docker save` writes), or a `spin.toml`. All content is checked against its digests.
//! This module does not depend on the library; it returns the image as [`ImportedImage`].

mod archive;
mod bundle;
mod component;
mod files;
mod layers;
mod layout;
mod limits;
mod missing;
mod oci;
mod parts;
mod saved;
mod source;
mod spin;
mod spin_v1;
mod tree;
mod zstd_frames;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use self::component::Module;
pub(crate) use self::files::unpack;
pub(crate) use self::limits::{DOCUMENT, MODULE};
pub(crate) use self::missing::{missing, missing_files, missing_for_platform};
pub(crate) use self::oci::Descriptor;
pub use self::parts::ImageSource;
pub use self::spin::{SPIN_TEMPLATE, SPIN_VARIABLE, SpinBuild, SpinImage, SpinManifest};
pub(crate) use self::spin::{Upgrade, upgrade};
use super::Reference;
use super::error::ImportError;
use super::index::Index;
use crate::{Digest, Flavor, ImageConfig, embedded};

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
    /// Its module, or the first component of an application.
    pub first: ImportedComponent,
    /// The further components of an application.
    pub others: Vec<ImportedComponent>,
    /// Its manifest and configuration documents.
    pub documents: Vec<Blob>,
}

/// A module of an image, with all that it is run with.
#[derive(Debug)]
pub(crate) struct ImportedComponent {
    /// Its module.
    pub module: ImportedModule,
    /// How the module is run.
    pub flavor: Flavor,
    /// Its other files, as one archive.
    pub files: Option<Blob>,
    /// Its configuration.
    pub config: ImageConfig,
}

/// Where the module of a component is.
#[derive(Debug)]
pub(crate) enum ImportedModule {
    /// In the image.
    Own(Blob),
    /// In the program of each node.
    Engine,
}

impl ImportedModule {
    /// The digest by which the index refers to it.
    pub(crate) fn digest(&self) -> Digest {
        self.blob().map_or_else(embedded::engine_reference, |blob| blob.digest)
    }

    fn blob(&self) -> Option<&Blob> {
        match self {
            Self::Own(blob) => Some(blob),
            Self::Engine => None,
        }
    }
}

impl ImportedImage {
    fn components(&self) -> impl Iterator<Item = &ImportedComponent> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// All blobs that the library must keep, each once.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let own = self
            .components()
            .flat_map(|component| component.module.blob().into_iter().chain(&component.files));
        let by_digest: BTreeMap<_, _> = own.chain(&self.documents).map(|blob| (blob.digest, blob)).collect();
        by_digest.into_values()
    }
}

/// Reads the image in a file or directory. `wanted` selects one if there are several; files are
/// unpacked to `staging`. `index` has the images that are stored already.
pub(crate) fn read(
    from: &ImageSource,
    wanted: &Reference,
    index: &Index,
    staging: &Path,
) -> Result<ImportedImage, ImportError> {
    if let Some(directory) = from.directory()? {
        return parts::read(from, directory, index, staging);
    }
    let path = from.file.as_path();
    if let Some(manifest) = SpinManifest::find(path).filter(|_| !source::is_image(path)) {
        return SpinManifest::open(&manifest)?.image(staging);
    }
    match source::kind(path)? {
        source::Kind::Module => bare(path, staging),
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

/// Unpacks the documents and blobs of an image's archive, but not its layers.
pub(crate) fn unpack_archive(file: &Path, to: &Path) -> Result<(), ImportError> {
    archive::unpack(file, to)
}

/// The configuration and the layers of an image in an unpacked archive of `docker save`.
pub(crate) fn saved_files(root: &Path, wanted: &Reference) -> Result<(PathBuf, Vec<PathBuf>), ImportError> {
    saved::open(root, wanted).map(|opened| (opened.document.path, opened.layers))
}

fn bare(path: &Path, staging: &Path) -> Result<ImportedImage, ImportError> {
    let module = Module::read(path, staging)?;
    Ok(ImportedImage {
        id: module.source,
        digests: BTreeSet::new(),
        first: module.with(ImageConfig::default(), None),
        others: Vec::new(),
        documents: Vec::new(),
    })
}

/// The files with the image's module and, if it has any, its other files.
#[derive(Debug)]
struct Content {
    module: PathBuf,
    files: Option<PathBuf>,
}

impl Content {
    /// Reads the module and the archive.
    fn component(&self, config: ImageConfig, staging: &Path) -> Result<ImportedComponent, ImportError> {
        let files = self.files.as_deref().map(blob_of).transpose()?;
        Ok(Module::read(&self.module, staging)?.with(config, files))
    }
}

/// A file as a blob.
fn blob_of(path: &Path) -> Result<Blob, ImportError> {
    let mut file = File::open(path).map_err(ImportError::io("reading", path))?;
    let (digest, size) = Digest::of_reader(&mut file).map_err(ImportError::io("reading", path))?;
    Ok(Blob { digest, size, path: path.to_owned() })
}
