//! Reads the files of the settings, from the disk or from the copy of their last valid version, and notices when they
//! change.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use sampan_files::Stamp;

/// The contents of files, by the part of the settings that has read them and by their paths. Two parts may have different
/// versions of one file, if the newer one is valid for only one of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    files: BTreeMap<String, Rc<[u8]>>,
    /// Those that are private keys, which stay in memory: they come from Secrets, and a claim is not encrypted.
    private: BTreeSet<String>,
}

/// Files, with their stamps from just before they were read.
#[derive(Default)]
pub struct Watch(BTreeMap<PathBuf, Option<Stamp>>);

/// Reads the files of one part of the settings, and records what it has read.
#[derive(Default)]
pub struct Files {
    part: String,
    /// `None` for the disk.
    copy: Option<Contents>,
    pub seen: Contents,
    pub watch: Watch,
}

impl Files {
    pub fn on_disk(part: &str) -> Self {
        Self { part: part.to_owned(), ..Self::default() }
    }

    pub fn in_copy(part: &str, copy: &Contents) -> Self {
        Self { copy: Some(copy.clone()), ..Self::on_disk(part) }
    }

    /// The content of a file; the error names the file.
    pub fn bytes(&mut self, path: &Path) -> Result<Rc<[u8]>, String> {
        self.read(path, || sampan_files::read(path))
    }

    /// The text of a file, as [`crate::text::decode`] returns it.
    pub fn text(&mut self, path: &Path) -> Result<String, String> {
        Ok(crate::text::decode(&self.bytes(path)?))
    }

    /// The files of a directory that end in `.conf`, in the order of their names.
    pub fn configurations_in(&mut self, directory: &Path) -> Result<Vec<PathBuf>, String> {
        let listing = self.read(directory, || {
            // A file has a stamp too, but is a mistake here.
            directory.read_dir()?;
            let names: Vec<_> = stamp(directory)?.files.into_iter().map(|file| file.name).collect();
            Ok(names.join("\n").into_bytes())
        })?;
        Ok(String::from_utf8_lossy(&listing).lines().map(|name| directory.join(name)).collect())
    }

    /// A path from which a library can read a file. For one from the copy, that is a new file in `scratch`.
    pub fn locate(&mut self, path: &Path, scratch: &Path) -> Result<PathBuf, String> {
        let bytes = self.bytes(path)?;
        if self.copy.is_none() {
            return Ok(path.to_owned());
        }
        let file = scratch.join(format!("last-valid-{:08x}.pem", crc32fast::hash(self.key(path).as_bytes())));
        let written = std::fs::create_dir_all(scratch).and_then(|()| std::fs::write(&file, bytes));
        written.map_err(|error| format!("failed to write {}: {error}", file.display()))?;
        Ok(file)
    }

    /// Records that a file has a private key.
    pub fn mark_private(&mut self, path: &Path) {
        self.seen.private.insert(self.key(path));
    }

    fn key(&self, path: &Path) -> String {
        format!("{}\n{}", self.part, path.display())
    }

    fn read(
        &mut self,
        path: &Path,
        from_disk: impl FnOnce() -> io::Result<Vec<u8>>,
    ) -> Result<Rc<[u8]>, String> {
        let key = self.key(path);
        let found = match &self.copy {
            Some(copy) => copy.files.get(&key).cloned().ok_or_else(|| io::ErrorKind::NotFound.into()),
            None => {
                self.watch.0.entry(path.to_owned()).or_insert_with(|| stamp(path).ok());
                from_disk().map(Rc::from)
            }
        };
        let bytes = found.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
        self.seen.files.insert(key, bytes.clone());
        Ok(bytes)
    }
}

impl Contents {
    pub fn extend(&mut self, other: Self) {
        self.files.extend(other.files);
        self.private.extend(other.private);
    }

    /// The files of one part, if it has any.
    pub fn of_part(&self, part: &str) -> Option<Self> {
        let mut own = self.clone();
        own.files.retain(|key, _| key.split_once('\n').is_some_and(|(name, _)| name == part));
        (!own.files.is_empty()).then_some(own)
    }

    /// Records that the settings do without a part. Its key has no path.
    pub fn note_lacking(&mut self, part: &str) {
        self.files.insert(part.to_owned(), Rc::default());
    }

    pub fn lacks(&self, part: &str) -> bool {
        self.files.contains_key(part)
    }

    /// Each key and each content follows its length. Private keys are left out.
    pub fn encode(&self) -> Vec<u8> {
        let mut output = Vec::new();
        let public = self.files.iter().filter(|(key, _)| !self.private.contains(*key));
        for field in public.flat_map(|(key, bytes)| [key.as_bytes(), bytes]) {
            output.extend((field.len() as u32).to_le_bytes());
            output.extend(field);
        }
        output
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
            let length = u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?);
            bytes.split_off(..length as usize)
        }
        let mut all = BTreeMap::new();
        while !bytes.is_empty() {
            let key = str::from_utf8(field(&mut bytes)?).ok()?;
            all.insert(key.to_owned(), field(&mut bytes)?.into());
        }
        Some(Self { files: all, private: BTreeSet::new() })
    }
}

impl Watch {
    /// A file that both have keeps its earlier stamp, so that a change between two readings is noticed.
    pub fn extend(&mut self, other: Self) {
        for (path, stamp) in other.0 {
            self.0.entry(path).or_insert(stamp);
        }
    }

    pub fn has_changed(&self) -> bool {
        self.0.iter().any(|(path, former)| stamp(path).ok() != *former)
    }
}

fn stamp(path: &Path) -> io::Result<Stamp> {
    Stamp::read(path, |name| name.ends_with(".conf"))
}
