//! The images of the Linux runtime.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use sampan_cri::{ImageError, ImageInfo, ImageService, Progress, PullCredentials, RuntimeError};
use serde_json::Value;

use crate::calls::REQUEST_TIMEOUT;
use crate::client::{Client, call_with_timeout};
use crate::proto::cri;

/// The handler's name for Linux images.
pub(crate) const HANDLER: &str = "oci";
/// The runtime itself ends a download without progress; this limit is for one that it has forgotten.
const PULL_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The runtime's images.
#[derive(Clone, Debug)]
pub struct LinuxImages {
    pub(crate) client: Client,
    keeps_imports: bool,
}

impl LinuxImages {
    /// The images of the runtime at this socket.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client, keeps_imports: false }
    }

    /// The same, but a pull of an image that was imported returns that image.
    #[must_use]
    pub fn keeping_imports(self) -> Self {
        Self { keeps_imports: true, ..self }
    }

    /// Images of containers that other users of the same runtime have created.
    async fn foreign(&self) -> Result<HashSet<String>, RuntimeError> {
        let mut client = self.client.runtime();
        let request = cri::ListContainersRequest { filter: None };
        let all = call_with_timeout(REQUEST_TIMEOUT, "ListContainers", client.list_containers(request))
            .await?
            .containers;
        let foreign = all.into_iter().filter(|one| !one.labels.contains_key(crate::convert::OWNER));
        Ok(foreign.flat_map(|container| [container.image_ref, container.image_id]).collect())
    }
}

/// The image with a name or ID, if the runtime has it.
pub(crate) async fn image(client: &Client, reference: &str) -> Result<Option<cri::Image>, RuntimeError> {
    Ok(status(client, reference, false).await?.image)
}

async fn status(
    client: &Client,
    name: &str,
    verbose: bool,
) -> Result<cri::ImageStatusResponse, RuntimeError> {
    let request = cri::ImageStatusRequest { image: Some(spec(name)), verbose };
    call_with_timeout(REQUEST_TIMEOUT, "ImageStatus", client.images().image_status(request)).await
}

/// Whether the configuration in a verbose status names WebAssembly as its platform, or a module as its program.
fn is_for_wasm(details: &str) -> bool {
    let details: Value = serde_json::from_str(details).unwrap_or_default();
    let text = |path: &str| details.get("imageSpec")?.pointer(path)?.as_str();
    let program = text("/config/Entrypoint/0").or_else(|| text("/config/Cmd/0"));
    text("/architecture").is_some_and(|name| name.starts_with("wasm"))
        || program.is_some_and(|program| program.ends_with(".wasm"))
}

fn spec(reference: &str) -> cri::ImageSpec {
    cri::ImageSpec { image: reference.to_owned(), ..Default::default() }
}

fn info(image: cri::Image) -> ImageInfo {
    ImageInfo {
        id: image.id,
        names: image.repo_tags,
        digests: image.repo_digests,
        size_bytes: image.size,
        handler: HANDLER.to_owned(),
        pinned: image.pinned,
    }
}

/// Whether a name is one that a release gives its images: `REPOSITORY:TAG.RELEASE.ID`, with 12 digits of the ID.
fn is_of_release(name: &str) -> bool {
    let mut parts = name.rsplit(':').next().unwrap_or_default().rsplitn(3, '.');
    parts.next().is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
        && parts.next().is_some_and(|release| !release.bytes().all(|digit| digit.is_ascii_digit()))
        && parts.next().is_some()
}

fn store(error: &RuntimeError) -> ImageError {
    ImageError::Store(sampan_util::error::chain(error))
}

/// Classifies a failed pull: none of the image's registries responds, or one has refused. The CRI has no code
/// for that, so the texts of Go's network errors and of registries decide.
fn pull_error(name: &str, error: &RuntimeError) -> ImageError {
    // The runtime itself does not respond, which says nothing about the image or its registry.
    if matches!(error, RuntimeError::Io { .. }) {
        return store(error);
    }
    let (name, why) = (name.to_owned(), sampan_util::error::chain(error));
    let silent = ["dial tcp", "no such host", "i/o timeout", "connection refused", "TLS handshake timeout"];
    if silent.iter().chain(&["429 Too Many Requests", "toomanyrequests"]).any(|sign| why.contains(sign)) {
        ImageError::Unreachable { name, why }
    } else {
        ImageError::Pull { name, why }
    }
}

#[async_trait]
impl ImageService for LinuxImages {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        image(&self.client, reference).await.map(|found| found.map(info)).map_err(|error| store(&error))
    }

    async fn cannot_run(&self, id: &str) -> bool {
        let found = status(&self.client, id, true).await.unwrap_or_default();
        found.info.get("info").is_some_and(|details| is_for_wasm(details))
    }

    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        // Only a pull gives an image a name with a digest.
        if self.keeps_imports
            && let Some(imported) = self.status(reference).await?.filter(|image| image.digests.is_empty())
        {
            return Ok(imported);
        }
        let mut tries: Vec<_> = credentials.iter().cloned().map(Some).collect();
        // Without pull secrets the runtime uses the credentials in its own configuration.
        if tries.is_empty() {
            tries.push(None);
        }
        let mut last = None;
        for credentials in tries {
            let auth = credentials.map(|own| cri::AuthConfig {
                username: own.username,
                password: own.password,
                identity_token: own.identity_token,
            });
            let request = cri::PullImageRequest { image: Some(spec(reference)), auth, sandbox_config: None };
            let mut client = self.client.images();
            match call_with_timeout(PULL_TIMEOUT, "PullImage", client.pull_image(request)).await {
                Ok(pulled) => {
                    return self.status(&pulled.image_ref).await?.ok_or_else(|| ImageError::Pull {
                        name: reference.to_owned(),
                        why: "the image was removed right after it was pulled".to_owned(),
                    });
                }
                Err(error) => last = Some(pull_error(reference, &error)),
            }
        }
        Err(last.unwrap_or_else(|| ImageError::Store("no pull was attempted".to_owned())))
    }

    /// Nothing to do: the runtime unpacks images when it creates containers.
    async fn prepare(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }

    fn progress(&self, _: &str) -> Option<Progress> {
        None
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        let mut client = self.client.images();
        let listed =
            call_with_timeout(REQUEST_TIMEOUT, "ListImages", client.list_images(cri::ListImagesRequest {}))
                .await;
        let listed = listed.map_err(|error| store(&error))?.images;
        let foreign = self.foreign().await.map_err(|error| store(&error))?;
        let mut images: Vec<_> = listed.into_iter().map(info).collect();
        for image in &mut images {
            // Other users' images must stay, and so must the image for sandboxes: not every runtime reports it as pinned.
            // A release removes its images itself; no registry may have them.
            let holds = image.names.iter().any(|name| name.contains("/pause:") || is_of_release(name));
            // An imported image cannot be pulled again.
            let is_imported = !image.names.is_empty() && image.digests.is_empty();
            image.pinned |= holds || is_imported || foreign.contains(&image.id);
        }
        Ok(images)
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        let request = cri::RemoveImageRequest { image: Some(spec(reference)) };
        let mut client = self.client.images();
        let removed = call_with_timeout(REMOVE_TIMEOUT, "RemoveImage", client.remove_image(request)).await;
        removed.map(drop).map_err(|error| store(&error))
    }

    async fn linux_directory(&self) -> Option<PathBuf> {
        let mut client = self.client.images();
        let info = call_with_timeout(
            REQUEST_TIMEOUT,
            "ImageFsInfo",
            client.image_fs_info(cri::ImageFsInfoRequest {}),
        )
        .await
        .ok()?;
        let directory = PathBuf::from(info.image_filesystems.into_iter().next()?.fs_id?.mountpoint);
        directory.is_absolute().then_some(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_images_of_releases_are_told_from_others() {
        assert!(is_of_release("docker.io/library/a:1.2.shop.3f2a9c1b7d04"));
        for other in
            ["a:1.2.3f2a9c1b7d04", "a.b.c:5000/a:3f2a9c1b7d04", "a:shop.3f2a9c1b7d04", "a:1.shop.latest"]
        {
            assert!(!is_of_release(other), "{other}");
        }
    }

    #[test]
    fn an_image_for_webassembly_is_recognized_by_its_configuration() {
        for (config, expected) in [
            (r#"{"os": "wasip2", "architecture": "wasm"}"#, true),
            (r#"{"architecture": "amd64", "config": {"Cmd": ["/app.wasm"]}}"#, true),
            (
                r#"{"architecture": "amd64", "config": {"Entrypoint": ["/wasmtime"], "Cmd": ["a.wasm"]}}"#,
                false,
            ),
            ("null", false),
        ] {
            assert_eq!(is_for_wasm(&format!(r#"{{"imageSpec": {config}}}"#)), expected, "{config}");
        }
    }

    #[test]
    fn a_registry_without_a_response_differs_from_one_that_refuses() {
        for (why, silent) in [
            ("failed to do request: Head \"https://a\": dial tcp: lookup a: no such host", true),
            ("pull access denied, repository does not exist or may require authorization", false),
            ("docker.io/library/x:1: not found", false),
            ("unexpected status from HEAD request to https://a: 429 Too Many Requests", true),
        ] {
            let error = pull_error("x", &RuntimeError::Invalid { why: why.into() });
            assert_eq!(matches!(error, ImageError::Unreachable { .. }), silent, "{why}");
        }
    }
}
