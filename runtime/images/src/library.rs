//! The images on disk, and those that are built into the program:
//!
//! ```text
//! <images>/index.json            names, IDs, modules; `index.copy.json` has the same
//! <images>/blobs/sha256/<hex>    manifests, configurations, modules
//! <images>/tmp/…                 imports under way
//! <images>/pull-…                pulls under way
//! <images>/parts/<hex>           what broken pulls have fetched of a blob
//! <images>/volumes/…             images that are mounted as volumes, see `volumes`
//! <images>/refusals.json         images of registries that are not for WebAssembly, see `refusals`
//! <images>/lock                  held while anything is changed
//! ```
//!
//! A node and any number of `sampan image` commands may use it at the same time: changes are made
//! one after the other under the lock, and readers see the index before or after a change,
//! never in between. After a power failure the index names only complete blobs;
//! blobs that it does not name are removed with the next change. Everything here blocks.

mod check;
mod exchange;
mod refusals;

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sampan_cri::ImageInfo;
use sampan_util::bounded::ByteSize;
use sampan_util::file::{AtomicFile, Durability, Mode};

use super::Reference;
use super::embedded::{self, Embedded};
use super::error::{ImportError, LibraryError};
use super::import::{self, Blob, Descriptor, ImageSource, ImportedComponent, ImportedImage, Upgrade};
use super::index::{Component, HANDLER, Index, Origin, Program, Record};
use super::index_file::{IndexFile, Lock};
use super::registry::Destination;
use crate::{Digest, Hashing, ImageConfig, ModuleBytes, ModuleSource, durable};

/// An image of the node, with everything that is needed to run it.
#[derive(Clone, Debug)]
pub struct StoredImage {
    /// The image in the kubelet's form.
    pub info: ImageInfo,
    /// Its module.
    pub module: ModuleSource,
    /// The image's configuration.
    pub config: ImageConfig,
    /// The further components of an application.
    pub others: Vec<StoredComponent>,
    /// Whether a registry may have a newer image with the same name.
    pub pulled: bool,
}

/// A further component of an application.
#[derive(Clone, Debug)]
pub struct StoredComponent {
    /// Its module.
    pub module: ModuleSource,
    /// Its environment, files and permissions.
    pub config: ImageConfig,
}

impl StoredImage {
    /// The modules of all its components.
    pub fn modules(&self) -> impl Iterator<Item = &ModuleSource> {
        std::iter::once(&self.module).chain(self.others.iter().map(|other| &other.module))
    }

    /// Whether the whole image is a part of this program.
    #[must_use]
    pub fn is_built_in(&self) -> bool {
        matches!(self.module.bytes, ModuleBytes::Embedded(_)) && self.config.files.is_none()
    }

    /// Whether it has only files, which the built-in engine runs.
    #[must_use]
    pub fn uses_engine(&self) -> bool {
        matches!(self.module.bytes, ModuleBytes::Embedded(_)) && self.config.files.is_some()
    }
}

/// The prefix of the directories of pulls in progress.
const PULL: &str = "pull-";

/// An entry of the index may have this part of the memory budget: the node keeps all entries in memory.
const RECORD_SHARE: u64 = 8;

/// The directory of incomplete blobs.
const PARTS: &str = "parts";
/// How long an incomplete blob is kept after its last byte was written.
const PART_AGE: Duration = Duration::from_secs(7 * 24 * 3600);

/// The images under a directory. Opening it is cheap: files are read when they are needed.
pub struct Library {
    directory: PathBuf,
    blobs: PathBuf,
    tmp: PathBuf,
    list: IndexFile<Program>,
    /// The blobs that this process has found intact.
    checked: parking_lot::Mutex<HashSet<Digest>>,
    /// See [`Library::set_spare_blobs`].
    spare_blobs: std::sync::OnceLock<PathBuf>,
}

impl Library {
    /// Opens the library in a directory that nothing else uses.
    ///
    /// # Errors
    /// When the directory cannot be created or belongs to another user.
    pub fn open(directory: &Path) -> Result<Self, LibraryError> {
        let (blobs, tmp) = (directory.join("blobs/sha256"), directory.join("tmp"));
        for path in [directory, &blobs, &tmp] {
            durable::private_directory(path).map_err(LibraryError::io("opening", path))?;
        }
        Ok(Self {
            list: IndexFile::new(directory),
            directory: directory.to_owned(),
            blobs,
            tmp,
            checked: parking_lot::Mutex::default(),
            spare_blobs: std::sync::OnceLock::new(),
        })
    }

    /// The directory with all of the library's files.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The image of a reference: a name, a name with a digest, or an ID.
    ///
    /// # Errors
    /// When the reference is invalid or the index cannot be read.
    pub fn find(&self, reference: &str) -> Result<Option<StoredImage>, LibraryError> {
        if let Ok(id) = reference.parse::<Digest>()
            && let Some(stored) = self.find_by_id(&id)?
        {
            return Ok(Some(stored));
        }
        let name = parse(reference)?;
        if let Some(image) = built_in(&name) {
            return Ok(Some(image.stored_image()));
        }
        Ok(self.index()?.named(&name).map(|record| self.stored_image(record)))
    }

    /// The image with this ID, `sha256:…`.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn find_by_id(&self, id: &Digest) -> Result<Option<StoredImage>, LibraryError> {
        if let Some(image) = embedded::all().iter().find(|image| image.module.digest == *id) {
            return Ok(Some(image.stored_image()));
        }
        Ok(self.index()?.find_by_id(id).map(|record| self.stored_image(record)))
    }

    /// All images, built-in ones first.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn list(&self) -> Result<Vec<StoredImage>, LibraryError> {
        let index = self.index()?;
        let imported = index.images.iter().map(|record| self.stored_image(record));
        Ok(Self::built_in().chain(imported).collect())
    }

    /// The images that every library has.
    pub fn built_in() -> impl Iterator<Item = StoredImage> {
        embedded::all().iter().map(Embedded::stored_image)
    }

    /// The modules of all images, and those that are built in.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn modules(&self) -> Result<HashSet<Digest>, LibraryError> {
        let (images, sqlite) = (self.list()?, embedded::sqlite_module());
        Ok(images.iter().flat_map(StoredImage::modules).chain(&sqlite).map(|module| module.digest).collect())
    }

    /// The module with this digest, of any image or built in.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn module(&self, digest: &Digest) -> Result<Option<ModuleSource>, LibraryError> {
        let (images, sqlite) = (self.list()?, embedded::sqlite_module());
        let mut modules = images.iter().flat_map(StoredImage::modules).chain(&sqlite);
        Ok(modules.find(|module| module.digest == *digest).cloned())
    }

    /// Imports the image in a file (a module, an OCI layout, an archive of one, a `spin.toml`) under a
    /// name. The name no longer refers to another image; an image without names is removed.
    ///
    /// # Errors
    /// When the name or the file is invalid, or the image cannot run here; nothing has changed then.
    pub fn import(&self, name: &str, file: &Path) -> Result<StoredImage, LibraryError> {
        self.import_from(name, &ImageSource::new(file))
    }

    /// The same for a source that may have a directory of files.
    ///
    /// # Errors
    /// As for [`Self::import`].
    pub fn import_from(&self, name: &str, source: &ImageSource) -> Result<StoredImage, LibraryError> {
        let reference = parse(name)?;
        if reference.digest().is_some() {
            return Err(LibraryError::DigestGiven(name.to_owned()));
        }
        if built_in(&reference).is_some() {
            return Err(LibraryError::BuiltIn(reference.to_string()));
        }
        self.add(&reference, &reference, source, Origin::Imported)
    }

    /// Imports the image that `name` selects in a file, but leaves that name as it is, so that the image can be tried first.
    /// Returns it with its provisional name, which the next trial for `name` takes over.
    ///
    /// # Errors
    /// As for [`Self::import`].
    pub fn import_on_trial(
        &self,
        name: &str,
        source: &ImageSource,
    ) -> Result<(StoredImage, String), LibraryError> {
        let wanted = parse(name)?;
        let provisional =
            format!("sampan.local/import:{:.12}", Digest::of(wanted.to_string().as_bytes()).hex());
        let image = self.add(&wanted, &parse(&provisional)?, source, Origin::Imported)?;
        Ok((image, provisional))
    }

    /// Copies the image that another library has under a name, with all its files; it counts as imported. `None` if
    /// the other library has no such image, or if the image is built into every program.
    ///
    /// # Errors
    /// When the name is invalid, or one of the libraries cannot be used.
    pub fn copy_image_from(&self, other: &Self, name: &str) -> Result<Option<StoredImage>, LibraryError> {
        let reference = parse(name)?;
        if built_in(&reference).is_some() {
            return Ok(None);
        }
        let Some(mut record) = other.index()?.named(&reference).cloned() else { return Ok(None) };
        (record.names, record.origin) = (BTreeSet::new(), Origin::Imported);
        record.imported_at = record.origin.timestamp();
        let _lock = self.lock()?;
        for digest in &record.content.blobs {
            let path = other.blobs.join(digest.hex());
            let size = fs::metadata(&path).map_err(LibraryError::io("reading", &path))?.len();
            self.share(&Blob { digest: *digest, size, path: path.clone() })
                .map_err(|fault| fault.of(&path))?;
        }
        durable::sync_directory(&self.blobs).map_err(LibraryError::io("writing", &self.blobs))?;
        self.upgrade(&mut record);
        let mut index = Index::clone(&*self.index()?);
        let id = record.id;
        index.add(&reference, record);
        self.write(&index)?;
        Ok(index.find_by_id(&id).map(|record| self.stored_image(record)))
    }

    /// Removes directories of pulls that were interrupted by a crash, and old incomplete blobs. Only the
    /// node pulls images, so only the node may call this, and only at its start.
    pub fn clear_pulls(&self) -> Result<(), LibraryError> {
        let (directory, parts) = (&self.directory, self.parts());
        durable::private_directory(&parts).map_err(LibraryError::io("opening", &parts))?;
        for name in durable::names(&parts).map_err(LibraryError::io("reading", &parts))? {
            let path = parts.join(name);
            let age = fs::metadata(&path).and_then(|found| found.modified()).map(|at| at.elapsed());
            if !matches!(age, Ok(Ok(age)) if age < PART_AGE) {
                durable::remove(&path).map_err(LibraryError::io("removing", &path))?;
            }
        }
        for name in durable::names(directory).map_err(LibraryError::io("reading", directory))? {
            if name.as_encoded_bytes().starts_with(PULL.as_bytes()) {
                let path = directory.join(&name);
                durable::remove(&path).map_err(LibraryError::io("removing", &path))?;
            }
        }
        Ok(())
    }

    /// Restores a damaged index, and upgrades the entries of earlier versions.
    pub fn repair(&self) -> Result<(), LibraryError> {
        self.list.repair(&self.tmp)?;

        if self.index()?.images.iter().all(|record| matches!(self.upgrade_of(record), Upgrade::None)) {
            return Ok(());
        }
        let _lock = self.lock()?;
        let before = self.index()?;
        let mut index = Index::clone(&before);
        index.images.iter_mut().for_each(|record| self.upgrade(record));
        if index == *before { Ok(()) } else { self.write(&index) }
    }

    /// What an entry lacks that an earlier version has written.
    fn upgrade_of(&self, record: &Record) -> Upgrade {
        if record.content.first.config.permissions.is_some() || !record.digests.contains(&record.id) {
            return Upgrade::None;
        }
        import::upgrade(&self.blobs, &record.id)
    }

    /// Adds the triggers and permissions of a Spin application to its entry. If they were not stored, the image stays as
    /// it is: the node may be unable to get it again.
    fn upgrade(&self, record: &mut Record) {
        match self.upgrade_of(record) {
            Upgrade::None => {}
            Upgrade::Config(config) => record.content.first.config = *config,
            Upgrade::Replace => tracing::warn!(
                names = ?record.names,
                "a Spin application was stored without its routes and permissions, and runs without them; \
                 pull or import it again, and restart the node"
            ),
        }
    }

    /// Whether the library has a blob, complete.
    fn has(&self, digest: &Digest) -> bool {
        let there =
            File::open(self.blobs.join(digest.hex())).and_then(|mut file| Digest::of_reader(&mut file));
        there.is_ok_and(|(found, _)| found == *digest)
    }

    /// Stores the image that `wanted` selects in a file under the name `reference`.
    fn add(
        &self,
        wanted: &Reference,
        reference: &Reference,
        source: &ImageSource,
        origin: Origin,
    ) -> Result<StoredImage, LibraryError> {
        let file = &source.file;
        let _lock = self.lock()?;
        let staging = tempfile::tempdir_in(&self.tmp)
            .map_err(LibraryError::io("creating a directory in", &self.tmp))?;
        let mut index = Index::clone(&*self.index()?);
        let found = import::read(source, wanted, &index, staging.path()).map_err(|fault| fault.of(file))?;
        if let Some(digest) = reference.digest()
            && !found.digests.iter().any(|found| found.to_string() == digest)
        {
            return Err(ImportError::broken(format!("the image does not match digest {digest}")).of(file));
        }
        let record = record(&found, origin);
        let limit = sampan_resources::Budget::default().capacity() / RECORD_SHARE;
        if serde_json::to_vec(&record).is_ok_and(|entry| entry.len() as u64 > limit) {
            let why = format!("its command, environment and routes have more than {}", ByteSize(limit));
            return Err(ImportError::unsupported(why).of(file));
        }
        for blob in found.blobs() {
            self.adopt(blob).map_err(|fault| fault.of(file))?;
        }
        let blobs_path = &self.blobs;
        durable::sync_directory(blobs_path).map_err(LibraryError::io("writing", blobs_path))?;
        let stored = self.stored_image(&record);
        index.add(reference, record);
        self.write(&index)?;
        let written = index.find_by_id(&found.id);
        Ok(written.map_or(stored, |record| self.stored_image(record)))
    }

    /// Removes a name, and the image with its last name; for an ID (or the beginning of one)
    /// or a digest, the image with all its names. Returns whether anything was removed.
    ///
    /// # Errors
    /// For built-in images, and when the index cannot be changed.
    pub fn remove(&self, reference: &str) -> Result<bool, LibraryError> {
        let name = reference.parse::<Reference>().ok();
        let id = reference.parse::<Digest>().ok();
        let built_in = embedded::all().iter().find(|image| {
            Some(image.module.digest) == id
                || name.as_ref().is_some_and(|name| name.to_string() == image.name)
        });
        if let Some(image) = built_in {
            return Err(LibraryError::BuiltIn(image.name.to_owned()));
        }
        let _lock = self.lock()?;
        let mut index = Index::clone(&*self.index()?);
        if !index.remove(reference) {
            return Ok(false);
        }
        self.write(&index)?;
        Ok(true)
    }

    fn stored_image(&self, record: &Record) -> StoredImage {
        let stored = |component| self.stored_component(component);
        let StoredComponent { module, config } = stored(&record.content.first);
        StoredImage {
            info: record.info(HANDLER),
            module,
            config,
            others: record.content.others.iter().map(stored).collect(),
            pulled: record.origin == Origin::Pulled,
        }
    }

    fn stored_component(&self, component: &Component) -> StoredComponent {
        let files = component.files.map(|files| self.blob_path(&files));
        if component.module != embedded::engine_reference() {
            let bytes = ModuleBytes::File(self.blob_path(&component.module));
            let module = ModuleSource { digest: component.module, flavor: component.flavor, bytes };
            return StoredComponent { module, config: ImageConfig { files, ..component.config.clone() } };
        }
        // The module and its settings are those of this version of sampan, whichever has made the image.
        let (module, config) = match embedded::engine() {
            Some(engine) => (engine.module.clone(), engine.config.clone()),
            // The image can still be listed and sent to other nodes. `check` refuses to run it.
            None => {
                let bytes = ModuleBytes::Embedded(&[]);
                let module = ModuleSource { digest: component.module, flavor: component.flavor, bytes };
                (module, ImageConfig::default())
            }
        };
        let read_only_directory = component.config.read_only_directory.clone();
        StoredComponent { module, config: ImageConfig { files, read_only_directory, ..config } }
    }

    /// Waits for the lock, and removes files that an interrupted change left.
    fn lock(&self) -> Result<Lock, LibraryError> {
        self.list.lock(&self.tmp)
    }

    /// Like [`Self::adopt`], for a file of sampan's that never changes, such as a bundle's. A large one is linked, so that it
    /// takes its space once. Of a small one, the second copy is worth having: it repairs the first.
    fn share(&self, blob: &Blob) -> Result<(), ImportError> {
        const MIN_LINKED_BYTES: u64 = 1 << 20;

        let path = self.blobs.join(blob.digest.hex());
        let is_large = fs::metadata(&blob.path).is_ok_and(|found| found.len() >= MIN_LINKED_BYTES);
        if is_large && fs::hard_link(&blob.path, &path).is_ok() {
            File::open(&path).and_then(|file| file.sync_all()).map_err(ImportError::io("writing", &path))?;
        }
        // This checks the link, and copies where none could be made.
        self.adopt(blob)
    }

    /// Copies a blob into the library unless the library has it already, complete.
    fn adopt(&self, blob: &Blob) -> Result<(), ImportError> {
        let path = self.blobs.join(blob.digest.hex());
        if self.has(&blob.digest) {
            return Ok(());
        }
        let mut from = File::open(&blob.path).map_err(ImportError::io("reading", &blob.path))?;
        let file = AtomicFile::create_in(&self.tmp, &path, Mode::PRIVATE)
            .map_err(ImportError::io("writing", &self.tmp))?;
        let mut to = Hashing::new(file.file());
        io::copy(&mut from, &mut to).map_err(ImportError::io("writing", &path))?;
        let (digest, _) = to.into_parts();
        if digest != blob.digest {
            return Err(ImportError::broken("the file changed while it was read"));
        }
        file.commit(Durability::Content).map_err(ImportError::io("writing", &path))
    }

    /// The current index.
    fn index(&self) -> Result<Arc<Index>, LibraryError> {
        self.list.read()
    }

    /// Replaces the index and removes the blobs that it does not name.
    fn write(&self, index: &Index) -> Result<(), LibraryError> {
        self.list.write(index)?;
        let wanted: HashSet<OsString> = index.blobs().iter().map(|blob| blob.hex().into()).collect();
        for name in durable::names(&self.blobs).map_err(LibraryError::io("reading", &self.blobs))? {
            if !wanted.contains(&name) {
                let blob = self.blobs.join(&name);
                durable::remove(&blob).map_err(LibraryError::io("removing", &blob))?;
            }
        }
        Ok(())
    }
}

impl Destination for Library {
    type Stored = StoredImage;

    fn find_current(
        &self,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<Option<StoredImage>, LibraryError> {
        let find = |index: &Index| index.images.iter().find(|image| image.digests.contains(digest)).cloned();
        match find(&*self.index()?) {
            None => return refusals::check(&self.directory, reference, digest).map(|()| None),
            Some(record) if matches!(self.upgrade_of(&record), Upgrade::Replace) => return Ok(None),
            Some(record)
                if !record
                    .content
                    .blobs
                    .iter()
                    .all(|blob| self.is_usable(&self.blob_path(blob)).unwrap_or(true)) =>
            {
                return Ok(None);
            }
            Some(record) if record.names.contains(&reference.to_string()) => {
                return Ok(Some(self.stored_image(&record)));
            }
            Some(_) => {}
        }
        let _lock = self.lock()?;
        let mut index = Index::clone(&*self.index()?);
        let Some(record) = find(&index) else { return Ok(None) };
        index.add(reference, record);
        self.write(&index)?;
        Ok(find(&index).map(|record| self.stored_image(&record)))
    }

    fn refuse(&self, image: &Reference, digest: &Digest, why: &str) {
        if let Err(error) = refusals::add(&self.directory, image, digest, why) {
            tracing::debug!(%error, %image, "failed to note that an image is not for WebAssembly");
        }
    }

    fn staging(&self) -> Result<tempfile::TempDir, LibraryError> {
        // The directory is not in `tmp`, because the process that has the lock may empty `tmp` at any time.
        tempfile::Builder::new()
            .prefix(PULL)
            .tempdir_in(&self.directory)
            .map_err(LibraryError::io("creating a directory in", &self.directory))
    }

    fn parts(&self) -> PathBuf {
        self.directory.join(PARTS)
    }

    fn missing(layout: &Path, image: &Reference) -> Result<Vec<Descriptor>, ImportError> {
        import::missing(layout, image)
    }

    fn take(&self, image: &Reference, layout: &Path) -> Result<StoredImage, LibraryError> {
        self.add(image, image, &ImageSource::new(layout), Origin::Pulled)
    }
}

impl Embedded {
    fn stored_image(&self) -> StoredImage {
        StoredImage {
            info: ImageInfo {
                id: self.module.digest.to_string(),
                names: vec![self.name.to_owned()],
                digests: Vec::new(),
                size_bytes: self.size,
                handler: HANDLER.to_owned(),
                pinned: true,
            },
            module: self.module.clone(),
            config: self.config.clone(),
            others: Vec::new(),
            pulled: false,
        }
    }
}

pub(super) fn parse(name: &str) -> Result<Reference, LibraryError> {
    name.parse().map_err(|source| LibraryError::Name { name: name.to_owned(), source })
}

fn built_in(name: &Reference) -> Option<&'static Embedded> {
    let name = name.to_string();
    embedded::all().iter().find(|image| image.name == name)
}

fn record(found: &ImportedImage, origin: Origin) -> Record {
    let entry = |component: &ImportedComponent| Component {
        module: component.module.digest(),
        flavor: component.flavor,
        files: component.files.as_ref().map(|files| files.digest),
        config: component.config.clone(),
    };
    Record {
        id: found.id,
        names: std::collections::BTreeSet::new(),
        digests: found.digests.clone(),
        origin,
        imported_at: origin.timestamp(),
        size: found.blobs().map(|blob| blob.size).sum(),
        content: Program {
            first: entry(&found.first),
            others: found.others.iter().map(entry).collect(),
            blobs: found.blobs().map(|blob| blob.digest).collect(),
        },
    }
}
