//! A node's side of releases: it stores and compiles the images that the leader orders, and says which pods hold updates.
//!
//! An order runs in the background; the leader sends it again until it gets the outcome. Nothing is remembered across
//! restarts: an order that is already fulfilled only reads the disk.

mod images;
mod room;
mod volumes;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use sampan_cri::{ImageError, ImageService, Progress};
use sampan_distribution::Client;
use sampan_engine::ImageStore;
use sampan_images::LinuxImage;
use sampan_images::single_flight::Stage;
use sampan_kubelet::eviction::Eviction;
use sampan_rollout::node_call::{self, BoxError};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::model::calls::install::{INSTALL, Order, Outcome};
pub use images::adopt_code;

/// How long a call waits for its order before it reports the progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// After a fault, an order rests for this many times the duration of the attempt, at most for the second value.
const RETRY_DELAY: (u32, Duration) = (2, Duration::from_secs(300));

/// Why a node does not accept an order.
#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error("invalid order")]
    Decode(#[source] serde_json::Error),
    #[error("invalid name of a release: {mistake}")]
    InvalidName { mistake: String },
}

/// Loads a Linux image under its name into the machine's container runtime, from a directory with its blobs.
pub type LoadLinuxImage =
    Box<dyn Fn(LinuxImage, PathBuf) -> BoxFuture<'static, Result<(), ImageError>> + Send + Sync>;

/// What a node lends to releases.
pub struct Installer {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Its thresholds for disk pressure.
    pub eviction: Eviction,
    /// Its WebAssembly images.
    pub wasm: Arc<ImageStore>,
    /// The images of all its runtimes.
    pub images: Arc<dyn ImageService>,
    /// `None` without a runtime for Linux containers.
    pub load_linux: Option<LoadLinuxImage>,
    /// Downloads files from servers.
    pub servers: Arc<Client>,
}

/// An order in progress, or one whose outcome the leader has not fetched.
struct Job {
    order: Arc<Order>,
    stage: Stage,
    /// The outcome, and from when the order may be attempted again.
    outcome: watch::Receiver<Option<(Outcome, Instant)>>,
    _task: AbortOnDropHandle<()>,
}

/// At most one job for each release.
struct Jobs {
    installer: Arc<Installer>,
    by_release: Mutex<HashMap<String, Job>>,
}

impl Installer {
    /// The routes to merge into the kubelet's router. `update_holders` lists the pods that hold updates of the site.
    pub fn routes(self, update_holders: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Router {
        room::record_reserve(&self.data_dir, &self.eviction);
        let jobs = Arc::new(Jobs { installer: Arc::new(self), by_release: Mutex::default() });
        let install: node_call::Handler = Arc::new(move |order| Arc::clone(&jobs).serve(order).boxed());
        let holds: node_call::Handler =
            Arc::new(move |_| std::future::ready(Ok(json!(update_holders()))).boxed());
        node_call::route(INSTALL, install).merge(node_call::route(sampan_rollout::holds::CALL, holds))
    }
}

impl Jobs {
    async fn serve(self: Arc<Self>, order: Value) -> Result<Value, BoxError> {
        let order: Arc<Order> = Arc::new(serde_json::from_value(order).map_err(OrderError::Decode)?);
        // The name becomes part of a path.
        if let Some(mistake) = sampan_api::names::is_dns1123_label(&order.release).first() {
            return Err(OrderError::InvalidName { mistake: mistake.to_string() }.into());
        }
        let (mut outcome, stage) = self.join(&order);
        drop(tokio::time::timeout(RESPONSE_TIMEOUT, outcome.wait_for(Option::is_some)).await);
        let ended = outcome.borrow().clone();
        let Some((outcome, again)) = ended else {
            let operation = match stage.get() {
                Some(Progress::Compiling { .. }) => "compiling images",
                _ => "fetching images",
            };
            return Ok(json!(Outcome::Working(operation.to_owned())));
        };
        if again <= Instant::now() {
            self.by_release.lock().retain(|_, job| job.order != order);
        }
        Ok(json!(outcome))
    }

    /// Starts an order unless it is in progress; another one for the same release is cancelled.
    fn join(&self, order: &Arc<Order>) -> (watch::Receiver<Option<(Outcome, Instant)>>, Stage) {
        let mut jobs = self.by_release.lock();
        jobs.retain(|release, job| *release != order.release || job.order == *order);
        let job = jobs.entry(order.release.clone()).or_insert_with(|| {
            let ((ended, outcome), stage) = (watch::channel(None), Stage::default());
            let (installer, work, progress) = (Arc::clone(&self.installer), Arc::clone(order), stage.clone());
            let task = async move {
                let started = Instant::now();
                let outcome =
                    installer.execute(&work, &progress).await.map_or_else(|fault| fault, Outcome::Done);
                let is_fault = matches!(outcome, Outcome::Working(_));
                let rest = if is_fault {
                    (started.elapsed() * RETRY_DELAY.0).min(RETRY_DELAY.1)
                } else {
                    Duration::ZERO
                };
                ended.send_replace(Some((outcome, Instant::now() + rest)));
            };
            let task = AbortOnDropHandle::new(sampan_util::spawn(task.boxed()));
            Job { order: Arc::clone(order), stage, outcome, _task: task }
        });
        (job.outcome.clone(), job.stage.clone())
    }
}
