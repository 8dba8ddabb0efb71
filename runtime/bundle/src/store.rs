//! The verified bundles of a machine. A file that several of them have is stored once.
//!
//! ```text
//! blobs/<hex>        the files of all bundles; `<hex>.part` is being downloaded
//! parts/<hex>        what a broken download has fetched of a file
//! pending/<hex>      for each name, the table of contents of an unfinished download
//! bundles/<hex>/…    a complete bundle: its table, its signature, its encrypted manifests, and hard links to its other files
//! key                the key of the manifests
//! tmp/…              changes under way
//! lock, fetch.lock
//! ```
//!
//! Manifests may have Secrets. So they are encrypted, and stay on the machine that has received the bundle: a copy on another
//! server or in a backup lacks them. A Release reads them once, and then has them in the database.
//!
//! A bundle appears by one rename and disappears with its table, so after a crash it is whole or absent. Several processes may use a
//! store. Everything but [`Store::fetch`] and [`Store::copy`] blocks.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_archive::encrypted::{self, Key};
use sampan_images::{Digest, Library, durable};
use sampan_util::file::{AtomicFile, Durability, Mode};
use sampan_util::{bounded, kept};
use serde_json::Value;

use crate::contents::{LIST, LONGEST_LIST, SIGNATURE, Signed};
use crate::{
    BundleError, Contents, Entry, FormatError, IMAGES, MANIFESTS, Offer, PublicKey, Rendered, Variables,
    archive, compression,
};

const BLOBS: &str = "blobs";
const PARTS: &str = "parts";
const PENDING: &str = "pending";
const BUNDLES: &str = "bundles";
const TMP: &str = "tmp";
const KEY: &str = "key";
const ENCRYPTED_MANIFESTS: &str = "manifests.encrypted";
/// The least free disk space that must remain, in bytes.
const SPARE: u64 = 16 << 20;
/// A bundle that adds at most so many bytes may use the reserve: it may be the repair for a full disk.
const SMALL: u64 = 1 << 20;
/// How long the files of an unfinished download are kept after its last attempt.
const PENDING_AGE: Duration = Duration::from_secs(7 * 24 * 3600);

/// The bundles in a directory.
#[derive(Clone, Debug)]
pub struct Store {
    directory: PathBuf,
    /// The free disk space that must remain, in bytes.
    reserve: u64,
}

/// A complete bundle in a store. Its signature and all its files were verified when it was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    /// The digest of its table of contents, which is the same in a file and in a registry.
    pub digest: Digest,
    /// Its table of contents.
    pub contents: Contents,
    directory: PathBuf,
    key_file: PathBuf,
}

/// Whether a stream must have the manifests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manifests {
    Required,
    Optional,
}

impl Store {
    /// The store in a directory that nothing else uses. The directory is created with the first bundle.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), reserve: SPARE }
    }

    /// The same store, which takes no bundle that would leave fewer than so many bytes free on its disk.
    #[must_use]
    pub fn with_reserve(self, bytes: u64) -> Self {
        Self { reserve: bytes.max(SPARE), ..self }
    }

    /// The bundle with this digest, if the store has it.
    pub fn get(&self, digest: &Digest) -> Result<Option<Bundle>, BundleError> {
        let directory = self.directory.join(BUNDLES).join(digest.hex());
        let path = directory.join(LIST);
        let list = match bounded::read_small(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if kept::is_media_error(&error) => return Err(damaged(&path, LIST)),
            read => read?,
        };
        if Digest::of(&list) != *digest {
            return Err(damaged(&path, LIST));
        }
        Ok(Some(self.bundle_in(directory, *digest, Contents::parse(&list)?)))
    }

    fn bundle_in(&self, directory: PathBuf, digest: Digest, contents: Contents) -> Bundle {
        Bundle { digest, contents, directory, key_file: self.directory.join(KEY) }
    }

    /// All intact bundles, by name and version.
    pub fn list(&self) -> Result<Vec<Bundle>, BundleError> {
        let names = durable::names(&self.directory.join(BUNDLES))?;
        let digests = names.iter().filter_map(|name| Digest::from_hex(name.to_str()?));
        let mut all: Vec<_> = digests.filter_map(|digest| self.get(&digest).ok().flatten()).collect();
        all.sort_by_cached_key(|one| (one.contents.name.clone(), one.contents.version.clone(), one.digest));
        Ok(all)
    }

    /// The directory with the files of all bundles, which are named by their digests.
    #[must_use]
    pub fn blobs(&self) -> PathBuf {
        self.directory.join(BLOBS)
    }

    /// The place of the file with this digest, of whichever bundle. It may not exist.
    #[must_use]
    pub fn blob(&self, digest: &Digest) -> PathBuf {
        self.directory.join(BLOBS).join(digest.hex())
    }

    /// Adds the bundle in a file, which one of the keys must have signed. A refused file leaves nothing behind.
    pub fn add(&self, file: &Path, keys: &[PublicKey]) -> Result<Bundle, BundleError> {
        self.receive(&mut File::open(file)?, keys, &mut |_, _| Ok::<(), BundleError>(()))
    }

    /// The same for a stream. `admit` sees the digest and the verified table of contents, before any file is stored.
    pub fn receive<E: From<BundleError>>(
        &self,
        from: &mut dyn Read,
        keys: &[PublicKey],
        admit: &mut dyn FnMut(Digest, &Contents) -> Result<(), E>,
    ) -> Result<Bundle, E> {
        let mut refusal = None;
        let added = self.read(from, Manifests::Required, &mut |list, signature| {
            let signed = Signed::verify(list, signature, keys)?;
            refusal = admit(signed.digest(), &signed.contents).err();
            // The caller gets the refusal instead of this error.
            if refusal.is_some() { Err(BundleError::Signature) } else { Ok(signed) }
        });
        refusal.map_or_else(|| Ok(added?), Err)
    }

    /// Adds a bundle from a backup of a store, which has verified its signature. It must have this digest.
    pub fn restore(&self, from: &mut dyn Read, digest: &Digest) -> Result<Bundle, BundleError> {
        self.read(from, Manifests::Optional, &mut |list, signature| {
            if Digest::of(&list) != *digest {
                return Err(BundleError::Changed(LIST.to_owned()));
            }
            Ok(Signed { contents: Contents::parse(&list)?, list, signature })
        })
    }

    /// Adds the bundle in a stream, if `verify` accepts its table and signature.
    fn read(
        &self,
        from: &mut dyn Read,
        manifests: Manifests,
        verify: &mut dyn FnMut(Vec<u8>, Vec<u8>) -> Result<Signed, BundleError>,
    ) -> Result<Bundle, BundleError> {
        let mut from = BufReader::new(from);
        let mut tar = sampan_images::TarReader::new(&mut from as &mut dyn Read);
        let mut entries = tar.entries()?;
        let (list, signature) = archive::head(&mut entries)?;
        let signed = verify(list, signature)?;
        let _lock = self.lock_shared()?;
        let others = signed.contents.without_manifests();
        let missing = self.missing(&others)?;
        let staging = tempfile::tempdir_in(self.directory.join(TMP))?;
        let staged = |digest: &Digest| staging.path().join(digest.hex());
        let staged_manifests = staging.path().join(MANIFESTS);
        let mut wanted: HashSet<_> = missing.iter().map(|(_, entry)| entry.digest).collect();
        let mut place = |path: &str, entry: &Entry| {
            if path == MANIFESTS {
                return Some(staged_manifests.clone());
            }
            wanted.remove(&entry.digest).then(|| staged(&entry.digest))
        };
        let found = archive::files(entries, &signed.contents, &mut place)?;
        let required = if manifests == Manifests::Required { &signed.contents } else { &others };
        archive::require_all(required, &found)?;
        for (_, entry) in &missing {
            fs::rename(staged(&entry.digest), self.blob(&entry.digest))?;
        }
        self.assemble(&signed, &staged_manifests)
    }

    /// Downloads the files of an offered bundle that the store lacks, and adds the bundle. After an error, a
    /// cancellation or a crash, the next call continues.
    pub async fn fetch(&self, offer: &Offer) -> Result<Bundle, BundleError> {
        let (store, signed) = (self.clone(), offer.signed.clone());
        let (locks, missing) = blocking(move || {
            let turn = store.lock_file("fetch.lock")?;
            turn.lock()?;
            let locks = (turn, store.lock_shared()?);
            let missing = store.missing(&signed.contents)?;
            sampan_util::file::replace_concurrently(&store.pending(&signed.contents), &signed.list)?;
            Ok((locks, missing))
        })
        .await?;
        let parts = self.directory.join(PARTS);
        for (path, entry) in &missing {
            let download = self.blob(&entry.transferred().digest);
            offer.download(path, entry, &parts, &download).await?;
            if entry.compressed.is_some() {
                let (store, path, entry) = (self.clone(), path.clone(), *entry);
                blocking(move || store.decompress(&download, &path, &entry)).await?;
            }
        }
        let (store, signed) = (self.clone(), offer.signed.clone());
        blocking(move || {
            let _locks = locks;
            let bundle = store.assemble(&signed, &store.manifests_blob(&signed.contents))?;
            store.remove_manifests_blob(&signed.contents)?;
            durable::remove(&store.pending(&signed.contents))?;
            Ok(bundle)
        })
        .await
    }

    /// Replaces the compressed form of the file at `path` of a bundle by its content.
    fn decompress(&self, download: &Path, path: &str, entry: &Entry) -> Result<(), BundleError> {
        let new = AtomicFile::create_in(&self.directory.join(TMP), &self.blob(&entry.digest), Mode::PRIVATE)?;
        let is_intact = compression::decompress_checked(File::open(download)?, entry, &mut new.file())?;
        durable::remove(download)?;
        if !is_intact {
            return Err(BundleError::Changed(path.to_owned()));
        }
        Ok(new.commit(Durability::Content)?)
    }

    /// The table of the bundle with this digest, if the store has it. It has that digest itself.
    #[must_use]
    pub fn table(&self, digest: &Digest) -> PathBuf {
        self.directory.join(BUNDLES).join(digest.hex()).join(LIST)
    }

    /// Adds a bundle from another store of the cluster, which has verified its signature; the copy has none. `download`
    /// writes the file with a digest to a path, and checks it. After an interruption, the next call continues.
    pub async fn copy<E: From<BundleError>>(
        &self,
        digest: &Digest,
        download: &(dyn Fn(Digest, PathBuf) -> BoxFuture<'static, Result<(), E>> + Send + Sync),
    ) -> Result<Bundle, E> {
        let store = self.clone();
        let lock = blocking(move || Ok(store.lock_shared()?)).await?;
        download(*digest, self.blob(digest)).await?;
        let (store, table) = (self.clone(), self.blob(digest));
        let (signed, missing) = blocking(move || {
            let list = bounded::read_file(&table, LONGEST_LIST)?;
            let signed = Signed { contents: Contents::parse(&list)?, list, signature: Vec::new() };
            let missing: Vec<Digest> = store
                .missing(&signed.contents.without_manifests())?
                .iter()
                .map(|(_, entry)| entry.digest)
                .collect();
            sampan_util::file::replace_concurrently(&store.pending(&signed.contents), &signed.list)?;
            Ok((signed, missing))
        })
        .await?;
        for file in missing {
            download(file, self.blob(&file)).await?;
        }
        let store = self.clone();
        let assembled = blocking(move || {
            let _lock = lock;
            let bundle = store.assemble(&signed, &store.manifests_blob(&signed.contents))?;
            durable::remove(&store.pending(&signed.contents))?;
            durable::remove(&store.blob(&bundle.digest))?;
            Ok(bundle)
        });
        Ok(assembled.await?)
    }

    /// Removes all other bundles, and the files that neither these nor a recent unfinished download need. It does
    /// nothing while a bundle is being added, and returns whether it has run.
    pub fn retain(&self, kept: &[Digest]) -> Result<bool, BundleError> {
        if !self.directory.exists() {
            return Ok(true);
        }
        let lock = self.lock_file("lock")?;
        if lock.try_lock().is_err() {
            return Ok(false);
        }
        let mut needed: BTreeSet<String> = BTreeSet::new();
        let table = |list: &Path| Contents::parse(&bounded::read_small(list).ok()?).ok();
        let mut need = |contents: Option<Contents>| {
            for entry in contents.iter().flat_map(|one| one.files.values()) {
                needed.extend([entry.digest.hex(), entry.transferred().digest.hex()]);
            }
        };
        self.clear(TMP, &mut |_, _| false)?;
        for name in durable::names(&self.directory.join(BUNDLES))? {
            let path = self.directory.join(BUNDLES).join(&name);
            if kept.iter().any(|digest| name == digest.hex().as_str()) {
                need(table(&path.join(LIST)).as_ref().map(Contents::without_manifests));
            } else {
                discard(&path)?;
            }
        }
        self.clear(PENDING, &mut |path, _| {
            let age = fs::metadata(path).and_then(|found| found.modified()).map(|at| at.elapsed());
            let is_recent = !matches!(age, Ok(Ok(age)) if age > PENDING_AGE);
            if is_recent {
                need(table(path));
            }
            is_recent
        })?;
        for directory in [BLOBS, PARTS] {
            self.clear(directory, &mut |_, stem| needed.contains(stem))?;
        }
        Ok(true)
    }

    /// Encrypts the manifests that versions before 0.8 have stored as plain text.
    pub fn encrypt_stored_manifests(&self) -> Result<(), BundleError> {
        for bundle in self.list()? {
            let plain = bundle.path(MANIFESTS);
            if plain.exists() {
                let _lock = self.lock_shared()?;
                bundle.store_manifests(&plain)?;
                // The file in the bundle's directory goes last, so that an interrupted run is repeated.
                self.remove_manifests_blob(&bundle.contents)?;
                durable::remove(&plain)?;
            }
        }
        Ok(())
    }

    /// The place to which the manifests of a bundle are downloaded.
    fn manifests_blob(&self, contents: &Contents) -> PathBuf {
        let name =
            contents.files.get(MANIFESTS).map_or_else(|| MANIFESTS.to_owned(), |entry| entry.digest.hex());
        self.blobs().join(name)
    }

    fn remove_manifests_blob(&self, contents: &Contents) -> io::Result<()> {
        let blob = self.manifests_blob(contents);
        let is_other_file =
            contents.without_manifests().files.values().any(|entry| self.blob(&entry.digest) == blob);
        if is_other_file { Ok(()) } else { durable::remove(&blob) }
    }

    /// Removes the entries of a directory that `keeps` does not want; it gets each path, and the name without extension.
    fn clear(&self, directory: &str, keeps: &mut dyn FnMut(&Path, &str) -> bool) -> io::Result<()> {
        let directory = self.directory.join(directory);
        for name in durable::names(&directory)? {
            let path = directory.join(name);
            if !keeps(&path, path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default()) {
                durable::remove(&path)?;
            }
        }
        Ok(())
    }

    fn pending(&self, contents: &Contents) -> PathBuf {
        self.directory.join(PENDING).join(Digest::of(contents.name.as_bytes()).hex())
    }

    fn lock_file(&self, name: &str) -> io::Result<File> {
        durable::private_directory(&self.directory)?;
        File::options().create(true).truncate(false).write(true).open(self.directory.join(name))
    }

    /// Takes the lock that keeps [`Self::retain`] away. The only user of a store first removes what a crash has left.
    fn lock_shared(&self) -> io::Result<File> {
        let lock = self.lock_file("lock")?;
        if lock.try_lock().is_ok() {
            self.clear(TMP, &mut |_, _| false)?;
            lock.unlock()?;
        }
        lock.lock_shared()?;
        for name in [BLOBS, PARTS, PENDING, BUNDLES, TMP] {
            durable::private_directory(&self.directory.join(name))?;
        }
        Ok(lock)
    }

    /// The files that the store lacks or has damaged, each content once. Fails if the disk has no space for them.
    fn missing(&self, contents: &Contents) -> Result<Vec<(String, Entry)>, BundleError> {
        let (mut seen, mut missing, mut needed) = (HashSet::new(), Vec::new(), 0_u64);
        for (path, entry) in contents.files.iter().filter(|(_, entry)| seen.insert(entry.digest)) {
            let blob = self.blob(&entry.digest);
            if is_intact(&blob, entry) {
                continue;
            }
            durable::remove(&blob)?;
            let download = entry.transferred().digest;
            let parts = [
                self.blob(&download).with_extension("part"),
                self.directory.join(PARTS).join(download.hex()),
            ];
            let begun = parts.iter().filter_map(|part| fs::metadata(part).ok()).map(|part| part.len()).max();
            let size = entry.size.saturating_add(entry.compressed.map_or(0, |compressed| compressed.size));
            needed = needed.saturating_add(size.saturating_sub(begun.unwrap_or(0)));
            missing.push((path.clone(), *entry));
        }
        let free = sampan_util::disk::available_space(self.directory.as_path()).unwrap_or(u64::MAX);
        let wanted = needed.saturating_add(if needed > SMALL { self.reserve } else { SPARE });
        if needed > 0 && wanted > free {
            return Err(BundleError::DiskFull(format!(
                "not enough disk space: the bundle needs {} MB with a reserve, and the disk has {} MB left",
                wanted.div_ceil(1 << 20),
                free >> 20
            )));
        }
        Ok(missing)
    }

    /// Creates the directory of a bundle whose files are all in the store, unless an intact one exists. The bundle gets the
    /// manifests in the file `manifests`, if that exists.
    fn assemble(&self, signed: &Signed, manifests: &Path) -> Result<Bundle, BundleError> {
        let digest = signed.digest();
        if let Ok(Some(bundle)) = self.get(&digest)
            && bundle.verify().is_ok()
        {
            if manifests.exists() && !bundle.has_manifests() {
                bundle.store_manifests(manifests)?;
            }
            return Ok(bundle);
        }
        let staging = tempfile::tempdir_in(self.directory.join(TMP))?;
        let root = staging.path().join("bundle");
        let mut directories = BTreeSet::from([self.directory.join(BLOBS), root.clone()]);
        fs::create_dir(&root)?;
        if manifests.exists() {
            self.bundle_in(root.clone(), digest, signed.contents.clone()).store_manifests(manifests)?;
        }
        for (path, entry) in &signed.contents.without_manifests().files {
            let (blob, link) = (self.blob(&entry.digest), root.join(path));
            link.parent().map_or(Ok(()), fs::create_dir_all)?;
            directories
                .extend(link.ancestors().skip(1).filter(|up| up.starts_with(&root)).map(Path::to_owned));
            fs::hard_link(&blob, &link).or_else(|_| fs::copy(&blob, &link).map(drop))?;
            File::open(&link)?.sync_all()?;
        }
        sampan_util::file::replace_concurrently(&root.join(SIGNATURE), &signed.signature)?;
        sampan_util::file::replace_concurrently(&root.join(LIST), &signed.list)?;
        directories.iter().try_for_each(|directory| durable::sync_directory(directory))?;
        let directory = self.directory.join(BUNDLES).join(digest.hex());
        discard(&directory)?;
        fs::rename(&root, &directory)?;
        durable::sync_directory(&self.directory.join(BUNDLES))?;
        durable::sync_directory(&self.directory)?;
        Ok(self.bundle_in(directory, digest, signed.contents.clone()))
    }
}

/// Removes a bundle's directory. The table goes first, so that the rest no longer counts as a bundle.
fn discard(bundle: &Path) -> io::Result<()> {
    if bundle.is_dir() {
        durable::remove(&bundle.join(LIST))?;
        durable::sync_directory(bundle)?;
    }
    durable::remove(bundle)
}

/// Reports a stored file that has changed, and returns the error; `name` is its path in the bundle.
fn damaged(file: &Path, name: &str) -> BundleError {
    kept::lost(file, "it does not match its digest");
    BundleError::Changed(name.to_owned())
}

fn is_intact(file: &Path, entry: &Entry) -> bool {
    let found = File::open(file).and_then(|mut file| Digest::of_reader(&mut file));
    found.is_ok_and(|found| found == (entry.digest, entry.size))
}

/// Runs work on the disk outside the async runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BundleError> + Send + 'static,
) -> Result<T, BundleError> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

impl Bundle {
    /// The place of one of its files.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.join(file)
    }

    /// Checks that the disk has not changed any of its files, other than the manifests.
    pub fn verify(&self) -> Result<(), BundleError> {
        match self
            .contents
            .without_manifests()
            .files
            .iter()
            .find(|(path, entry)| !is_intact(&self.path(path), entry))
        {
            Some((path, _)) => Err(damaged(&self.path(path), path)),
            None => Ok(()),
        }
    }

    /// Writes the bundle without its manifests, for [`Store::restore`].
    pub fn export(&self, to: &mut dyn io::Write) -> Result<(), BundleError> {
        let (list, signature) =
            (bounded::read_small(self.path(LIST))?, bounded::read_small(self.path(SIGNATURE))?);
        let signed = Signed { contents: self.contents.clone(), list, signature };
        let source = |path: &str, entry: &Entry| (self.path(path), entry.size);
        archive::pack(&signed, &self.contents.without_manifests(), &source, to)
    }

    /// A reader of its manifests, which does not compare them with their digest.
    pub fn open_manifests(&self) -> io::Result<Box<dyn Read>> {
        // They are not encrypted yet while an upgrade from 0.7 may be rolled back.
        if let Ok(plain) = File::open(self.path(MANIFESTS)) {
            return Ok(Box::new(plain));
        }
        let file = File::open(self.path(ENCRYPTED_MANIFESTS))?;
        Ok(Box::new(encrypted::Reader::new(&Key::read(&self.key_file)?, file)?))
    }

    /// Whether this machine has its manifests intact.
    #[must_use]
    pub fn has_manifests(&self) -> bool {
        let found = self.open_manifests().and_then(|mut manifests| Digest::of_reader(&mut manifests));
        let expected = self.contents.files.get(MANIFESTS).map(|entry| (entry.digest, entry.size));
        found.is_ok_and(|found| Some(found) == expected)
    }

    fn store_manifests(&self, plain: &Path) -> io::Result<()> {
        let key = Key::read_or_create(&self.key_file)?;
        let new = AtomicFile::create_in(&self.directory, &self.path(ENCRYPTED_MANIFESTS), Mode::PRIVATE)?;
        let mut writer = encrypted::Writer::new(&key, new.file())?;
        io::copy(&mut File::open(plain)?, &mut writer)?;
        writer.finish()?;
        new.commit(Durability::Full)
    }

    /// Its WebAssembly images, for [`Library::copy_image_from`]. The caller must not change them.
    pub fn library(&self) -> Result<Library, BundleError> {
        Library::open(&self.path(IMAGES)).map_err(|error| io::Error::other(error.full()).into())
    }

    /// Its objects in the order in which they are applied, with the site's variables if it has any.
    pub fn render(&self, variables: Option<&Variables>) -> Result<Rendered, BundleError> {
        if !self.has_manifests() {
            return Err(damaged(&self.path(ENCRYPTED_MANIFESTS), MANIFESTS));
        }
        let bytes = bounded::read_to_end(self.open_manifests()?, crate::MAX_MANIFESTS)?;
        let mut list: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let Some(Value::Array(objects)) = list.get_mut("items").map(Value::take) else {
            return Err(BundleError::Format(FormatError::Manifests));
        };
        self.contents.substitution.render(objects, variables)
    }
}
