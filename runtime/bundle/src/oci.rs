//! A bundle in an OCI registry: the table of contents is the configuration, the signature is the first layer, and each
//! file is a layer, so that unchanged files are neither uploaded nor downloaded again. Only the table is trusted.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use sampan_images::{Access, BlobRequest, Digest, Payload, Reference, Registry, Repository, TransferError};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::contents::{LIST, LONGEST_LIST, SIGNATURE, Signed};
use crate::store::blocking;
use crate::{BundleError, Contents, archive};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const LIST_TYPE: &str = "application/vnd.sampan.bundle.config.v1+json";
const SIGNATURE_TYPE: &str = "application/vnd.sampan.bundle.signature.v1";
const FILE_TYPE: &str = "application/vnd.sampan.bundle.file.v1";

/// The result of a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// The address, with its tag.
    pub url: String,
    /// The digest of the manifest, which depends only on the bundle.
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
}

/// Parses `oci://REGISTRY/REPOSITORY[:TAG][@DIGEST]`.
pub(crate) fn reference(url: &str) -> Result<Reference, BundleError> {
    let invalid = |why: String| BundleError::Invalid(format!("invalid address {url:?}: {why}"));
    let name = url.strip_prefix("oci://").filter(|name| name.contains('/'));
    let name = name.ok_or_else(|| invalid("expected oci://REGISTRY/REPOSITORY".to_owned()))?;
    let reference = name.parse::<Reference>().map_err(|error| invalid(error.to_string()))?;
    // The name of an image would mean Docker Hub here.
    let host = name.split('/').next().unwrap_or_default();
    if host != reference.domain() && !host.contains('.') {
        return Err(invalid(format!("the registry {host} needs a domain or a port")));
    }
    Ok(reference)
}

/// The tag of an address to which a bundle is pushed: the stated one, else the bundle's version, else `latest`.
fn tag_of(url: &str, contents: &Contents) -> Result<String, BundleError> {
    let reference = reference(url)?;
    if reference.digest().is_some() {
        return Err(BundleError::Invalid(format!("{url} names a digest; a push needs a tag")));
    }
    let is_stated = url.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Ok(match &contents.version {
        Some(version) if !is_stated => version.tag(),
        _ => reference.tag().unwrap_or_default().to_owned(),
    })
}

/// The table of contents and the signature of the bundle with a manifest's digest.
pub(crate) async fn head(
    repository: &Repository,
    digest: &Digest,
) -> Result<(Vec<u8>, Vec<u8>), BundleError> {
    let document = repository.manifest(&digest.to_string()).await?;
    let manifest = serde_json::from_slice::<Manifest>(&document.bytes).ok();
    let other = || BundleError::Format(format!("{digest} was not pushed by 'sampan bundle push'"));
    let manifest = manifest.filter(|manifest| manifest.config.media_type == LIST_TYPE).ok_or_else(other)?;
    let signature =
        manifest.layers.iter().find(|layer| layer.media_type == SIGNATURE_TYPE).ok_or_else(other)?;
    Ok((small(repository, LIST, &manifest.config).await?, small(repository, SIGNATURE, signature).await?))
}

async fn small(repository: &Repository, name: &str, blob: &Descriptor) -> Result<Vec<u8>, BundleError> {
    if blob.size > LONGEST_LIST {
        return Err(BundleError::Format(format!("{name} is too large")));
    }
    match repository.read(BlobRequest { digest: blob.digest, size: blob.size }).await {
        Ok(bytes) => Ok(bytes),
        Err(TransferError::Mismatch(_)) => Err(BundleError::Changed(name.to_owned())),
        Err(other) => Err(other.into()),
    }
}

/// Uploads the bundle in a file to `oci://REGISTRY/REPOSITORY[:TAG]`. The tag moves only when all files are there.
/// The files are checked against the table of contents; the signature is left to the machines.
pub async fn push(
    file: &Path,
    url: &str,
    registry: &Registry,
    access: &Access,
) -> Result<Pushed, BundleError> {
    let reference = reference(url)?;
    let path = file.to_owned();
    let (signed, offsets) = blocking(move || scan(&path)).await?;
    let tag = tag_of(url, &signed.contents)?;
    let repository = registry.writable_repository(&reference, access)?;
    let whole = |bytes: &[u8]| BlobRequest { digest: Digest::of(bytes), size: bytes.len() as u64 };
    let (list, signature) = (whole(&signed.list), whole(&signed.signature));
    let mut blobs = vec![
        (list, Payload::Bytes(signed.list.into())),
        (signature, Payload::Bytes(signed.signature.into())),
    ];
    let mut layers = vec![descriptor(SIGNATURE_TYPE, signature, SIGNATURE)];
    let mut seen = HashSet::new();
    // Some registries refuse empty layers, and layers that occur twice.
    for (path, entry) in &signed.contents.files {
        let Some(&offset) = offsets.get(path).filter(|_| entry.size > 0 && seen.insert(entry.digest)) else {
            continue;
        };
        let blob = BlobRequest { digest: entry.digest, size: entry.size };
        layers.push(descriptor(FILE_TYPE, blob, path));
        blobs.push((blob, Payload::File { path: file.to_owned(), offset, size: entry.size }));
    }
    let mut uploaded = 0;
    for (blob, payload) in &blobs {
        if repository.upload(&blob.digest, payload).await? {
            uploaded += blob.size;
        }
    }
    let mut annotations = BTreeMap::from([("org.opencontainers.image.title", signed.contents.name.clone())]);
    let version = signed.contents.version.as_ref();
    annotations.extend(version.map(|version| ("org.opencontainers.image.version", version.to_string())));
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor(LIST_TYPE, list, LIST),
        "layers": layers,
        "annotations": annotations,
    });
    let manifest = manifest.to_string().into_bytes();
    repository.put_manifest(&tag, MANIFEST_TYPE, &manifest).await?;
    Ok(Pushed {
        url: format!("oci://{}:{tag}", reference.repository()),
        digest: Digest::of(&manifest),
        uploaded,
    })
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
        let why = format!("{from} and {to} are different repositories: push the bundle's file instead");
        return Err(BundleError::Invalid(why));
    }
    let repository = registry.writable_repository(&target, access)?;
    let document = repository.manifest(source.digest().or(source.tag()).unwrap_or_default()).await?;
    let (list, _) = head(&repository, &document.digest).await?;
    let tag = tag_of(to, &Contents::parse(&list)?)?;
    repository.put_manifest(&tag, &document.media_type, &document.bytes).await?;
    Ok(Pushed { url: format!("oci://{}:{tag}", target.repository()), digest: document.digest, uploaded: 0 })
}

fn descriptor(media_type: &str, blob: BlobRequest, path: &str) -> Value {
    let annotations = json!({ "org.opencontainers.image.title": path });
    json!({ "mediaType": media_type, "digest": blob.digest, "size": blob.size, "annotations": annotations })
}

/// The table of a bundle's file, whose signature is not verified, and the positions of its files.
fn scan(file: &Path) -> Result<(Signed, BTreeMap<String, u64>), BundleError> {
    let mut from = BufReader::new(File::open(file)?);
    let mut tar = tar::Archive::new(&mut from as &mut dyn Read);
    let mut entries = tar.entries()?;
    let (list, signature) = archive::head(&mut entries)?;
    let contents = Contents::parse(&list)?;
    let offsets = archive::files(entries, &contents, &mut |_| None)?;
    Ok((Signed { contents, list, signature }, offsets))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_without_a_tag_takes_the_version() {
        let (plain, versioned) = (Contents::new("a", None), Contents::new("a", "1.2+b".parse().ok()));
        assert_eq!(tag_of("oci://x.io:5000/a", &plain).unwrap(), "latest");
        assert_eq!(tag_of("oci://x.io:5000/a", &versioned).unwrap(), "1.2_b");
        assert_eq!(tag_of("oci://x.io:5000/a:stable", &versioned).unwrap(), "stable");
        let by_digest = format!("oci://x.io/a@{}", Digest::of(b""));
        for url in ["x.io/a", "oci://a", "oci://registry/a", "oci://x.io/A", by_digest.as_str()] {
            assert!(matches!(tag_of(url, &plain), Err(BundleError::Invalid(_))), "{url}");
        }
    }
}
