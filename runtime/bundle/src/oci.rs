//! A bundle in an OCI registry: the table of contents is the configuration, the signature is the first layer, and each
//! file is a layer, so that unchanged files are neither uploaded nor downloaded again. Only the table is trusted.
//!
//! For registries that allow only known media types there is a second form, with those of an OCI image: the table is a
//! layer too, and the layers are told apart by their titles.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use sampan_images::{Access, BlobRequest, Digest, Payload, Reference, Registry, Repository, TransferError};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::contents::{LIST, LONGEST_LIST, SIGNATURE, Signed};
use crate::store::blocking;
use crate::{BundleError, Contents, FormatError, InputError, archive};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const LIST_TYPE: &str = "application/vnd.sampan.bundle.config.v1+json";
const SIGNATURE_TYPE: &str = "application/vnd.sampan.bundle.signature.v1";
const FILE_TYPE: &str = "application/vnd.sampan.bundle.file.v1";
const IMAGE_CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const IMAGE_LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";
const TITLE: &str = "org.opencontainers.image.title";

/// The media types of a bundle in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaTypes {
    /// Sampan's own.
    Sampan,
    /// Those of an OCI image, which GitLab's registry accepts.
    Oci,
}

/// The result of a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// The addresses, each with its tag. A version such as `7` has a second one, `7.0.0`, which ranges follow.
    pub urls: Vec<String>,
    /// The form that the bundle has there.
    pub media_types: MediaTypes,
    /// The digest of the manifest, which depends only on the bundle and the media types.
    pub digest: Digest,
    /// The bytes that the registry did not have yet.
    pub uploaded: u64,
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    #[serde(default)]
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: String,
    digest: Digest,
    size: u64,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl Manifest {
    /// The form, the table of contents and the signature, if it is a bundle's manifest.
    fn head(&self) -> Option<(MediaTypes, &Descriptor, &Descriptor)> {
        let titled = |title: &str| {
            self.layers.iter().find(|layer| layer.annotations.get(TITLE).is_some_and(|found| found == title))
        };
        match self.config.media_type.as_str() {
            LIST_TYPE => {
                let signature = self.layers.iter().find(|layer| layer.media_type == SIGNATURE_TYPE)?;
                Some((MediaTypes::Sampan, &self.config, signature))
            }
            IMAGE_CONFIG_TYPE => Some((MediaTypes::Oci, titled(LIST)?, titled(SIGNATURE)?)),
            _ => None,
        }
    }
}

/// The blobs of a bundle.
struct Blobs<'a> {
    list: BlobRequest,
    signature: BlobRequest,
    files: Vec<(&'a str, BlobRequest)>,
}

/// Parses `oci://REGISTRY/REPOSITORY[:TAG][@DIGEST]`.
pub(crate) fn reference(url: &str) -> Result<Reference, BundleError> {
    let invalid = BundleError::Invalid;
    let name = url.strip_prefix("oci://").filter(|name| name.contains('/'));
    let name = name.ok_or_else(|| invalid(InputError::NotOci(url.to_owned())))?;
    let reference = name
        .parse::<Reference>()
        .map_err(|reason| invalid(InputError::Reference { url: url.to_owned(), reason }))?;
    // The name of an image would mean Docker Hub here.
    let host = name.split('/').next().unwrap_or_default();
    if host != reference.domain() && !host.contains('.') {
        return Err(invalid(InputError::AmbiguousHost { url: url.to_owned(), host: host.to_owned() }));
    }
    Ok(reference)
}

/// The tags of an address to which a bundle is pushed: the stated one, else the bundle's version, else `latest`.
fn tags_of(url: &str, contents: &Contents) -> Result<Vec<String>, BundleError> {
    let reference = reference(url)?;
    if reference.digest().is_some() {
        return Err(BundleError::Invalid(InputError::PushToDigest(url.to_owned())));
    }
    let is_stated = url.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Ok(match &contents.version {
        Some(version) if !is_stated => [version.tag()].into_iter().chain(version.full_tag()).collect(),
        _ => vec![reference.tag().unwrap_or_default().to_owned()],
    })
}

/// The table of contents and the signature of the bundle with a manifest's digest.
pub(crate) async fn head(
    repository: &Repository,
    digest: &Digest,
) -> Result<(Vec<u8>, Vec<u8>), BundleError> {
    let document = repository.manifest(&digest.to_string()).await?;
    let manifest = serde_json::from_slice::<Manifest>(&document.bytes).ok();
    let (_, list, signature) =
        manifest.as_ref().and_then(Manifest::head).ok_or_else(|| not_a_bundle(digest))?;
    Ok((
        read_small_blob(repository, LIST, list).await?,
        read_small_blob(repository, SIGNATURE, signature).await?,
    ))
}

fn not_a_bundle(digest: &Digest) -> BundleError {
    BundleError::Format(FormatError::ForeignArtifact(*digest))
}

async fn read_small_blob(
    repository: &Repository,
    name: &str,
    blob: &Descriptor,
) -> Result<Vec<u8>, BundleError> {
    if blob.size > LONGEST_LIST {
        return Err(BundleError::Format(FormatError::TooLarge(name.to_owned())));
    }
    match repository.read(BlobRequest { digest: blob.digest, size: blob.size }).await {
        Ok(bytes) => Ok(bytes),
        Err(TransferError::Mismatch(_)) => Err(BundleError::Changed(name.to_owned())),
        Err(other) => Err(other.into()),
    }
}

/// Uploads the bundle in a file to `oci://REGISTRY/REPOSITORY[:TAG]`. The tag moves only when all files are there.
/// The files are checked against the table of contents; the signature is left to the machines.
///
/// Without `media_types` they are [`MediaTypes::Sampan`], unless the registry rejects these.
pub async fn push(
    file: &Path,
    url: &str,
    media_types: Option<MediaTypes>,
    registry: &Registry,
    access: &Access,
) -> Result<Pushed, BundleError> {
    let reference = reference(url)?;
    let path = file.to_owned();
    let (signed, offsets) = blocking(move || scan(&path)).await?;
    let tags = tags_of(url, &signed.contents)?;
    let repository = registry.writable_repository(&reference, access)?;
    let mut blobs = Blobs {
        list: blob_request(&signed.list),
        signature: blob_request(&signed.signature),
        files: Vec::new(),
    };
    let mut payloads = vec![
        (blobs.list, Payload::Bytes(signed.list.into())),
        (blobs.signature, Payload::Bytes(signed.signature.into())),
    ];
    let mut seen = HashSet::new();
    // Some registries refuse empty layers, and layers that occur twice.
    for (path, entry) in &signed.contents.files {
        let Some(&offset) = offsets.get(path).filter(|_| entry.size > 0 && seen.insert(entry.digest)) else {
            continue;
        };
        let blob = entry.transferred();
        blobs.files.push((path.as_str(), blob));
        payloads.push((blob, Payload::File { path: file.to_owned(), offset, size: blob.size }));
    }
    let (mut form, mut uploaded) = (media_types.unwrap_or(MediaTypes::Sampan), 0);
    loop {
        let (manifest, config) = manifest(&signed.contents, &blobs, form);
        payloads.extend(config.map(|config| (blob_request(&config), Payload::Bytes(config.into()))));
        for (blob, payload) in std::mem::take(&mut payloads) {
            if repository.upload(&blob.digest, &payload).await? {
                uploaded += blob.size;
            }
        }
        match tag(&repository, &tags, MANIFEST_TYPE, &manifest).await {
            Err(TransferError::Rejected(_)) if media_types.is_none() && form == MediaTypes::Sampan => {
                form = MediaTypes::Oci;
            }
            Err(error) => return Err(error.into()),
            Ok(()) => {
                let (urls, digest) = (urls(&reference, &tags), Digest::of(&manifest));
                return Ok(Pushed { urls, media_types: form, digest, uploaded });
            }
        }
    }
}

fn blob_request(bytes: &[u8]) -> BlobRequest {
    BlobRequest { digest: Digest::of(bytes), size: bytes.len() as u64 }
}

/// A bundle's manifest, and the image configuration that it refers to in the form of an image.
fn manifest(contents: &Contents, blobs: &Blobs<'_>, form: MediaTypes) -> (Vec<u8>, Option<Vec<u8>>) {
    let files = blobs.files.iter().copied();
    let (config, layers, image_config): (Value, Vec<Value>, _) = match form {
        MediaTypes::Sampan => {
            let files = files.map(|(path, blob)| descriptor(FILE_TYPE, blob, path));
            let layers = [descriptor(SIGNATURE_TYPE, blobs.signature, SIGNATURE)].into_iter().chain(files);
            (descriptor(LIST_TYPE, blobs.list, LIST), layers.collect(), None)
        }
        MediaTypes::Oci => {
            let all: Vec<_> =
                [(LIST, blobs.list), (SIGNATURE, blobs.signature)].into_iter().chain(files).collect();
            let rootfs = json!({"type": "layers", "diff_ids": Vec::from_iter(all.iter().map(|(_, blob)| blob.digest))});
            // No runtime takes an image for this platform.
            let image = json!({"architecture": "unknown", "os": "unknown", "config": {}, "rootfs": rootfs});
            let image = image.to_string().into_bytes();
            let BlobRequest { digest, size } = blob_request(&image);
            let layers = all.into_iter().map(|(path, blob)| descriptor(IMAGE_LAYER_TYPE, blob, path));
            (
                json!({"mediaType": IMAGE_CONFIG_TYPE, "digest": digest, "size": size}),
                layers.collect(),
                Some(image),
            )
        }
    };
    let mut annotations = BTreeMap::from([(TITLE, contents.name.clone())]);
    let version = contents.version.as_ref();
    annotations.extend(version.map(|version| ("org.opencontainers.image.version", version.to_string())));
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": config,
        "layers": layers,
        "annotations": annotations,
    });
    (manifest.to_string().into_bytes(), image_config)
}

async fn tag(
    repository: &Repository,
    tags: &[String],
    media_type: &str,
    manifest: &[u8],
) -> Result<(), TransferError> {
    for tag in tags {
        repository.put_manifest(tag, media_type, manifest).await?;
    }
    Ok(())
}

fn urls(reference: &Reference, tags: &[String]) -> Vec<String> {
    tags.iter().map(|tag| format!("oci://{}:{tag}", reference.repository())).collect()
}

/// Gives a bundle in a registry another tag in its repository.
pub async fn promote(
    from: &str,
    to: &str,
    registry: &Registry,
    access: &Access,
) -> Result<Pushed, BundleError> {
    let (source, target) = (reference(from)?, reference(to)?);
    if source.repository() != target.repository() {
        return Err(BundleError::Invalid(InputError::OtherRepository {
            from: from.to_owned(),
            to: to.to_owned(),
        }));
    }
    let repository = registry.writable_repository(&target, access)?;
    let document = repository.manifest(source.digest().or(source.tag()).unwrap_or_default()).await?;
    let manifest = serde_json::from_slice::<Manifest>(&document.bytes).ok();
    let (media_types, list, _) =
        manifest.as_ref().and_then(Manifest::head).ok_or_else(|| not_a_bundle(&document.digest))?;
    let tags = tags_of(to, &Contents::parse(&read_small_blob(&repository, LIST, list).await?)?)?;
    tag(&repository, &tags, &document.media_type, &document.bytes).await?;
    Ok(Pushed { urls: urls(&target, &tags), media_types, digest: document.digest, uploaded: 0 })
}

fn descriptor(media_type: &str, blob: BlobRequest, path: &str) -> Value {
    let annotations = json!({ (TITLE): path });
    json!({ "mediaType": media_type, "digest": blob.digest, "size": blob.size, "annotations": annotations })
}

/// The table of a bundle's file, whose signature is not verified, and the positions of its files.
fn scan(file: &Path) -> Result<(Signed, BTreeMap<String, u64>), BundleError> {
    let mut from = BufReader::new(File::open(file)?);
    let mut tar = sampan_images::TarReader::new(&mut from as &mut dyn Read);
    let mut entries = tar.entries()?;
    let (list, signature) = archive::head(&mut entries)?;
    let contents = Contents::parse(&list)?;
    let offsets = archive::files(entries, &contents, &mut |_, _| None)?;
    archive::require_all(&contents, &offsets)?;
    Ok((Signed { contents, list, signature }, offsets))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_without_a_tag_takes_the_version() {
        let (plain, versioned) = (Contents::new("a", None), Contents::new("a", "1.2+b".parse().ok()));
        assert_eq!(tags_of("oci://x.io:5000/a", &plain).unwrap(), ["latest"]);
        assert_eq!(tags_of("oci://x.io:5000/a", &versioned).unwrap(), ["1.2_b", "1.2.0_b"]);
        assert_eq!(tags_of("oci://x.io:5000/a:stable", &versioned).unwrap(), ["stable"]);
        let by_digest = format!("oci://x.io/a@{}", Digest::of(b""));
        for url in ["x.io/a", "oci://a", "oci://registry/a", "oci://x.io/A", by_digest.as_str()] {
            assert!(matches!(tags_of(url, &plain), Err(BundleError::Invalid(_))), "{url}");
        }
    }
}
