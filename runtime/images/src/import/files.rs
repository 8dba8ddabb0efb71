//! Unpacks images of which only the files are used: container images for any platform, artifacts of any type,
//! archives and single files. WebAssembly modules in them are treated like any other file.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use super::super::error::ImportError;
use super::super::{Reference, media_type};
use super::archive::inside;
use super::bundle::Files as _;
use super::layout::{self, Layout, read_json};
use super::oci::{Config, Descriptor, ImageIndex, Manifest};
use super::tree::Tree;
use super::{archive, layers, parts, saved, source};
use crate::Digest;

/// The annotation with the file name of a layer.
const TITLE: &str = "org.opencontainers.image.title";
/// The annotation of a layer that is an archive of a directory; other layers are single files.
const DIRECTORY: &str = "io.deis.oras.content.unpack";

/// An image whose files were unpacked to a directory.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// The image's ID.
    pub id: Digest,
    /// The digests under which registries have the image.
    pub digests: BTreeSet<Digest>,
    /// The total size of its files in bytes.
    pub size: u64,
    /// The directory with its files.
    pub root: PathBuf,
}

/// Unpacks the files of an image to a directory below `staging`. `path` is a file or a directory with one or more
/// images; if there are several, `wanted` says which one to unpack. Any other directory is the content itself.
pub(crate) fn unpack(path: &Path, wanted: &Reference, staging: &Path) -> Result<Unpacked, ImportError> {
    let root = staging.join("files");
    let mut tree = Tree::create(&root)?;
    if path.is_dir() && !source::is_image(path) {
        let archive = parts::pack(path, "", staging)?;
        layers::unpack_archives(&[archive.path], &mut tree)?;
        return Ok(Unpacked { id: archive.digest, digests: BTreeSet::new(), size: tree.size(), root });
    }
    let (id, digests) = match source::kind(path)? {
        source::Kind::Module => single(path, &mut tree)?,
        source::Kind::Layout => of_layout(path, wanted, &mut tree)?,
        source::Kind::Archive => of_archive(path, wanted, staging, &mut tree)?,
    };
    Ok(Unpacked { id, digests, size: tree.size(), root })
}

type Identity = (Digest, BTreeSet<Digest>);

fn single(path: &Path, tree: &mut Tree) -> Result<Identity, ImportError> {
    let name = path.file_name().map(PathBuf::from).unwrap_or_default();
    install_file(path, &name, tree)?;
    Ok((digest(path)?, BTreeSet::new()))
}

fn digest(path: &Path) -> Result<Digest, ImportError> {
    let mut file = File::open(path).map_err(ImportError::io("reading", path))?;
    Ok(Digest::of_reader(&mut file).map_err(ImportError::io("reading", path))?.0)
}

fn install_file(from: &Path, name: &Path, tree: &mut Tree) -> Result<(), ImportError> {
    let file = File::open(from).map_err(ImportError::io("reading", from))?;
    let size = file.metadata().map_err(ImportError::io("reading", from))?.len();
    tree.file(name, size, 0o644, file)
}

/// Unpacks an archive: the image in it, or else the archive's own files.
fn of_archive(
    path: &Path,
    wanted: &Reference,
    staging: &Path,
    tree: &mut Tree,
) -> Result<Identity, ImportError> {
    let unpacked = staging.join("archive");
    archive::unpack(path, &unpacked)?;
    // The archive of a web site may also have an `index.json` and a `manifest.json`, so these alone do not show that
    // it has an image.
    if unpacked.join("blobs/sha256").is_dir() && unpacked.join(layout::INDEX).is_file() {
        return of_layout(&unpacked, wanted, tree);
    }
    match saved::open(&unpacked, wanted) {
        Ok(image) => {
            layers::unpack(&image.layers, &image.config, tree)?;
            Ok((image.document.digest, BTreeSet::new()))
        }
        Err(_) => {
            layers::unpack_archives(&[path.to_owned()], tree)?;
            Ok((digest(path)?, BTreeSet::new()))
        }
    }
}

fn of_layout(root: &Path, wanted: &Reference, tree: &mut Tree) -> Result<Identity, ImportError> {
    let layout = Layout::new(root);
    let index: ImageIndex = read_json(&root.join(layout::INDEX), layout::INDEX)?;
    let chosen = layout::chosen_files(&layout, &index, wanted)?;
    let (blob, manifest) = layout.document::<Manifest>(&chosen.descriptor)?;
    layout::check(&manifest)?;
    if media_type::config(&manifest.config.media_type) == media_type::Config::Image
        && layout::of_kind(&manifest, media_type::Layer::Module).is_none()
    {
        let (_, config) = layout.document::<Config>(&manifest.config)?;
        let paths: Result<Vec<_>, _> = manifest.layers.iter().map(|layer| layout.blob(layer)).collect();
        let paths: Vec<_> = paths?.into_iter().map(|blob| blob.path).collect();
        layers::unpack(&paths, &config, tree)?;
    } else {
        artifact(&layout, &manifest, tree)?;
    }
    let digests = chosen.indexes.into_iter().chain([blob.digest]).collect();
    Ok((blob.digest, digests))
}

/// Writes the layers of an artifact: each is a file with a name, or an archive of a directory.
fn artifact(layout: &Layout, manifest: &Manifest, tree: &mut Tree) -> Result<(), ImportError> {
    let mut archives = Vec::new();
    for layer in &manifest.layers {
        let path = layout.blob(layer)?.path;
        let is_archive = media_type::layer(&layer.media_type) == media_type::Layer::Files
            && source::kind(&path)? == source::Kind::Archive;
        match name(layer)? {
            Some(name) if !is_archive || !layer.annotations.contains_key(DIRECTORY) => {
                install_file(&path, &name, tree)?;
            }
            _ if is_archive => archives.push(path),
            _ => install_file(&path, &nameless(layer), tree)?,
        }
    }
    layers::unpack_archives(&archives, tree)
}

/// The file name of a layer, if the image has one for it.
fn name(layer: &Descriptor) -> Result<Option<PathBuf>, ImportError> {
    let title = layer.annotations.get(TITLE).filter(|title| !title.is_empty());
    let name = title.map(|title| inside(title.as_bytes())).transpose()?;
    Ok(name.filter(|name| !name.as_os_str().is_empty()))
}

fn nameless(layer: &Descriptor) -> PathBuf {
    match media_type::layer(&layer.media_type) {
        media_type::Layer::Module => "module.wasm".into(),
        _ => layer.digest.replace(':', "-").into(),
    }
}
