//! A node under test, and helpers that wait for a state.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use sampan_kubelet::{Config, Kubelet};
use sampan_network::{Addressing, PodNetwork, RangeConfig};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::fake_api::FakeApi;
use sampan_cri::testing::{FakeImages, FakeRuntime};

/// Far beyond what anything takes, however busy the machine is.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub struct TestNode {
    pub api: Arc<FakeApi>,
    pub runtime: Arc<FakeRuntime>,
    pub images: Arc<FakeImages>,
    pub kubelet: Arc<Kubelet>,
    pub dir: Arc<DataDir>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl TestNode {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(adjust: impl FnOnce(&mut Config)) -> Self {
        let dir = Arc::new(DataDir::new());
        Self::launch(FakeApi::new(), FakeRuntime::new(), dir, adjust, |_| {}).await
    }

    async fn launch(
        api: Arc<FakeApi>,
        runtime: Arc<FakeRuntime>,
        dir: Arc<DataDir>,
        adjust: impl FnOnce(&mut Config),
        after_list: impl FnOnce(&FakeRuntime),
    ) -> Self {
        let range = RangeConfig { addressing: Addressing::Loopback, max_pods: 400, ..Default::default() };
        let network = Arc::new(PodNetwork::set_up(&range).unwrap());
        let images = Arc::new(FakeImages::default());
        let mut config =
            Config::new("n1", dir.path(), api.client(), runtime.clone(), images.clone(), network);
        config.periods.volume_usage = Duration::from_millis(100);
        config.eviction = sampan_kubelet::eviction::Eviction::never();
        config.shutdown_grace = Duration::from_secs(20);
        adjust(&mut config);
        let kubelet = Arc::new(Kubelet::new(config).await.unwrap());
        after_list(&runtime);
        let stop = CancellationToken::new();
        let (runner, token) = (kubelet.clone(), stop.clone());
        let task = tokio::spawn(async move { runner.run(token).await.unwrap() });
        let mut ready = kubelet.ready();
        tokio::time::timeout(TEST_TIMEOUT, ready.wait_for(|ready| *ready)).await.unwrap().unwrap();
        Self { api, runtime, images, kubelet, dir, stop, task }
    }

    /// Stops the agent gracefully.
    pub async fn stop(self) -> (Arc<FakeApi>, Arc<FakeRuntime>, Arc<DataDir>) {
        self.stop.cancel();
        tokio::time::timeout(TEST_TIMEOUT, self.task).await.expect("it stops").unwrap();
        (self.api, self.runtime, self.dir)
    }

    /// Starts a new agent where an earlier one stopped.
    pub async fn start_again(held: (Arc<FakeApi>, Arc<FakeRuntime>, Arc<DataDir>)) -> Self {
        Self::launch_again(held, |_| {}).await
    }

    /// The same with another configuration.
    pub async fn launch_again(
        (api, runtime, dir): (Arc<FakeApi>, Arc<FakeRuntime>, Arc<DataDir>),
        adjust: impl FnOnce(&mut Config),
    ) -> Self {
        Self::launch(api, runtime.after_crash(), dir, adjust, |_| {}).await
    }

    /// Restarts the agent. `meanwhile` runs when the new one has listed the containers, and does not know its pods yet.
    pub async fn restart_with(self, meanwhile: impl FnOnce(&FakeRuntime)) -> Self {
        let (api, runtime, dir) = self.stop().await;
        Self::launch(api, runtime.after_crash(), dir, |_| {}, meanwhile).await
    }

    /// Stops the agent without a shutdown, as a crash would, and starts a new one.
    pub async fn crash(self) -> Self {
        self.task.abort();
        self.task.await.ok();
        Self::start_again((self.api, self.runtime, self.dir)).await
    }

    /// Makes a pod that is bound to the node.
    pub fn pod(&self, name: &str, mut spec: Value) -> Value {
        spec["nodeName"] = json!("n1");
        self.api.create("pods", "ns", json!({ "metadata": { "name": name }, "spec": spec }))
    }

    /// A pod of one container whose command the fake runtime interprets.
    pub fn simple(&self, name: &str, policy: &str, command: &[&str]) -> Value {
        self.pod(
            name,
            json!({
                "restartPolicy": policy,
                "containers": [{ "name": "a", "image": "there:1", "command": command }]
            }),
        )
    }

    /// Waits until the pod meets the condition; returns it.
    pub async fn until(&self, name: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(
            what,
            || self.api.get("pods", "ns", name).filter(|pod| wanted(pod)),
            || format!("{:#}", self.api.get("pods", "ns", name).unwrap_or_default()),
        )
        .await
    }

    pub async fn phase(&self, name: &str, phase: &str) -> Value {
        self.until(name, phase, |pod| pod["status"]["phase"] == phase).await
    }

    pub async fn gone(&self, name: &str) {
        eventually(
            "the object is gone",
            || self.api.get("pods", "ns", name).is_none().then_some(()),
            String::new,
        )
        .await;
    }

    /// Waits until the first container waits for this reason; returns the message.
    pub async fn waiting(&self, name: &str, reason: &str) -> String {
        let pod = self.until(name, reason, |pod| waiting(pod)["reason"] == reason).await;
        waiting(&pod)["message"].as_str().unwrap_or_default().to_owned()
    }

    /// Waits for an event of a pod; returns its message.
    pub async fn event(&self, name: &str, reason: &str) -> String {
        let find = || {
            self.api
                .list("events")
                .into_iter()
                .find(|event| event["involvedObject"]["name"] == name && event["reason"] == reason)
                .map(|event| event["message"].as_str().unwrap().to_owned())
        };
        eventually(reason, find, || format!("{:#?}", self.api.list("events"))).await
    }

    /// Sends a GET request to the agent's server.
    pub async fn ask(&self, path: &str) -> (u16, String) {
        self.tell("GET", path).await
    }

    /// Sends a request with another method to the agent's server.
    pub async fn tell(&self, method: &str, path: &str) -> (u16, String) {
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(axum::body::Body::empty()).unwrap();
        let response = self.kubelet.server().oneshot(request).await.unwrap();
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (code, String::from_utf8(body.to_vec()).unwrap())
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Serves on this machine; returns the port.
pub async fn serve(router: axum::Router) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper_util::service::TowerToHyperService::new(router.clone());
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(hyper_util::rt::TokioIo::new(stream), service);
            tokio::spawn(connection);
        }
    });
    port
}

pub fn waiting(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]["state"]["waiting"]
}

/// Waits until `look` returns a value.
pub async fn eventually<T>(what: &str, look: impl Fn() -> Option<T>, otherwise: impl Fn() -> String) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(begun.elapsed() < TEST_TIMEOUT, "timed out waiting for {what}: {}", otherwise());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A node's temporary data directory. It is removed when the test's thread ends, which is after tokio's runtime has
/// waited for its blocking tasks. Until then, a task that sets up a volume or a container would create it again.
pub struct DataDir(PathBuf);

impl DataDir {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        CLEANUPS.with_borrow_mut(|cleanups| cleanups.push(Cleanup(directory)));
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

thread_local! {
    static CLEANUPS: RefCell<Vec<Cleanup>> = const { RefCell::new(Vec::new()) };
}

/// Removes a data directory, and its volumes in the machine's tmpfs.
struct Cleanup(tempfile::TempDir);

impl Drop for Cleanup {
    fn drop(&mut self) {
        drop(sampan_kubelet::paths::Paths::new(self.0.path()).remove_memory());
    }
}
