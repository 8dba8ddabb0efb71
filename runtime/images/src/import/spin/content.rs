//! The modules and files that a locked application names, and the components of the image that are made of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::super::archive::{broken, inside, is_regular};
use super::super::bundle::{Bundle, Files as _};
use super::super::component::Module;
use super::super::{Blob, ImportedComponent, blob_of, limits, source};
use super::locked::{Asset, Component, ContentRef};
use crate::error::ImportError;
use crate::{Digest, Hashing, ImageConfig};

/// Files by the digests of their content.
pub(super) struct Contents<'a> {
    staging: &'a Path,
    blobs: BTreeMap<Digest, Blob>,
    /// The modules that have been read; components often share one.
    modules: BTreeMap<Digest, Module>,
    /// How many more files and bytes the components may have.
    files_left: usize,
    bytes_left: u64,
    /// How many more bytes may be unpacked from archives.
    unpacked_left: u64,
}

impl<'a> Contents<'a> {
    /// What is unpacked or made is written to `staging`.
    pub(super) fn new(staging: &'a Path) -> Self {
        Self {
            staging,
            blobs: BTreeMap::new(),
            modules: BTreeMap::new(),
            files_left: limits::FILES,
            bytes_left: limits::UNPACKED,
            unpacked_left: limits::UNPACKED,
        }
    }

    /// Adds a file, and returns a reference to it.
    pub(super) fn add(&mut self, blob: Blob) -> ContentRef {
        let digest = blob.digest;
        self.blobs.insert(digest, blob);
        ContentRef { digest: Some(digest), inline: None }
    }

    /// Adds those files of an archive whose digests are wanted; their names in the archive do not matter.
    pub(super) fn add_archive(&mut self, path: &Path, wanted: &BTreeSet<Digest>) -> Result<(), ImportError> {
        let mut archive = source::archive(path)?;
        let unnamed = self.staging.join("entry");
        for entry in archive.entries().map_err(broken)? {
            let mut entry = entry.map_err(broken)?;
            // A sparse file is larger than its bytes in the archive.
            self.unpacked_left = self.unpacked_left.checked_sub(entry.size()).ok_or_else(too_large)?;
            if !is_regular(entry.header().entry_type()) {
                continue;
            }
            let mut file =
                Hashing::new(File::create(&unnamed).map_err(ImportError::io("writing", &unnamed))?);
            let size = io::copy(&mut entry, &mut file).map_err(ImportError::io("unpacking", path))?;
            let digest = file.finish();
            if wanted.contains(&digest) {
                let path = self.staging.join(digest.hex());
                fs::rename(&unnamed, &path).map_err(ImportError::io("writing", &path))?;
                self.add(Blob { digest, size, path });
            }
        }
        Ok(())
    }

    /// Makes the image's components.
    pub(super) fn components(
        mut self,
        planned: Vec<(Component, ImageConfig)>,
    ) -> Result<(ImportedComponent, Vec<ImportedComponent>), ImportError> {
        let mut made = Vec::new();
        for (index, (component, config)) in planned.into_iter().enumerate() {
            let within = |error: ImportError| error.within(&format!("the Spin component {:?}", component.id));
            let module = self.module(&component.source).map_err(within)?;
            let files = self.archive(&component.files, index).map_err(within)?;
            made.push(module.with(config, files));
        }
        let mut made = made.into_iter();
        let first =
            made.next().ok_or_else(|| ImportError::broken("the Spin application has no component"))?;
        Ok((first, made.collect()))
    }

    /// The file with this content.
    fn find(&self, content: &ContentRef) -> Result<Blob, ImportError> {
        let Some(inline) = &content.inline else {
            let digest =
                content.digest.ok_or_else(|| ImportError::broken("a module or file has no digest"))?;
            let missing = || ImportError::broken(format!("the blob {digest} is missing"));
            return self.blobs.get(&digest).cloned().ok_or_else(missing);
        };
        let bytes = STANDARD_NO_PAD
            .decode(inline.trim_end_matches('='))
            .map_err(|error| ImportError::broken(format!("inline content is not Base64: {error}")))?;
        let digest = Digest::of(&bytes);
        if let Some(stated) = content.digest.filter(|stated| *stated != digest) {
            return Err(ImportError::broken(format!(
                "digest mismatch: the inline blob {stated} has the content of {digest}"
            )));
        }
        let path = self.staging.join(digest.hex());
        fs::write(&path, &bytes).map_err(ImportError::io("writing", &path))?;
        Ok(Blob { digest, size: bytes.len() as u64, path })
    }

    fn module(&mut self, content: &ContentRef) -> Result<Module, ImportError> {
        let blob = self.find(content)?;
        if let Some(known) = self.modules.get(&blob.digest) {
            return Ok(known.clone());
        }
        let module = Module::read(&blob.path, self.staging)?;
        unchanged(&blob, module.source)?;
        self.modules.insert(blob.digest, module.clone());
        Ok(module)
    }

    /// Writes the files of the component with this index into an archive. Of files with one path the last counts.
    fn archive(&mut self, assets: &[Asset], index: usize) -> Result<Option<Blob>, ImportError> {
        if assets.is_empty() {
            return Ok(None);
        }
        self.files_left = self.files_left.checked_sub(assets.len()).ok_or_else(too_large)?;
        let mut files = BTreeMap::<PathBuf, Blob>::new();
        for asset in assets {
            let blob = self.find(&asset.content)?;
            self.bytes_left = self.bytes_left.checked_sub(blob.size).ok_or_else(too_large)?;
            files.insert(inside(asset.path.as_bytes())?, blob);
        }
        let to = self.staging.join(format!("files-{index}.tar.zst"));
        let mut bundle = Bundle::create(&to)?;
        for (path, blob) in &files {
            let above = path.ancestors().skip(1).find(|directory| files.contains_key(*directory));
            if let Some(directory) = above.or(path.as_os_str().is_empty().then_some(path.as_path())) {
                let directory = directory.display();
                return Err(ImportError::broken(format!("/{directory} is both a file and a directory")));
            }
            let file = File::open(&blob.path).map_err(ImportError::io("reading", &blob.path))?;
            let mut content = Hashing::new(file.take(blob.size));
            bundle.file(path, blob.size, 0o644, &mut content)?;
            unchanged(blob, content.finish())?;
        }
        bundle.finish()?;
        blob_of(&to).map(Some)
    }
}

fn unchanged(blob: &Blob, found: Digest) -> Result<(), ImportError> {
    if found == blob.digest {
        return Ok(());
    }
    Err(ImportError::broken(format!("{} changed while it was read", blob.path.display())))
}

/// The error for an application with too many files or bytes.
pub(super) fn too_large() -> ImportError {
    ImportError::unsupported(format!(
        "a Spin application may have at most {} files, of {} GiB together",
        limits::FILES,
        limits::UNPACKED >> 30
    ))
}
