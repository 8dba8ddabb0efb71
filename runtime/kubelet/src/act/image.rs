//! Makes a container's image available before the container is created, as the pull policy says: pulls and
//! compiles it. Steps that take long are reported in events.

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod};
use sampan_client::EventType;
use sampan_cri::{ImageError, ImageInfo, ImageService, Progress};
use sampan_util::error::chain;

use super::runtime_class::RuntimeClassError;
use super::{credentials, runtime_class};
use crate::context::Context;
use crate::pod::state::FailureKind;
use crate::volumes::error::SetUpError;

/// The longest time between two events about the progress of an image.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(300);

/// Why an image is not available, by the step that failed.
#[derive(Debug, thiserror::Error)]
pub enum EnsureImageError {
    /// It is unknown which runtime's images the pod uses.
    #[error(transparent)]
    RuntimeClass(#[from] RuntimeClassError),
    /// The image's name is invalid.
    #[error("Failed to apply default image tag \"{image}\"")]
    InvalidName {
        /// The image's name.
        image: String,
        /// The cause.
        source: ImageServiceError,
    },
    /// It is unknown whether the node has the image.
    #[error("Failed to inspect image \"{image}\"")]
    Inspect {
        /// The image's name.
        image: String,
        /// The cause.
        source: ImageServiceError,
    },
    /// The node lacks the image, and must not pull it.
    #[error("{subject} \"{image}\" is not present with pull policy of Never")]
    NeverPull {
        /// What the message calls the image.
        subject: &'static str,
        /// The image's name.
        image: String,
    },
    /// The pull failed.
    #[error(transparent)]
    Pull(ImageServiceError),
    /// The compilation failed.
    #[error(transparent)]
    Compile(ImageServiceError),
}

/// An error of the image service in Kubernetes' words, for a message that names the image and the step already.
#[derive(Debug)]
pub struct ImageServiceError {
    image: String,
    error: ImageError,
}

impl EnsureImageError {
    /// The container's waiting reason.
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::RuntimeClass(_) | Self::Inspect { .. } => FailureKind::ImageInspect,
            Self::InvalidName { .. } => FailureKind::ImageName,
            Self::NeverPull { .. } => FailureKind::NeverPull,
            // The image is for WebAssembly, so it would fail on any other node as well.
            Self::Compile(error) if error.kind() == FailureKind::NotSupported => FailureKind::ImageInspect,
            Self::Pull(error) | Self::Compile(error) => error.kind(),
        }
    }
}

impl ImageServiceError {
    fn kind(&self) -> FailureKind {
        match self.error {
            ImageError::InvalidName { .. } => FailureKind::ImageName,
            ImageError::Unsupported { .. } => FailureKind::NotSupported,
            ImageError::Pull { .. } | ImageError::Unreachable { .. } | ImageError::Store(_) => {
                FailureKind::Pull
            }
        }
    }
}

impl fmt::Display for ImageServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            ImageError::InvalidName { .. } => {
                write!(f, "couldn't parse image name \"{}\": invalid reference format", self.image)
            }
            ImageError::Unsupported { why, .. }
            | ImageError::Pull { why, .. }
            | ImageError::Unreachable { why, .. }
            | ImageError::Store(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for ImageServiceError {}

/// When an image is pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    /// Always.
    Always,
    /// When the node does not have it.
    IfNotPresent,
    /// Never.
    Never,
}

/// A container's policy. Without one: `Always` for `:latest` and untagged names.
pub fn pull_policy(container: &Container) -> PullPolicy {
    policy(container.image_pull_policy.as_deref(), container.image.as_deref().unwrap_or_default())
}

fn policy(stated: Option<&str>, image: &str) -> PullPolicy {
    match stated {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        Some("IfNotPresent") => PullPolicy::IfNotPresent,
        _ => {
            let last = image.rsplit('/').next().unwrap_or(image);
            let pinned = image.contains('@') || last.split_once(':').is_some_and(|(_, tag)| tag != "latest");
            if pinned { PullPolicy::IfNotPresent } else { PullPolicy::Always }
        }
    }
}

/// Makes sure that the node has the container's image, ready to start, and reports progress in events.
/// Dropping the future cancels the work if no other container waits for it.
pub async fn ensure(
    context: &Context,
    pod: &Pod,
    container: &Container,
) -> Result<ImageInfo, EnsureImageError> {
    let image = container.image.as_deref().unwrap_or_default();
    let images = runtime_class::images(context, pod).await?;
    let work = ImagePuller { context, pod, container: Some(&container.name), image, images: &*images };
    let info = work.find_or_pull(pull_policy(container)).await?;
    work.prepare(&info).await?;
    Ok(info)
}

/// Makes sure that the node has the files of a volume's image, and reports events about it. Returns the directory
/// with the files.
pub async fn ensure_volume(
    context: &Context,
    pod: &Pod,
    source: &ImageVolumeSource,
) -> Result<PathBuf, SetUpError> {
    let images = context.config.images.volumes();
    let images = images.ok_or_else(|| SetUpError::UnsupportedSource("image".to_owned()))?;
    let image = source.reference.as_deref().unwrap_or_default();
    let work = ImagePuller { context, pod, container: None, image, images: &*images };
    let info = work.find_or_pull(policy(source.pull_policy.as_deref(), image)).await?;
    images.path(&info.id).ok_or_else(|| SetUpError::ImageRemoved(image.to_owned()))
}

/// Checks the files that a pod's volume had before the node's restart, and fetches the same image again if they are damaged.
pub async fn restore_volume(
    context: &Context,
    pod: &Pod,
    source: &ImageVolumeSource,
    files: PathBuf,
) -> Result<PathBuf, SetUpError> {
    let Some(images) = context.config.images.volumes() else { return Ok(files) };
    // The directory is named after its image.
    let id = format!("sha256:{}", files.file_name().unwrap_or_default().display());
    if images.prepare(&id).await.is_ok() {
        return Ok(files);
    }
    let mut source = source.clone();
    let listed = images.list().await.unwrap_or_default();
    let mut names = listed.into_iter().filter(|image| image.id == id).flat_map(|image| image.names);
    // The tag may refer to another image by now.
    if let Some(pinned) = names.find(|name| name.contains('@')) {
        source.reference = Some(pinned);
    }
    ensure_volume(context, pod, &source).await
}

/// The work on the image of a container, or of a volume.
#[derive(Clone, Copy)]
struct ImagePuller<'a> {
    context: &'a Context,
    pod: &'a Pod,
    container: Option<&'a str>,
    image: &'a str,
    images: &'a dyn ImageService,
}

impl ImagePuller<'_> {
    fn report(self, kind: EventType, reason: &str, message: String) {
        self.context.record_event(self.pod, self.container, kind, reason, message);
    }

    fn service_error(self, error: ImageError) -> ImageServiceError {
        ImageServiceError { image: self.image.to_owned(), error }
    }

    /// Returns the image, after fetching it if the pull policy requires that.
    async fn find_or_pull(self, policy: PullPolicy) -> Result<ImageInfo, EnsureImageError> {
        let image = self.image;
        let present = match self.images.status(image).await {
            Ok(present) => present,
            Err(error) => {
                let (image, source) = (image.to_owned(), self.service_error(error));
                let error = match source.kind() {
                    FailureKind::ImageName => EnsureImageError::InvalidName { image, source },
                    _ => EnsureImageError::Inspect { image, source },
                };
                self.report(EventType::Warning, "InspectFailed", chain(&error));
                return Err(error);
            }
        };
        let subject = if self.container.is_some() { "Container image" } else { "Image" };
        match (policy, present) {
            (PullPolicy::Always, present) => self.pull(present).await,
            (PullPolicy::IfNotPresent, None) => self.pull(None).await,
            (_, Some(present)) => {
                let message = format!("{subject} \"{image}\" already present on machine");
                self.report(EventType::Normal, "Pulled", message);
                Ok(present)
            }
            (PullPolicy::Never, None) => {
                let error = EnsureImageError::NeverPull { subject, image: image.to_owned() };
                self.report(EventType::Warning, "ErrImageNeverPull", chain(&error));
                Err(error)
            }
        }
    }

    /// Pulls the image. If no registry responds, or they limit the rate, the copy that the node has is used, so that a
    /// site without its uplink starts its pods again after a power cut.
    async fn pull(self, present: Option<ImageInfo>) -> Result<ImageInfo, EnsureImageError> {
        let image = self.image;
        self.report(EventType::Normal, "Pulling", format!("Pulling image \"{image}\""));
        let credentials = credentials::of_pod(self.context, self.pod, image).await;
        let started = Instant::now();
        let (pulled, _) =
            self.with_progress_events("Pulling", image, self.images.pull(image, &credentials)).await;
        match (pulled, present) {
            (Ok(info), _) => {
                let took = duration(started.elapsed());
                let size = info.size_bytes;
                let message = format!(
                    "Successfully pulled image \"{image}\" in {took} ({took} including waiting). Image size: {size} bytes."
                );
                self.report(EventType::Normal, "Pulled", message);
                Ok(info)
            }
            (Err(ImageError::Unreachable { why, .. }), Some(present)) => {
                let message = format!(
                    "Failed to check for a newer image \"{image}\": no registry responds; using the one on this machine: {why}"
                );
                self.report(EventType::Warning, "Pulled", message);
                Ok(present)
            }
            (Err(error), _) => {
                let error = EnsureImageError::Pull(self.service_error(error));
                let message = format!("Failed to pull image \"{image}\": {}", chain(&error));
                self.report(EventType::Warning, "Failed", message);
                Err(error)
            }
        }
    }

    /// Compiles the image if that is needed before a start.
    async fn prepare(self, info: &ImageInfo) -> Result<(), EnsureImageError> {
        let image = self.image;
        let started = Instant::now();
        let prepared = self.with_progress_events("Compiling", &info.id, self.images.prepare(&info.id)).await;
        match prepared {
            (Ok(()), reported) => {
                if reported {
                    let took = duration(started.elapsed());
                    let message =
                        format!("Compiled image \"{image}\" for this machine in {took}, including waiting");
                    self.report(EventType::Normal, "Compiled", message);
                }
                Ok(())
            }
            (Err(error), _) => {
                let error = EnsureImageError::Compile(self.service_error(error));
                let message = format!("Failed to compile image \"{image}\": {}", chain(&error));
                self.report(EventType::Warning, "Failed", message);
                Err(error)
            }
        }
    }

    /// Waits for work on `key` and reports its progress in events if it takes long, at growing intervals, so
    /// that a pod gets few events. Also returns whether an event was recorded.
    async fn with_progress_events<T>(
        self,
        reason: &str,
        key: &str,
        work: impl Future<Output = T>,
    ) -> (T, bool) {
        let mut pause = self.context.config.periods.image_progress;
        let mut reported = false;
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(pause, &mut work).await {
                Ok(done) => return (done, reported),
                Err(_) => pause = sampan_util::backoff::doubled(pause, MAX_REPORT_INTERVAL),
            }
            if let Some(progress) = self.images.progress(key) {
                self.report(EventType::Normal, reason, progress_message(self.image, progress));
                reported = true;
            }
        }
    }
}

/// The progress of an image as an event's message.
fn progress_message(image: &str, progress: Progress) -> String {
    match progress {
        Progress::Waiting => {
            format!("Image \"{image}\" is queued: this machine is pulling or compiling other images")
        }
        Progress::Fetching { total: 0, .. } => format!("Pulling image \"{image}\": contacting the registry"),
        Progress::Fetching { done, total } => {
            let megabytes = |bytes: u64| bytes as f64 / 1e6;
            format!("Pulling image \"{image}\": {:.1} of {:.1} MB", megabytes(done), megabytes(total))
        }
        Progress::Compiling { total: 0, .. } => format!("Compiling image \"{image}\" for this machine"),
        Progress::Compiling { done, total } => {
            let percent = done.saturating_mul(100) / total;
            format!("Compiling image \"{image}\" for this machine: {percent} %")
        }
    }
}

/// A duration as Go prints it, to the millisecond.
fn duration(time: std::time::Duration) -> String {
    let millis = time.as_millis();
    if millis < 1000 {
        return format!("{millis}ms");
    }
    let text = format!("{}.{:03}", millis / 1000, millis % 1000);
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_without_a_fixed_tag_are_always_pulled_by_default() {
        for (image, policy, want) in [
            ("a", None, PullPolicy::Always),
            ("a:latest", None, PullPolicy::Always),
            ("host:5000/a", None, PullPolicy::Always),
            ("a:1", None, PullPolicy::IfNotPresent),
            ("host:5000/a:1", None, PullPolicy::IfNotPresent),
            ("a@sha256:00", None, PullPolicy::IfNotPresent),
            ("a", Some("Never"), PullPolicy::Never),
            ("a:1", Some("Always"), PullPolicy::Always),
        ] {
            let container = Container {
                image: Some(image.into()),
                image_pull_policy: policy.map(Into::into),
                ..Default::default()
            };
            assert_eq!(pull_policy(&container), want, "{image} {policy:?}");
        }
    }

    #[test]
    fn progress_is_in_words() {
        for (progress, text) in [
            (Progress::Waiting, "Image \"a\" is queued: this machine is pulling or compiling other images"),
            (Progress::Fetching { done: 0, total: 0 }, "Pulling image \"a\": contacting the registry"),
            (
                Progress::Fetching { done: 1_240_000, total: 26_000_000 },
                "Pulling image \"a\": 1.2 of 26.0 MB",
            ),
            (Progress::Compiling { done: 0, total: 0 }, "Compiling image \"a\" for this machine"),
            (Progress::Compiling { done: 2, total: 3 }, "Compiling image \"a\" for this machine: 66 %"),
        ] {
            assert_eq!(progress_message("a", progress), text);
        }
    }

    #[test]
    fn durations_are_short() {
        let millis = std::time::Duration::from_millis;
        assert_eq!(duration(millis(7)), "7ms");
        assert_eq!(duration(millis(1230)), "1.23s");
        assert_eq!(duration(millis(2000)), "2s");
    }

    #[test]
    fn the_waiting_reason_depends_on_the_step_that_failed() {
        let failed = |error| ImageServiceError { image: "a".into(), error };
        let unsupported = || failed(ImageError::Unsupported { name: "a".into(), why: "for Linux".into() });
        let invalid = failed(ImageError::InvalidName { name: "a".into(), why: "upper case".into() });
        let store = || failed(ImageError::Store("disk full".into()));
        for (error, kind, message) in [
            (EnsureImageError::Pull(unsupported()), FailureKind::NotSupported, "for Linux"),
            (EnsureImageError::Compile(unsupported()), FailureKind::ImageInspect, "for Linux"),
            (EnsureImageError::Pull(store()), FailureKind::Pull, "disk full"),
            (
                EnsureImageError::Inspect { image: "a".into(), source: store() },
                FailureKind::ImageInspect,
                "Failed to inspect image \"a\": disk full",
            ),
            (
                EnsureImageError::InvalidName { image: "a".into(), source: invalid },
                FailureKind::ImageName,
                "Failed to apply default image tag \"a\": couldn't parse image name \"a\": invalid reference format",
            ),
        ] {
            assert_eq!((error.kind(), chain(&error).as_str()), (kind, message));
        }
    }
}
