//! Makes an image of a directory of files and a module, or of such a directory and the built-in engine. The files are a
//! blob of their own, so an image that differs only in them shares its module and the compiled code with the one before.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use sampan_util::bounded::ByteSize;

use super::bundle::{Bundle, Files as _};
use super::component::Module;
use super::{Blob, ImportedComponent, ImportedImage, ImportedModule, blob_of, limits, source};
use crate::embedded::{self, ENGINE};
use crate::error::ImportError;
use crate::index::Index;
use crate::{Digest, ImageConfig, LibraryError};

/// Where a container has the files.
const DIRECTORY: &str = "app";

/// What an image is imported from.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageSource {
    /// A module, an OCI layout, an archive of one or a `spin.toml`. With `files`, it is a module or [`ENGINE`].
    pub file: PathBuf,
    /// A directory, whose content containers have read-only at `/app`.
    pub files: Option<PathBuf>,
}

impl ImageSource {
    /// The image in a file or directory, without further files.
    pub fn new(file: impl Into<PathBuf>) -> Self {
        Self { file: file.into(), files: None }
    }

    /// Whether it names the built-in engine in place of a file.
    #[must_use]
    pub fn names_engine(&self) -> bool {
        self.file.as_os_str() == ENGINE
    }

    /// The same with its paths taken as relative to a directory.
    #[must_use]
    pub fn below(&self, directory: &Path) -> Self {
        let file = if self.names_engine() { self.file.clone() } else { directory.join(&self.file) };
        Self { file, files: self.files.as_ref().map(|files| directory.join(files)) }
    }

    /// The ID that the image of a module or of the engine gets. The module is not validated.
    ///
    /// # Errors
    /// When the module or one of the files cannot be read.
    pub fn id(&self) -> Result<Digest, LibraryError> {
        let module = if self.names_engine() { Ok(embedded::engine_reference()) } else { digest(&self.file) };
        let module = module.map_err(|fault| fault.of(&self.file))?;
        let Some(directory) = self.directory().map_err(|fault| fault.of(&self.file))? else {
            return Ok(module);
        };
        let staging = tempfile::tempdir()
            .map_err(LibraryError::io("creating a directory in", &std::env::temp_dir()))?;
        let files = pack(directory, DIRECTORY, staging.path()).map_err(|fault| fault.of(directory))?;
        Ok(image_id(&module, &files.digest))
    }

    /// The ID that a file or a directory of files gets as the image of a volume.
    ///
    /// # Errors
    /// When one of the files cannot be read.
    pub fn volume_id(&self) -> Result<Digest, LibraryError> {
        let staging = tempfile::tempdir()
            .map_err(LibraryError::io("creating a directory in", &std::env::temp_dir()))?;
        let blob =
            if self.file.is_dir() { pack(&self.file, "", staging.path()) } else { blob_of(&self.file) };
        blob.map(|blob| blob.digest).map_err(|fault| fault.of(&self.file))
    }

    /// The directory with its files, if it has any.
    pub(super) fn directory(&self) -> Result<Option<&Path>, ImportError> {
        if self.names_engine() && self.files.is_none() {
            return Err(ImportError::broken("an image of the built-in engine needs a directory of files"));
        }
        Ok(self.files.as_deref())
    }
}

/// Reads the module of a source, and packs its directory into `staging`. `index` has the images that are stored already.
pub(super) fn read(
    from: &ImageSource,
    directory: &Path,
    index: &Index,
    staging: &Path,
) -> Result<ImportedImage, ImportError> {
    let files = pack(directory, DIRECTORY, staging)?;
    let archive = files.digest;
    let config = ImageConfig { read_only_directory: Some(format!("/{DIRECTORY}")), ..ImageConfig::default() };
    let (module, first) = if from.names_engine() {
        let flavor = embedded::ENGINE_FLAVOR;
        let engine = ImportedComponent { module: ImportedModule::Engine, flavor, files: Some(files), config };
        (embedded::engine_reference(), engine)
    } else if from.file.is_dir() || source::kind(&from.file)? != source::Kind::Module {
        return Err(ImportError::broken(format!("files can be added only to a module or to {ENGINE}")));
    } else {
        let module = read_module(&from.file, index, staging)?;
        (module.source, module.with(config, Some(files)))
    };
    let id = image_id(&module, &archive);
    Ok(ImportedImage { id, digests: BTreeSet::new(), first, others: Vec::new(), documents: Vec::new() })
}

/// Reads a module, unless an image with other files has it. Validating an interpreter would delay each change of them.
fn read_module(file: &Path, index: &Index, staging: &Path) -> Result<Module, ImportError> {
    let blob = blob_of(file)?;
    let mut stored = index.images.iter().map(|record| &record.content.first);
    match stored.find(|known| known.module == blob.digest && known.config.read_only_directory.is_some()) {
        Some(known) => Ok(Module::stored(blob, known)),
        None => Module::read(file, staging),
    }
}

fn digest(file: &Path) -> Result<Digest, ImportError> {
    Ok(blob_of(file)?.digest)
}

fn image_id(module: &Digest, files: &Digest) -> Digest {
    Digest::of(format!("{module} {files}").as_bytes())
}

/// Writes the content of a directory into an archive, below `inside`. It depends only on the names and the bytes of the files.
pub(super) fn pack(directory: &Path, inside: &str, staging: &Path) -> Result<Blob, ImportError> {
    let path = staging.join("files.tar.zst");
    let bundle = Bundle::create(&path)?;
    // The directory itself is an entry too.
    let mut packer = Packer { bundle, entries_left: limits::FILES - 1, bytes_left: limits::UNPACKED };
    packer.add_directory(directory, Path::new(inside))?;
    packer.bundle.finish()?;
    blob_of(&path)
}

/// An archive that is being written, and how much more it may take.
struct Packer {
    bundle: Bundle,
    entries_left: usize,
    bytes_left: u64,
}

impl Packer {
    /// Follows links, because a container could not. The system's limit for links in a path ends a cycle.
    fn add_directory(&mut self, directory: &Path, to: &Path) -> Result<(), ImportError> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory).map_err(ImportError::io("reading", directory))? {
            self.entries_left = self.entries_left.checked_sub(1).ok_or_else(too_large)?;
            names.push(entry.map_err(ImportError::io("reading", directory))?.file_name());
        }
        names.sort();
        self.bundle.directory(to)?;
        for name in names {
            let path = directory.join(&name);
            let metadata = fs::metadata(&path).map_err(ImportError::io("reading", &path))?;
            if metadata.is_dir() {
                self.add_directory(&path, &to.join(name))?;
            } else if metadata.is_file() {
                self.add_file(&path, metadata.len(), &to.join(name))?;
            } else {
                return Err(ImportError::broken(format!(
                    "{} is neither a file nor a directory",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, size: u64, to: &Path) -> Result<(), ImportError> {
        self.bytes_left = self.bytes_left.checked_sub(size).ok_or_else(too_large)?;
        let mut content = File::open(path).map_err(ImportError::io("reading", path))?.take(size);
        self.bundle.file(to, size, 0o644, &mut content)?;
        if content.limit() > 0 {
            return Err(ImportError::broken(format!("{} changed while it was read", path.display())));
        }
        Ok(())
    }
}

fn too_large() -> ImportError {
    let entries = limits::FILES;
    let bytes = ByteSize(limits::UNPACKED);
    ImportError::broken(format!(
        "an image may have at most {entries} files and directories, of {bytes} together"
    ))
}
