//! The places from which bundles are fetched: a repository of an OCI registry, or a file on a web server.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use sampan_images::{Access, Digest, Registry, Repository, TransferError, WebFile};
use sampan_resources::{Budget, Consumer};
use serde::{Deserialize, Serialize};

use crate::contents::Signed;
use crate::{BundleError, Contents, Entry, InputError, PublicKey, Version, VersionRange, archive, oci};

/// Which bundle of a repository is meant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Selector {
    /// The tag or digest in the address, else the tag `latest`. For a web address there is no other selector.
    #[default]
    Address,
    /// A tag.
    Tag(String),
    /// The digest of a manifest.
    Digest(Digest),
    /// The tag with the highest version in a range, among those with three numbers.
    Semver(VersionRange),
}

/// What a source has at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The tag in a registry, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The digest of the manifest in a registry, or of the signed head of a file. It changes with the bundle.
    pub digest: Digest,
    /// The web server's `ETag`, with which the next check needs no content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
}

/// `stable@sha256:…`, as Flux writes revisions.
impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tag {
            Some(tag) => write!(f, "{tag}@{}", self.digest),
            None => write!(f, "{}", self.digest),
        }
    }
}

/// A client for one source. It has the settings of `registries.yaml` at its creation, and keeps its connections, so
/// make one for each check.
#[derive(Clone)]
pub struct Source(SourceLocation);

#[derive(Clone)]
enum SourceLocation {
    /// The selector is never [`Selector::Address`].
    Registry(Arc<Repository>, Selector),
    Web(Arc<WebFile>),
}

/// A bundle at a source whose signature is verified, and of which only the table of contents was downloaded.
pub struct Offer {
    source: Source,
    pub(crate) signed: Signed,
    offsets: BTreeMap<String, u64>,
}

impl Source {
    /// The source at `oci://REGISTRY/REPOSITORY` or `https://HOST/FILE`. No request is sent yet.
    pub fn new(
        url: &str,
        selector: Selector,
        registry: &Registry,
        access: &Access,
    ) -> Result<Self, BundleError> {
        if url.starts_with("https://") || url.starts_with("http://") {
            if selector != Selector::Address {
                return Err(BundleError::Invalid(InputError::SelectorForWeb));
            }
            return Ok(Self(SourceLocation::Web(Arc::new(registry.web_file(url, access)?))));
        }
        let reference = oci::reference(url)?;
        let selector = match (selector, reference.digest()) {
            (Selector::Address, Some(digest)) => Selector::Digest(digest.parse().map_err(|reason| {
                BundleError::Invalid(InputError::Digest { url: url.to_owned(), reason })
            })?),
            (Selector::Address, None) => Selector::Tag(reference.tag().unwrap_or_default().to_owned()),
            (Selector::Tag(tag), _) => {
                oci::reference(&format!("oci://{}:{tag}", reference.repository()))?;
                Selector::Tag(tag)
            }
            (other, _) => other,
        };
        Ok(Self(SourceLocation::Registry(Arc::new(registry.repository(&reference, access)?), selector)))
    }

    /// The source's current revision. If it is still `known`, this takes one request without content, after the list
    /// of tags for a range. The source has something new if the digest differs.
    pub async fn resolve(&self, known: Option<&Revision>) -> Result<Revision, BundleError> {
        let (repository, tag) = match &self.0 {
            SourceLocation::Web(file) => return resolve_file(file, known).await,
            SourceLocation::Registry(_, Selector::Digest(digest)) => {
                return Ok(Revision { tag: None, digest: *digest, etag: None });
            }
            SourceLocation::Registry(repository, Selector::Semver(range)) => {
                let tags = repository.tags().await?.into_iter();
                let versions = tags.filter_map(|tag| Some((Version::of_tag(&tag)?, tag)));
                let highest = versions.filter(|(version, _)| range.contains(version)).max();
                let none = || {
                    BundleError::NotFound(format!(
                        "no tag is a version of three numbers, such as 1.4.0, in the range {range}"
                    ))
                };
                (repository, highest.ok_or_else(none)?.1)
            }
            SourceLocation::Registry(repository, Selector::Tag(tag)) => (repository, tag.clone()),
            SourceLocation::Registry(repository, Selector::Address) => (repository, "latest".to_owned()),
        };
        Ok(Revision { digest: repository.digest(&tag).await?, tag: Some(tag), etag: None })
    }

    /// Downloads the table of contents of a revision, which one of the keys must have signed.
    pub async fn offer(&self, revision: &Revision, keys: &[PublicKey]) -> Result<Offer, BundleError> {
        let (list, signature) = match &self.0 {
            SourceLocation::Registry(repository, _) => oci::head(repository, &revision.digest).await?,
            SourceLocation::Web(file) => {
                let (list, signature) = file_head(file).await?;
                if head_digest(&list, &signature) != revision.digest {
                    return Err(replaced());
                }
                (list, signature)
            }
        };
        let signed = Signed::verify(list, signature, keys)?;
        Ok(Offer { source: self.clone(), offsets: archive::offsets(&signed), signed })
    }
}

async fn resolve_file(file: &WebFile, known: Option<&Revision>) -> Result<Revision, BundleError> {
    if let Some(known) = known
        && let Some(etag) = &known.etag
        && file.has_etag(etag).await?
    {
        return Ok(known.clone());
    }
    let (list, signature) = file_head(file).await?;
    Ok(Revision { tag: None, digest: head_digest(&list, &signature), etag: file.etag() })
}

/// The table of contents and the signature of a file on a web server.
async fn file_head(file: &WebFile) -> Result<(Vec<u8>, Vec<u8>), BundleError> {
    file.rewind();
    let mut bytes = file.read(0, archive::BLOCK).await?;
    let size = archive::head_size(&bytes)?;
    // Nothing is verified yet, and the table is copied twice.
    let lease = Budget::default().try_acquire(Consumer::Files, 3 * size);
    let _lease = lease.map_err(std::io::Error::from)?;
    bytes.extend(file.read(archive::BLOCK, size - archive::BLOCK).await?);
    let mut from = bytes.as_slice();
    let mut tar = sampan_images::TarReader::new(&mut from as &mut dyn Read);
    let mut entries = tar.entries()?;
    archive::head(&mut entries)
}

/// The signature counts, so that a bundle which is signed again with the right key is a new revision.
fn head_digest(list: &[u8], signature: &[u8]) -> Digest {
    Digest::of(&[list, signature].concat())
}

fn replaced() -> BundleError {
    BundleError::Unreachable("the bundle was replaced at its source during the download".to_owned())
}

impl Offer {
    /// The bundle's table of contents.
    #[must_use]
    pub fn contents(&self) -> &Contents {
        &self.signed.contents
    }

    /// The digest that the bundle has in a store.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.signed.digest()
    }

    /// Downloads one file in the form in which it travels, and checks that.
    pub(crate) async fn download(
        &self,
        path: &str,
        entry: &Entry,
        parts: &Path,
        to: &Path,
    ) -> Result<(), BundleError> {
        if entry.size == 0 {
            return Ok(std::fs::write(to, [])?);
        }
        let wanted = entry.transferred();
        let fetched = match &self.source.0 {
            SourceLocation::Registry(repository, _) => repository.download(wanted, parts, to).await,
            SourceLocation::Web(file) => {
                let offset = self.offsets.get(path).copied().unwrap_or_default();
                let fetched = file.download(offset, wanted, parts, to).await;
                if matches!(fetched, Err(TransferError::Mismatch(_)))
                    && file_head(file).await?.0 != self.signed.list
                {
                    return Err(replaced());
                }
                fetched
            }
        };
        fetched.map_err(|error| match error {
            TransferError::Mismatch(_) => BundleError::Changed(path.to_owned()),
            other => other.into(),
        })
    }
}
