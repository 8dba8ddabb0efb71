//! The images of a node as pods see them: one that needs a signature is there only under a digest whose signature this
//! node has checked. This holds for every runtime and every origin of an image.
//!
//! The proof of each name is a file, so that a checked image starts without its registry.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};
use sampan_util::bounded;
use sampan_util::error::chain;
use serde::{Deserialize, Serialize};

use super::Proof;
use crate::registry::http::Http;
use crate::registry::{Access, Registries, Registry};
use crate::{Digest, Reference, durable};

/// Images that are restricted by the section `signatures` of `registries.yaml`.
#[derive(Clone)]
pub struct SignedImages {
    inner: Arc<dyn ImageService>,
    /// The same as `inner`, if these are the images for volumes.
    volumes: Option<Arc<dyn ImageVolumes>>,
    registry: Arc<Registry>,
    file: PathBuf,
    proofs: PathBuf,
}

/// The file with the proof of a name.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The ID of the image, with which the file is removed.
    id: String,
    proof: Proof,
}

impl SignedImages {
    /// Restricts images. `registry` reads the settings in `file`; `proofs` is a directory, created when it is needed.
    #[must_use]
    pub fn new(inner: Arc<dyn ImageService>, registry: Registry, file: &Path, proofs: &Path) -> Self {
        Self {
            inner,
            volumes: None,
            registry: Arc::new(registry),
            file: file.to_owned(),
            proofs: proofs.to_owned(),
        }
    }

    /// The current settings. A file with a mistake stops stored images only if it may require signatures.
    fn settings(&self) -> Result<Registries, ImageError> {
        (self.registry.read)().or_else(|invalid| match sampan_util::text::read(&self.file) {
            Ok(text) if !text.to_lowercase().contains("signature") => Ok(Registries::default()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Registries::default()),
            _ => Err(ImageError::Store(format!(
                "failed to find out which images need a signature: {}",
                chain(&invalid)
            ))),
        })
    }

    fn record(&self, image: &Reference) -> PathBuf {
        self.proofs.join(Digest::of(image.to_string().as_bytes()).hex())
    }

    fn save(&self, image: &Reference, record: &Record) -> io::Result<()> {
        let (path, bytes) = (self.record(image), sampan_util::kept::to_json(record)?);
        if bounded::read_small(&path).is_ok_and(|saved| saved == bytes) {
            return Ok(());
        }
        durable::private_directory(&self.proofs)?;
        sampan_util::file::replace_concurrently(&path, &bytes)
    }
}

fn read_record(path: &Path) -> Option<Record> {
    sampan_util::kept::read_json(path)
}

/// The parsed name, if its image needs a signature.
fn restricted(settings: &Registries, name: &str) -> Option<Reference> {
    name.parse::<Reference>().ok().filter(|image| settings.signatures.applies_to(image))
}

async fn check(
    http: &Arc<Http>,
    image: &Reference,
    credentials: &[PullCredentials],
) -> Result<Proof, ImageError> {
    let proof = Box::pin(super::check(http, image, credentials)).await?;
    proof.ok_or_else(|| ImageError::Store("the signature was not checked".to_owned()))
}

/// The name from which a release may have made this one, as `REPOSITORY:TAG.RELEASE.ID` with 12 digits of the ID.
fn unpinned(image: &Reference) -> Option<Reference> {
    let (rest, id) = image.tag()?.rsplit_once('.')?;
    let (tag, _) = rest.rsplit_once('.')?;
    let is_id = id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    format!("{}:{tag}", image.repository()).parse().ok().filter(|_| is_id)
}

fn is_signed(image: &ImageInfo, proof: &Proof) -> bool {
    let suffix = format!("@{}", proof.digest);
    image.digests.iter().any(|name| name.ends_with(&suffix))
}

fn by_digest(image: &Reference, proof: &Proof) -> String {
    format!("{}@{}", image.repository(), proof.digest)
}

/// Refuses an image that needs a signature and was found by its ID, which matches no pattern.
fn check_alias(settings: &Registries, name: &str, found: ImageInfo) -> Result<ImageInfo, ImageError> {
    let digits = name.strip_prefix("sha256:").unwrap_or(name);
    let is_id = found.id.strip_prefix("sha256:").is_some_and(|id| id.starts_with(digits));
    if is_id && found.names.iter().chain(&found.digests).any(|own| restricted(settings, own).is_some()) {
        let why = "the image needs a cosign signature, so it cannot be named by its ID".to_owned();
        return Err(ImageError::Pull { name: name.to_owned(), why });
    }
    Ok(found)
}

#[async_trait]
impl ImageService for SignedImages {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        let settings = self.settings()?;
        let stored = self.inner.status(reference).await?;
        let Some(image) = restricted(&settings, reference) else {
            return stored.map(|found| check_alias(&settings, reference, found)).transpose();
        };
        let keys = settings
            .signatures
            .keys(&image)
            .map_err(|error| ImageError::Store(chain(&error)))?
            .unwrap_or_default();
        let proof = read_record(&self.record(&image)).map(|record| record.proof);
        let Some(proof) = proof.filter(|proof| keys.iter().any(|key| key.fingerprint == proof.key)) else {
            return Ok(None);
        };
        match stored.filter(|stored| is_signed(stored, &proof)) {
            Some(stored) => Ok(Some(stored)),
            None => self.inner.status(&by_digest(&image, &proof)).await,
        }
    }

    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        let settings = self.settings()?;
        let Some(image) = restricted(&settings, reference) else {
            let found = self.inner.pull(reference, credentials).await?;
            return check_alias(&settings, reference, found);
        };
        let http = Arc::new(Http::new(settings, &self.registry, Access::default()));
        let (found, proof) = match check(&http, &image, credentials).await {
            Ok(proof) => {
                let mut found = self.inner.pull(reference, credentials).await?;
                if !is_signed(&found, &proof) {
                    // The tag has moved meanwhile, or names an imported image.
                    found = self.inner.pull(&by_digest(&image, &proof), credentials).await?;
                }
                (found, proof)
            }
            // No registry has a release's pinned name. The image counts if it is the signed one with the plain name.
            Err(error) => {
                let (Some(plain), Some(stored)) = (unpinned(&image), self.inner.status(reference).await?)
                else {
                    return Err(error);
                };
                let proof = check(&http, &plain, credentials).await?;
                let found = self.inner.pull(&by_digest(&image, &proof), credentials).await?;
                if found.id != stored.id {
                    let why = format!("it is not the signed image {plain}");
                    return Err(ImageError::Pull { name: reference.to_owned(), why });
                }
                (found, proof)
            }
        };
        if let Err(error) = self.save(&image, &Record { id: found.id.clone(), proof }) {
            tracing::warn!(%image, %error, "failed to record a signature; the image's next start needs its registry");
        }
        Ok(found)
    }

    async fn prepare(&self, id: &str) -> Result<(), ImageError> {
        self.inner.prepare(id).await
    }

    fn progress(&self, image: &str) -> Option<Progress> {
        self.inner.progress(image)
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        self.inner.list().await
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        self.inner.remove(reference).await?;
        for name in durable::names(&self.proofs).unwrap_or_default() {
            let path = self.proofs.join(name);
            if read_record(&path).is_some_and(|record| record.id == reference) {
                // A proof that stays is true nevertheless.
                let _ = std::fs::remove_file(path);
            }
        }
        Ok(())
    }

    fn has_linux(&self) -> bool {
        self.inner.has_linux()
    }

    async fn linux_directory(&self) -> Option<PathBuf> {
        self.inner.linux_directory().await
    }

    fn of_handler(&self, handler: &str) -> Option<Arc<dyn ImageService>> {
        Some(Arc::new(Self { inner: self.inner.of_handler(handler)?, ..self.clone() }))
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        let volumes = self.inner.volumes()?;
        let inner: Arc<dyn ImageService> = volumes.clone();
        Some(Arc::new(Self {
            inner,
            volumes: Some(volumes),
            proofs: self.proofs.join("volumes"),
            ..self.clone()
        }))
    }
}

impl ImageVolumes for SignedImages {
    fn path(&self, id: &str) -> Option<PathBuf> {
        self.volumes.as_ref()?.path(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pinned_name_has_a_plain_one() {
        let plain = |name: &str| unpinned(&name.parse().unwrap()).map(|plain| plain.to_string());
        assert_eq!(plain("a.example/b:1.2.shop.3f2a9c1b7d04").as_deref(), Some("a.example/b:1.2"));
        assert_eq!((plain("a.example/b:1.2.3"), plain("a.example/b:1.3f2a9c1b7d04")), (None, None));
    }
}
