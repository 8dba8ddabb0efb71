//! The images of a node whose bytes cost money: pulls wait at the data cap, and back off after failures for longer than
//! the kubelet's five minutes, also across restarts. This holds for every runtime. Other nodes' pulls pass unchanged.
//!
//! Each refusal costs the link a status and events. So a refusal comes at once only the first time; later, the call waits
//! longer and longer for the obstacle to pass.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};
use sampan_images::Digest;
use sampan_meter::{Meter, Policy, Use};
use tokio::time::Instant;

const HOUR: Duration = Duration::from_secs(3600);
/// The pauses between failed pulls of one image.
const PULLS: Policy = Policy::doubling(Duration::from_secs(10), HOUR);
/// How long a call waits before it is refused.
const REFUSALS: Policy = Policy { growth: 400, ..Policy::doubling(Duration::from_secs(1), HOUR).in_memory() };
/// How often a waiting call checks whether it may go on.
const POLL: Duration = Duration::from_secs(5);
/// The handler of the Linux runtime's images.
const LINUX: &str = "oci";

/// See the module.
#[derive(Clone)]
pub(crate) struct PacedImages {
    inner: Arc<dyn ImageService>,
    /// The same as `inner`, if these are the images for volumes.
    volumes: Option<Arc<dyn ImageVolumes>>,
    meter: Meter,
    /// The ID of the Linux image that was counted last: pods that share a pull count it once.
    counted: Arc<Mutex<String>>,
}

impl PacedImages {
    pub(crate) fn new(inner: Arc<dyn ImageService>, meter: Meter) -> Self {
        Self { inner, volumes: None, meter, counted: Arc::default() }
    }

    /// Why an image must not be pulled now. At the cap the node's copy may be used, as without a registry.
    fn obstacle(&self, reference: &str, key: &str) -> Option<ImageError> {
        let name = reference.to_owned();
        if let Err(wait) = self.meter.allowance() {
            return Some(ImageError::Unreachable { name, why: wait.to_string() });
        }
        let pause = self.meter.retries().remaining(key);
        let seconds = pause.as_secs() + 1;
        let why =
            format!("earlier pulls have failed; to spare the data plan, the next begins in {seconds} s");
        (!pause.is_zero()).then_some(ImageError::Pull { name, why })
    }

    /// Waits for a while until the image may be pulled. Returns the image if it needs no pull.
    async fn wait_for_turn(&self, reference: &str, key: &str) -> Result<Option<ImageInfo>, ImageError> {
        let (refusals, mut deadline) = (format!("refusal of {key}"), None);
        while let Some(obstacle) = self.obstacle(reference, key) {
            match self.inner.status(reference).await? {
                Some(imported) if imported.pinned => return Ok(Some(imported)),
                Some(_) if matches!(obstacle, ImageError::Unreachable { .. }) => return Err(obstacle),
                _ => {}
            }
            let now = Instant::now();
            let until =
                *deadline.get_or_insert_with(|| now + self.meter.retries().failed(&refusals, REFUSALS));
            if until <= now {
                return Err(obstacle);
            }
            tokio::time::sleep_until(until.min(now + POLL)).await;
        }
        Ok(None)
    }

    /// Another program pulls Linux images, so only their size is known.
    async fn pull_and_count(
        &self,
        reference: &str,
        credentials: &[PullCredentials],
    ) -> Result<ImageInfo, ImageError> {
        let held = self.inner.status(reference).await.ok().flatten().map(|held| held.id);
        let image = self.inner.pull(reference, credentials).await?;
        if image.handler == LINUX
            && held.as_ref() != Some(&image.id)
            && std::mem::replace(&mut *self.counted.lock(), image.id.clone()) != image.id
        {
            self.meter.record(Use::Downloads, image.size_bytes);
        }
        Ok(image)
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
        // Corrected credentials are tried at once.
        let key = format!("pull {reference} {}", Digest::of(format!("{credentials:?}").as_bytes()).hex());
        if let Some(imported) = self.wait_for_turn(reference, &key).await? {
            return Ok(imported);
        }
        let (retries, before) = (self.meter.retries(), self.meter.used().of(Use::Downloads));
        let pulled = self.pull_and_count(reference, credentials).await;
        match &pulled {
            Ok(_) => [format!("refusal of {key}"), key].iter().for_each(|key| retries.succeeded(key)),
            // An outage costs nothing, and must not delay the pull after its end.
            Err(ImageError::Unreachable { .. }) if self.meter.used().of(Use::Downloads) == before => {}
            // The cap has broken it off, a pod that shares the pull has recorded it, or the pod starts from the copy.
            Err(_) if self.obstacle(reference, &key).is_some() => {}
            Err(ImageError::Unreachable { .. })
                if matches!(self.inner.status(reference).await, Ok(Some(_))) => {}
            Err(_) => drop(retries.failed(&key, PULLS)),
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
        Some(Arc::new(Self { inner: self.inner.of_handler(handler)?, ..self.clone() }))
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        let volumes = self.inner.volumes()?;
        let inner: Arc<dyn ImageService> = volumes.clone();
        Some(Arc::new(Self { inner, volumes: Some(volumes), ..self.clone() }))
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
        let (fake, meter) = (Arc::new(FakeImages::default()), Meter::default());
        meter.set_annotated(capped(1000));
        (PacedImages::new(fake.clone(), meter.clone()), fake, meter)
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_cap_a_pull_says_why_and_then_waits_until_the_cap_is_raised() {
        let ((images, fake, meter), begun) = (images(), Instant::now());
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
        let ((images, _, _), begun, mut attempts) = (images(), Instant::now(), 0);
        while begun.elapsed() < 24 * HOUR {
            let error = images.pull("missing:1", &[]).await.unwrap_err().to_string();
            attempts += u32::from(error.contains("no such image"));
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
}
