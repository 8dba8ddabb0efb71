//! Reads an OCI image layout: `index.json` points to manifests, and manifests point to configurations and
//! layers. All of them are named by their digests, which are checked.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use sampan_resources::{Budget, Lease};
use sampan_util::bounded::{self, ByteSize};
use serde::de::DeserializeOwned;

use super::super::error::ImportError;
use super::super::{Reference, media_type};
use super::oci::{Config, Descriptor, ImageIndex, Manifest, Platform};
use super::{Blob, Content, ImportedImage, layers, limits, spin};
use crate::{Digest, ImageConfig, memory};

/// The document at the root of a layout.
pub(super) const INDEX: &str = "index.json";
/// Longer annotations are no names of images.
const MAX_NAME: usize = 512;
/// The annotation in an index with an image's name.
const REF_NAME: &str = "org.opencontainers.image.ref.name";
/// containerd's annotation with the full name.
const CONTAINERD_NAME: &str = "io.containerd.image.name";
/// The annotation of documents about an image, such as attestations.
const ATTACHED: &str = "vnd.docker.reference.type";

/// A directory of blobs.
pub(super) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// The file of a descriptor's blob, after its content was checked.
    pub(super) fn blob(&self, descriptor: &Descriptor) -> Result<Blob, ImportError> {
        let digest: Digest = descriptor
            .digest
            .parse()
            .map_err(|error| ImportError::broken(format!("invalid descriptor: {error}")))?;
        let path = self.root.join("blobs/sha256").join(digest.hex());
        let mut file = File::open(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => ImportError::broken(format!("the blob {digest} is missing")),
            _ => ImportError::io("reading", &path)(error),
        })?;
        let (found, size) = Digest::of_reader(&mut file).map_err(ImportError::io("reading", &path))?;
        if found != digest {
            return Err(ImportError::broken(format!(
                "digest mismatch: the blob {digest} has the content of {found}"
            )));
        }
        if size != descriptor.size {
            let stated = descriptor.size;
            return Err(ImportError::broken(format!(
                "the blob {digest} has {size} bytes, not {stated} as stated"
            )));
        }
        Ok(Blob { digest, size, path })
    }

    /// Whether the layout has a file with the descriptor's digest; its content is not checked.
    pub(super) fn has(&self, descriptor: &Descriptor) -> bool {
        let digest: Option<Digest> = descriptor.digest.parse().ok();
        digest.is_some_and(|digest| self.root.join("blobs/sha256").join(digest.hex()).exists())
    }

    /// The document of a descriptor.
    pub(super) fn document<T: DeserializeOwned>(
        &self,
        descriptor: &Descriptor,
    ) -> Result<(Blob, T), ImportError> {
        let blob = self.blob(descriptor)?;
        let document = read_json(&blob.path, &descriptor.digest)?;
        Ok((blob, document))
    }
}

/// Reads a document, with a lease that covers parsing it.
pub(super) fn read_document(path: &Path, name: &str) -> Result<(Vec<u8>, Lease), ImportError> {
    /// Parsed documents take up to so many times their text.
    const EXPANSION: u64 = 12;
    let size = std::fs::metadata(path).map_err(ImportError::io("reading", path))?.len();
    if size > limits::DOCUMENT {
        let limit = ByteSize(limits::DOCUMENT);
        return Err(ImportError::broken(format!(
            "{name} is larger than {limit}, the size limit for documents"
        )));
    }
    let lease = memory::lease(&Budget::default(), size * EXPANSION)
        .map_err(ImportError::memory("the image's documents"))?;
    Ok((bounded::read_file(path, limits::DOCUMENT).map_err(ImportError::io("reading", path))?, lease))
}

/// Reads a JSON document, if it is not too large.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path, name: &str) -> Result<T, ImportError> {
    let (bytes, _lease) = read_document(path, name)?;
    serde_json::from_slice(&bytes).map_err(|error| ImportError::broken(format!("{name}: {error}")))
}

/// Reads the image in a layout.
pub(super) fn read(root: &Path, wanted: &Reference, staging: &Path) -> Result<ImportedImage, ImportError> {
    let layout = Layout::new(root);
    let index: ImageIndex = read_json(&root.join(INDEX), INDEX)?;
    let chosen = chosen(&layout, &index, wanted)?;
    let mut found = image(&layout, &chosen.descriptor, staging)?;
    found.digests.extend(chosen.indexes);
    Ok(found)
}

/// The wanted image among those in an index.
pub(super) fn chosen(
    layout: &Layout,
    index: &ImageIndex,
    wanted: &Reference,
) -> Result<Candidate, ImportError> {
    let mut candidates = Vec::new();
    collect(layout, index, &Candidate::default(), 0, &mut 0, &mut candidates)?;
    choose(candidates, wanted)
}

/// Chooses the image whose files are to be unpacked. If there are images with the wanted name, only these count. The
/// order of preference is: images for this machine (best variant first), without a platform, for WebAssembly, for any other
/// platform.
pub(super) fn chosen_files(
    layout: &Layout,
    index: &ImageIndex,
    wanted: &Reference,
) -> Result<Candidate, ImportError> {
    let mut candidates = Vec::new();
    collect(layout, index, &Candidate::default(), 0, &mut 0, &mut candidates)?;
    if candidates.iter().any(|candidate| candidate.is_named(wanted)) {
        candidates.retain(|candidate| candidate.is_named(wanted));
    }
    let rank = |candidate: &Candidate| match candidate.platform() {
        platform if platform.distance_from_this_machine().is_some() => 0,
        platform if platform.is_unknown() => 1,
        platform if platform.is_wasm() => 2,
        _ => 3,
    };
    candidates.sort_by_key(|candidate| {
        let distance = candidate.platform().distance_from_this_machine();
        (rank(candidate), distance, candidate.descriptor.digest.clone())
    });
    candidates.dedup_by(|a, b| a.descriptor.digest == b.descriptor.digest);
    match candidates.as_slice() {
        [] => Err(ImportError::broken("the index names no image")),
        [first, second, ..] if rank(first) == 1 && rank(second) == 1 => Err(ImportError::unsupported(
            "the index holds several images; the given name does not select exactly one",
        )),
        [first, ..] => Ok(first.clone()),
    }
}

/// An image in an index.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) descriptor: Descriptor,
    /// Its names, from this index and those above it.
    names: BTreeSet<String>,
    /// The indexes between the layout's own index and the image.
    pub(super) indexes: BTreeSet<Digest>,
}

impl Default for Candidate {
    fn default() -> Self {
        let descriptor = Descriptor {
            media_type: String::new(),
            digest: String::new(),
            size: 0,
            platform: None,
            annotations: std::collections::BTreeMap::new(),
        };
        Self { descriptor, names: BTreeSet::new(), indexes: BTreeSet::new() }
    }
}

impl Candidate {
    fn platform(&self) -> Platform {
        self.descriptor.platform.clone().unwrap_or_default()
    }

    fn is_named(&self, wanted: &Reference) -> bool {
        let full = wanted.to_string();
        self.names.iter().any(|name| {
            Some(name.as_str()) == wanted.tag()
                || name.parse::<Reference>().is_ok_and(|name| name.to_string() == full)
        })
    }
}

/// Collects the images of an index and of the indexes in it.
fn collect(
    layout: &Layout,
    index: &ImageIndex,
    above: &Candidate,
    depth: usize,
    visited: &mut usize,
    into: &mut Vec<Candidate>,
) -> Result<(), ImportError> {
    if depth > limits::DEPTH {
        return Err(ImportError::broken("image indexes are nested too deeply"));
    }
    // Indexes that name each other many times would multiply.
    *visited += index.manifests.len();
    if *visited > limits::INDEX_ENTRIES {
        return Err(ImportError::broken(format!(
            "the image's indexes have more than {} entries",
            limits::INDEX_ENTRIES
        )));
    }
    for descriptor in &index.manifests {
        if descriptor.annotations.contains_key(ATTACHED) {
            continue;
        }
        let mut here =
            Candidate { names: above.names.clone(), indexes: above.indexes.clone(), ..Candidate::default() };
        let annotated = [REF_NAME, CONTAINERD_NAME].iter().filter_map(|key| descriptor.annotations.get(*key));
        here.names.extend(annotated.filter(|name| name.len() <= MAX_NAME).cloned());
        here.descriptor = descriptor.clone();
        match media_type::document(&descriptor.media_type) {
            media_type::Document::Manifest => into.push(here),
            media_type::Document::Index => {
                let (blob, inner) = layout.document::<ImageIndex>(descriptor)?;
                here.indexes.insert(blob.digest);
                collect(layout, &inner, &here, depth + 1, visited, into)?;
            }
            media_type::Document::Other => {
                tracing::debug!(
                    media_type = descriptor.media_type,
                    "skipped an index entry that is not an image"
                );
            }
        }
    }
    Ok(())
}

/// Chooses the wanted image: by name if there are names, then by platform.
fn choose(mut candidates: Vec<Candidate>, wanted: &Reference) -> Result<Candidate, ImportError> {
    if candidates.iter().any(|candidate| candidate.is_named(wanted)) {
        candidates.retain(|candidate| candidate.is_named(wanted));
    }
    let platforms: BTreeSet<_> =
        candidates.iter().map(|candidate| candidate.platform().to_string()).collect();
    let any = |candidates: &[Candidate], fits: fn(&Platform) -> bool| {
        candidates.iter().any(|candidate| fits(&candidate.platform()))
    };
    if any(&candidates, Platform::is_wasm) {
        candidates.retain(|candidate| candidate.platform().is_wasm());
        let best = candidates.iter().map(|candidate| candidate.platform().rank()).min();
        candidates.retain(|candidate| Some(candidate.platform().rank()) == best);
    } else if any(&candidates, Platform::is_unknown) {
        candidates.retain(|candidate| candidate.platform().is_unknown());
    }
    candidates.sort_by(|a, b| a.descriptor.digest.cmp(&b.descriptor.digest));
    candidates.dedup_by(|a, b| a.descriptor.digest == b.descriptor.digest);
    let mut candidates = candidates.into_iter();
    match (candidates.next(), candidates.next()) {
        (None, _) => Err(ImportError::broken("the index names no image")),
        // A single image may say that it is for Linux and still contain a WebAssembly module.
        (Some(only), None) => Ok(only),
        (Some(first), Some(second)) => Err(ambiguous(&[first, second], &platforms)),
    }
}

fn ambiguous(candidates: &[Candidate], platforms: &BTreeSet<String>) -> ImportError {
    if candidates.iter().any(|candidate| candidate.platform().is_wasm() || candidate.platform().is_unknown())
    {
        let names: Vec<_> = candidates.iter().flat_map(|candidate| candidate.names.iter().cloned()).collect();
        let names = if names.is_empty() { String::new() } else { format!(" ({}, …)", names.join(", ")) };
        return ImportError::unsupported(format!(
            "the index holds several images{names}; the given name does not select exactly one"
        ));
    }
    let platforms: Vec<_> = platforms.iter().map(String::as_str).collect();
    not_wasm(&platforms.join(", "))
}

/// The error for a container image of another platform.
pub(super) fn not_wasm(platform: &str) -> ImportError {
    ImportError::unsupported(format!(
        "the image is a container image for {platform}; this node runs WebAssembly (a wasm artifact, or an image for wasi/wasm); \
         Linux images need containerd, which 'sampan dev --linux' starts without root ('sampan check' says what to install)"
    ))
}

/// Refuses manifests that cannot be supported whatever their configuration says.
pub(super) fn check(manifest: &Manifest) -> Result<(), ImportError> {
    if manifest.schema_version != 2 {
        let version = manifest.schema_version;
        return Err(ImportError::unsupported(format!(
            "manifests of schema version {version} are not supported"
        )));
    }
    match of_kind(manifest, media_type::Layer::Encrypted) {
        Some(layer) => Err(ImportError::unsupported(format!("the layer {} is encrypted", layer.digest))),
        None => Ok(()),
    }
}

/// The first layer of a kind.
pub(super) fn of_kind(manifest: &Manifest, kind: media_type::Layer) -> Option<&Descriptor> {
    manifest.layers.iter().find(|layer| media_type::layer(&layer.media_type) == kind)
}

/// Reads one image.
fn image(layout: &Layout, descriptor: &Descriptor, staging: &Path) -> Result<ImportedImage, ImportError> {
    let (manifest_blob, manifest) = layout.document::<Manifest>(descriptor)?;
    check(&manifest)?;
    if let Some(locked) = spin::locked_document(&manifest) {
        return spin::read(layout, (manifest_blob, &manifest), locked, staging);
    }
    let (config_blob, content, config) = match manifest.config_kind() {
        media_type::Config::Wasm => {
            let (blob, config) = layout.document::<Config>(&manifest.config)?;
            if !config.platform().is_unknown() && !config.platform().is_wasm() {
                return Err(not_wasm(&config.platform().to_string()));
            }
            (Some(blob), sole_module(layout, &manifest)?, ImageConfig::default())
        }
        media_type::Config::Empty => (None, sole_module(layout, &manifest)?, ImageConfig::default()),
        media_type::Config::Image => {
            let (blob, config) = layout.document::<Config>(&manifest.config)?;
            let content = container(layout, &manifest, &config, staging)?;
            (Some(blob), content, config.image_config())
        }
        media_type::Config::Spin | media_type::Config::Other => {
            let media_type = &manifest.config.media_type;
            return Err(ImportError::unsupported(format!(
                "a configuration of type {media_type:?} is not supported"
            )));
        }
    };
    Ok(ImportedImage {
        id: manifest_blob.digest,
        digests: BTreeSet::from([manifest_blob.digest]),
        first: content.component(config, staging)?,
        others: Vec::new(),
        documents: std::iter::once(manifest_blob).chain(config_blob).collect(),
    })
}

/// The module of an image that consists only of a module.
fn sole_module(layout: &Layout, manifest: &Manifest) -> Result<Content, ImportError> {
    let kind = |layer: &Descriptor| media_type::layer(&layer.media_type);
    let layers = manifest.layers.iter().filter(|layer| kind(layer) != media_type::Layer::SpinApplication);
    let layers: Vec<_> = layers.collect();
    if let Some(module) = mislabelled_module(layout, manifest)? {
        return Ok(module);
    }
    if let Some(other) = layers.iter().find(|layer| kind(layer) != media_type::Layer::Module) {
        let media_type = &other.media_type;
        return Err(ImportError::unsupported(format!(
            "the image has a layer of type {media_type:?} beside its module; put files into a container image or a Spin application"
        )));
    }
    match layers.as_slice() {
        [only] => Ok(Content { module: layout.blob(only)?.path, files: None }),
        [] => Err(ImportError::broken("the image has no layer")),
        several => Err(ImportError::unsupported(format!(
            "the image holds {} modules; only one is supported",
            several.len()
        ))),
    }
}

/// The only layer, if it is a module whose type says that it is an archive. `oras push` calls each file that by default.
fn mislabelled_module(layout: &Layout, manifest: &Manifest) -> Result<Option<Content>, ImportError> {
    let [only] = manifest.layers.as_slice() else { return Ok(None) };
    if media_type::layer(&only.media_type) != media_type::Layer::Files {
        return Ok(None);
    }
    let module = layout.blob(only)?.path;
    let mut magic = [0; 4];
    let is_read = File::open(&module).and_then(|mut file| file.read_exact(&mut magic)).is_ok();
    Ok((is_read && magic == *b"\0asm").then_some(Content { module, files: None }))
}

/// The module of a container image: a layer of its own, or a file in layers of files.
fn container(
    layout: &Layout,
    manifest: &Manifest,
    config: &Config,
    staging: &Path,
) -> Result<Content, ImportError> {
    let kinds: Vec<_> = manifest.layers.iter().map(|layer| media_type::layer(&layer.media_type)).collect();
    if kinds.contains(&media_type::Layer::Module) {
        return sole_module(layout, manifest);
    }
    if let Some(at) = kinds.iter().position(|kind| *kind != media_type::Layer::Files) {
        let media_type = manifest.layers.get(at).map(|layer| layer.media_type.as_str()).unwrap_or_default();
        return Err(ImportError::unsupported(format!("a layer of type {media_type:?} is not supported")));
    }
    layers::refuse_other_platforms(config)?;
    let blobs: Result<Vec<_>, _> = manifest.layers.iter().map(|layer| layout.blob(layer)).collect();
    let paths: Vec<_> = blobs?.into_iter().map(|blob| blob.path).collect();
    layers::content(&paths, config, staging)
}
