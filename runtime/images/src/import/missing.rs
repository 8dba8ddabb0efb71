//! Finds the blobs that a partly filled layout still needs. The registry client calls this, fetches the blobs, and
//! calls it again. Documents come first, so that an image which cannot run here is refused before its layers
//! are fetched, and only blobs of the image for this node are fetched.

use std::collections::BTreeSet;
use std::path::Path;

use super::super::error::ImportError;
use super::super::{Reference, media_type};
use super::layout::{self, Layout, read_json};
use super::oci::{Config, Descriptor, ImageIndex, Manifest};
use super::{layers, limits, spin};

/// The blobs that are needed next; an empty list if the image is complete.
///
/// # Errors
/// When the present documents show that the image is broken or cannot run here.
pub(crate) fn missing(root: &Path, wanted: &Reference) -> Result<Vec<Descriptor>, ImportError> {
    needed(root, wanted, of_image)
}

/// Like [`missing`], for finding out whether an image is for WebAssembly. A Spin application is, even if it cannot run
/// here; its pull then reports the cause.
///
/// # Errors
/// When the present documents show that the image is broken or for another platform.
pub(crate) fn missing_for_platform(root: &Path, wanted: &Reference) -> Result<Vec<Descriptor>, ImportError> {
    needed(root, wanted, |layout, manifest| match spin::locked_document(manifest) {
        Some(_) => Ok(Vec::new()),
        None => of_image(layout, manifest),
    })
}

/// The missing indexes, or the missing manifest, or else what `rest` says.
fn needed(
    root: &Path,
    wanted: &Reference,
    rest: fn(&Layout, &Manifest) -> Result<Vec<Descriptor>, ImportError>,
) -> Result<Vec<Descriptor>, ImportError> {
    let layout = Layout::new(root);
    let index: ImageIndex = read_json(&root.join(layout::INDEX), layout::INDEX)?;
    let mut indexes = Vec::new();
    missing_indexes(&layout, &index, 0, &mut indexes)?;
    if !indexes.is_empty() {
        return Ok(indexes);
    }
    let manifest = layout::chosen(&layout, &index, wanted)?.descriptor;
    if !layout.has(&manifest) {
        return Ok(vec![manifest]);
    }
    let (_, manifest) = layout.document::<Manifest>(&manifest)?;
    layout::check(&manifest)?;
    rest(&layout, &manifest)
}

/// Like [`missing`], for an image of which only the files are used, so that its platform does not matter.
///
/// # Errors
/// When the blobs that are already there show that the image is broken.
pub(crate) fn missing_files(root: &Path, wanted: &Reference) -> Result<Vec<Descriptor>, ImportError> {
    let layout = Layout::new(root);
    let index: ImageIndex = read_json(&root.join(layout::INDEX), layout::INDEX)?;
    let mut indexes = Vec::new();
    missing_indexes(&layout, &index, 0, &mut indexes)?;
    if !indexes.is_empty() {
        return Ok(indexes);
    }
    let manifest = layout::chosen_files(&layout, &index, wanted)?.descriptor;
    if !layout.has(&manifest) {
        return Ok(vec![manifest]);
    }
    let (_, manifest) = layout.document::<Manifest>(&manifest)?;
    layout::check(&manifest)?;
    let describes = manifest.config_kind() == media_type::Config::Image;
    let config = describes.then_some(&manifest.config);
    Ok(config.into_iter().chain(&manifest.layers).filter(|blob| !layout.has(blob)).cloned().collect())
}

fn missing_indexes(
    layout: &Layout,
    index: &ImageIndex,
    depth: usize,
    into: &mut Vec<Descriptor>,
) -> Result<(), ImportError> {
    let is_index =
        |inner: &&Descriptor| media_type::document(&inner.media_type) == media_type::Document::Index;
    // Deeper indexes are refused when the index is read.
    for inner in index.manifests.iter().filter(is_index).filter(|_| depth <= limits::DEPTH) {
        if layout.has(inner) {
            missing_indexes(layout, &layout.document::<ImageIndex>(inner)?.1, depth + 1, into)?;
        } else {
            into.push(inner.clone());
        }
    }
    Ok(())
}

/// The missing blobs of an image whose manifest exists: configuration, Spin application, then all others.
fn of_image(layout: &Layout, manifest: &Manifest) -> Result<Vec<Descriptor>, ImportError> {
    let kind = manifest.config_kind();
    if kind != media_type::Config::Empty && !layout.has(&manifest.config) {
        return Ok(vec![manifest.config.clone()]);
    }
    match spin::locked_document(manifest) {
        Some(locked) if !layout.has(locked) => return Ok(vec![locked.clone()]),
        Some(locked) => layout.document::<spin::Locked>(locked)?.1.check()?,
        None if kind == media_type::Config::Image
            && layout::of_kind(manifest, media_type::Layer::Module).is_none() =>
        {
            layers::refuse_other_platforms(&layout.document::<Config>(&manifest.config)?.1)?;
        }
        None => {}
    }
    // Older versions of Spin list a module or a file once for each use.
    let mut listed = BTreeSet::new();
    let layers =
        manifest.layers.iter().filter(|layer| !layout.has(layer) && listed.insert(layer.digest.clone()));
    Ok(layers.cloned().collect())
}
