//! The images of a node whose bytes cost money: pulls wait at the data cap, and back off after failures for longer than
//! the kubelet's five minutes, also across restarts. This holds for every runtime. Other nodes' pulls pass unchanged.
//!
//! Each refusal costs the link a status and events. So a refusal comes at once only the first time; later, the call waits
//! longer and longer for the obstacle to pass.
//!
//! The cases are in [`decide`]. This module observes the meter and the images, and carries the decisions out.

mod decide;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};
use sampan_images::Digest;
use sampan_meter::{Meter, Policy, Use};
use tokio::time::Instant;

use self::decide::{AfterFailure, Failure, Obstacle, WhileBlocked};

const HOUR: Duration = Duration::from_secs(3600);
/// The pauses between failed pulls of one image.
const PULLS: Policy = Policy::doubling(Duration::from_secs(10), HOUR);
/// How long a call waits before it is refused. After a restart the first refusal is quick again, so that the pod's status
/// gives the reason.
const REFUSALS: Policy = Policy { growth: 400, ..Policy::doubling(Duration::from_secs(1), HOUR).in_memory() };
/// How often a waiting call checks whether it may go on.
const POLL: Duration = Duration::from_secs(5);

/// An image service that paces the pulls of another one, and counts those of Linux images.
#[derive(Clone)]
pub(crate) struct PacedImages {
    inner: Arc<dyn ImageService>,
    /// The same as `inner`, if these are the images for volumes.
    volumes: Option<Arc<dyn ImageVolumes>>,
    /// The images of the Linux runtime, if the node has one.
    linux: Option<Arc<dyn ImageService>>,
    meter: Meter,
    /// The ID of the Linux image that was counted last: pods that share a pull count it once.
    last_counted: Arc<Mutex<String>>,
}

/// The keys of one pull's two back-offs in the meter.
struct BackoffKeys {
    /// For [`PULLS`]. It is stored on disk, so its form must stay.
    pulls: String,
    /// For [`REFUSALS`].
    refusals: String,
}

impl BackoffKeys {
    fn new(reference: &str, credentials: &[PullCredentials], lacks_runtime: bool) -> Self {
        // The credentials are part of the key, so that corrected ones are tried at once.
        let digest = Digest::of(format!("{credentials:?}").as_bytes());
        // Pulls that fail for want of the Linux runtime ask the registry too, so they have pauses. Those must not
        // delay the pod once the runtime is back.
        let suffix = if lacks_runtime { " without a runtime" } else { "" };
        let pulls = format!("pull {reference} {}{suffix}", digest.hex());
        let refusals = format!("refusal of {pulls}");
        Self { pulls, refusals }
    }
}

impl PacedImages {
    pub(crate) fn new(inner: Arc<dyn ImageService>, meter: Meter) -> Self {
        let linux = inner.of_handler(decide::LINUX);
        Self { inner, volumes: None, linux, meter, last_counted: Arc::default() }
    }

    /// Whether the image may be one of a Linux runtime that does not respond.
    async fn lacks_runtime(&self, reference: &str) -> bool {
        let Some(linux) = &self.linux else { return false };
        // A WebAssembly image on the node must not wait for that runtime.
        if matches!(self.inner.status(reference).await, Ok(Some(_))) {
            return false;
        }
        linux.status(reference).await.is_err()
    }

    fn obstacle(&self, keys: &BackoffKeys) -> Option<Obstacle> {
        let allowance = self.meter.allowance();
        let pause = self.meter.retries().remaining(&keys.pulls);
        decide::obstacle(allowance, pause)
    }

    fn downloaded_bytes(&self) -> u64 {
        self.meter.used().of(Use::Downloads)
    }

    /// Waits for a while until the image may be pulled. Returns the image if it needs no pull.
    async fn wait_for_turn(
        &self,
        reference: &str,
        keys: &BackoffKeys,
    ) -> Result<Option<ImageInfo>, ImageError> {
        let mut deadline = None;
        while let Some(obstacle) = self.obstacle(keys) {
            // The copy is looked up each time, because the image may be imported meanwhile.
            let copy = self.inner.status(reference).await?;
            match decide::while_blocked(&obstacle, copy.as_ref()) {
                WhileBlocked::UseCopy => return Ok(copy),
                WhileBlocked::Refuse => return Err(obstacle.into_error(reference)),
                WhileBlocked::Wait => {}
            }
            let now = Instant::now();
            // A call counts as one refusal, however often it polls.
            let until = *deadline.get_or_insert_with(|| {
                let wait = self.meter.retries().failed(&keys.refusals, REFUSALS);
                now + wait
            });
            if until <= now {
                return Err(obstacle.into_error(reference));
            }
            tokio::time::sleep_until(until.min(now + POLL)).await;
        }
        Ok(None)
    }

    /// Pulls an image, and adds it to the meter if its download has not passed through that.
    async fn pull_and_count(
        &self,
        reference: &str,
        credentials: &[PullCredentials],
    ) -> Result<ImageInfo, ImageError> {
        // A failed lookup must not prevent the pull; the image then counts as new.
        let previous = self.inner.status(reference).await.unwrap_or_default();
        let image = self.inner.pull(reference, credentials).await?;
        let mut last_counted = self.last_counted.lock();
        if decide::must_count(&image, previous.as_ref(), &last_counted) {
            last_counted.clone_from(&image.id);
            drop(last_counted);
            self.meter.record(Use::Downloads, image.size_bytes);
        }
        Ok(image)
    }

    /// Begins or lengthens the pause before the next pull, if this failure calls for that.
    async fn record_failure(&self, reference: &str, keys: &BackoffKeys, failure: Failure) {
        let must_back_off = match decide::after_failure(failure) {
            AfterFailure::Nothing => false,
            AfterFailure::BackOff => true,
            AfterFailure::BackOffWithoutCopy => !matches!(self.inner.status(reference).await, Ok(Some(_))),
        };
        if must_back_off {
            self.meter.retries().failed(&keys.pulls, PULLS);
        }
    }
}

#[async_trait]
impl ImageService for PacedImages {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        self.inner.status(reference).await
    }

    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        if !self.meter.is_frugal() {
            return self.pull_and_count(reference, credentials).await;
        }
        let keys = BackoffKeys::new(reference, credentials, self.lacks_runtime(reference).await);
        if let Some(pinned) = self.wait_for_turn(reference, &keys).await? {
            return Ok(pinned);
        }
        let bytes_before = self.downloaded_bytes();
        let pulled = self.pull_and_count(reference, credentials).await;
        match &pulled {
            Ok(_) => {
                self.meter.retries().succeeded(&keys.refusals);
                self.meter.retries().succeeded(&keys.pulls);
            }
            Err(error) => {
                let failure = Failure {
                    is_unreachable: matches!(error, ImageError::Unreachable { .. }),
                    has_cost_bytes: self.downloaded_bytes() != bytes_before,
                    is_blocked: self.obstacle(&keys).is_some(),
                };
                self.record_failure(reference, &keys, failure).await;
            }
        }
        pulled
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
        self.inner.remove(reference).await
    }

    fn has_linux(&self) -> bool {
        self.inner.has_linux()
    }

    async fn linux_directory(&self) -> Option<PathBuf> {
        self.inner.linux_directory().await
    }

    fn of_handler(&self, handler: &str) -> Option<Arc<dyn ImageService>> {
        let inner = self.inner.of_handler(handler)?;
        Some(Arc::new(Self { inner, ..self.clone() }))
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        let volumes = self.inner.volumes()?;
        let inner: Arc<dyn ImageService> = volumes.clone();
        Some(Arc::new(Self { inner, volumes: Some(volumes), linux: None, ..self.clone() }))
    }
}

impl ImageVolumes for PacedImages {
    fn path(&self, id: &str) -> Option<PathBuf> {
        self.volumes.as_ref()?.path(id)
    }
}

#[cfg(test)]
mod tests {
    use sampan_cri::testing::FakeImages;
    use sampan_meter::{Cap, Plan};

    use super::*;

    fn capped(bytes: u64) -> Plan {
        Plan { cap: Some(Cap::Bytes(bytes)), reset_day: None }
    }

    fn images() -> (PacedImages, Arc<FakeImages>, Meter) {
        let fake = Arc::new(FakeImages::default());
        let meter = Meter::default();
        meter.set_annotated(capped(1000));
        (PacedImages::new(fake.clone(), meter.clone()), fake, meter)
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_cap_a_pull_says_why_and_then_waits_until_the_cap_is_raised() {
        let (images, fake, meter) = images();
        let begun = Instant::now();
        meter.record(Use::Telemetry, 1000);
        assert!(matches!(images.pull("there:1", &[]).await, Err(ImageError::Unreachable { .. })));
        let error = images.pull("absent:1", &[]).await.unwrap_err().to_string();
        assert!(error.contains("data cap") && begun.elapsed() < POLL, "{error}");
        for _ in 0..6 {
            images.pull("absent:1", &[]).await.unwrap_err();
        }
        assert!(fake.pulled.lock().is_empty() && begun.elapsed() > HOUR / 2);
        let raise = async {
            tokio::time::sleep(POLL * 10).await;
            meter.set_annotated(capped(2000));
            Instant::now()
        };
        let (pulled, raised) = tokio::join!(images.pull("absent:1", &[]), raise);
        assert!(pulled.is_ok() && raised.elapsed() <= POLL);
    }

    #[tokio::test(start_paused = true)]
    async fn an_image_that_always_fails_is_tried_about_hourly_and_an_outage_delays_nothing() {
        let (images, _, _) = images();
        let begun = Instant::now();
        let mut attempts = 0;
        while begun.elapsed() < 24 * HOUR {
            let error = images.pull("missing:1", &[]).await.unwrap_err().to_string();
            if error.contains("no such image") {
                attempts += 1;
            }
        }
        assert!((24..=60).contains(&attempts), "{attempts}");
        let begun = Instant::now();
        let other = [PullCredentials { password: "new".to_owned(), ..PullCredentials::default() }];
        assert!(images.pull("missing:1", &other).await.unwrap_err().to_string().contains("no such image"));
        for _ in 0..5 {
            assert!(images.pull("silent:1", &[]).await.unwrap_err().to_string().contains("no answer"));
        }
        assert!(begun.elapsed().is_zero());
    }

    #[cfg(feature = "linux-containers")]
    #[tokio::test(start_paused = true)]
    async fn pulls_without_the_linux_runtime_have_pauses_that_end_with_its_return() {
        use sampan_linux::{Client, CompositeImages, LinuxImages};

        let (_, fake, meter) = images();
        let beside = |linux: Arc<dyn ImageService>| {
            PacedImages::new(Arc::new(CompositeImages::new(fake.clone(), linux)), meter.clone())
        };
        let directory = tempfile::tempdir().unwrap();
        let without = beside(Arc::new(LinuxImages::new(Client::new(&directory.path().join("none")))));
        let error = without.pull("missing:1", &[]).await.unwrap_err().to_string();
        assert!(error.contains("the container runtime"), "{error}");
        let error = without.pull("missing:1", &[]).await.unwrap_err().to_string();
        assert!(error.contains("to spare the data plan"), "{error}");
        // A pod with containers of both kinds asks the WebAssembly runtime alone.
        let error = without.of_handler("wasm").unwrap().pull("missing:1", &[]).await.unwrap_err().to_string();
        assert!(error.contains("to spare the data plan"), "{error}");

        let begun = Instant::now();
        let error = beside(fake.clone()).pull("missing:1", &[]).await.unwrap_err().to_string();
        assert!(error.contains("no such image") && begun.elapsed().is_zero(), "{error}");
    }
}
