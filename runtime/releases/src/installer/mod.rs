//! A node's side of releases: it stores and compiles the images that the leader orders, and says which pods hold updates.
//!
//! An order runs in the background; the leader sends it again until it gets the outcome. Nothing is remembered across
//! restarts: an order that is already fulfilled only reads the disk.

mod images;
mod room;

use std::collections::{BTreeSet, HashMap};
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
use sampan_images::single_flight::Stage;
use sampan_images::{Digest, LinuxImage};
use sampan_kubelet::eviction::Eviction;
use sampan_rollout::node_call::{self, BoxError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::room::recorded_reserve;
use crate::package::{CodeFile, Image, Rendering};
use crate::workloads::has_linux;

/// The name of the call.
pub(crate) const INSTALL: &str = "releases/install";
/// How long a call waits for its order before it reports the progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// After a fault, an order rests for this many times the duration of the attempt, at most for the second value.
const RETRY_DELAY: (u32, Duration) = (2, Duration::from_secs(300));

/// What a node is to do with a release's images. All tasks store them under their pinned names first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Give them those plain names that are free, and compile them.
    Stage,
    /// Give them their plain names too.
    Tag,
    /// Give them their plain names too, unless others need these, and remove the release's images that have none of these names.
    Settle { keep: BTreeSet<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    release: String,
    task: Task,
    /// The bundle's images that the node needs.
    pub(crate) images: Vec<Image>,
    /// The plain names of the images that workloads call by their pinned names.
    pinned: BTreeSet<String>,
    /// The names of the other images that it needs: built-in ones, and those that a variable names.
    others: Vec<String>,
    code: Vec<CodeFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// With the plain names that have other content on the node.
    Done(Vec<String>),
    /// What the node is doing, or a fault that may pass.
    Working(String),
    /// An image cannot run on this node, or its disk has no room for the images.
    Failed(String),
}

/// Why a node does not accept an order.
#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error("invalid order")]
    Decode(#[source] serde_json::Error),
    #[error("invalid name of a release: {mistake}")]
    InvalidName { mistake: String },
}

impl Order {
    /// The order for a node.
    pub(crate) fn new(release: &str, rendering: &Rendering, node: &Value, task: Task) -> Self {
        let runs = |name: &str| has_linux(node) || !rendering.is_linux(name);
        let (mut images, mut others) = (Vec::<Image>::new(), Vec::new());
        for name in rendering.images_for(node, &runs) {
            match rendering.image(&name) {
                Some(image) if images.contains(image) => {}
                Some(image) => images.push(image.clone()),
                None => others.push(name),
            }
        }
        let has_module =
            |images: &[Image], code: &CodeFile| images.iter().any(|image| image.has_file(&code.module));
        let is_needed = |code: &&CodeFile| {
            has_module(&images, code) || !(others.is_empty() || has_module(&rendering.images, code))
        };
        let code = rendering.code.iter().filter(is_needed).cloned().collect();
        Self { release: release.to_owned(), task, images, pinned: rendering.pinned.clone(), others, code }
    }

    /// Whether none of the release's pods can run on the node.
    pub(crate) fn is_empty(&self) -> bool {
        self.images.is_empty() && self.others.is_empty()
    }

    /// Whether the node may need the file with this digest.
    pub(crate) fn has_file(&self, digest: &Digest) -> bool {
        self.images.iter().any(|image| image.has_file(digest))
            || self.code.iter().any(|code| code.file == *digest)
    }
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
