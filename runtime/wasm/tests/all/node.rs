//! A node for tests: a runtime with images compiled from text.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use sampan_cri::*;
use sampan_images::{Digest, Flavor, ImageConfig, allows_reuse, detect};
use sampan_wasm::artifact::{Artifact, ArtifactKind, engine_class};
use sampan_wasm::engine::Engines;
use sampan_wasm::{ArtifactSource, ArtifactSourceError, RuntimeConfig, WasmRuntime};
use wasmtime::component::Component;
use wasmtime::{Engine, Module};

/// Far longer than any test takes, so that a hanging test fails.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Images(Mutex<HashMap<String, Arc<Artifact>>>, OnceLock<Engines>, Compiler);

/// Compiles the modules that commands name.
#[derive(Default)]
pub(crate) struct Compiler {
    /// Compilations wait while this is locked.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) begun: tokio::sync::Notify,
    pub(crate) finished: tokio::sync::Notify,
}

#[async_trait::async_trait]
impl ArtifactSource for Images {
    async fn artifact(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        self.0
            .lock()
            .unwrap()
            .get(image_id)
            .cloned()
            .ok_or_else(|| ArtifactSourceError::UnknownImage(image_id.to_owned()))
    }

    async fn module(&self, id: Digest, module: bytes::Bytes) -> Result<Arc<Artifact>, ArtifactSourceError> {
        let engines = self.1.get().ok_or(ArtifactSourceError::NoModuleCompiler(id))?;
        self.2.begun.notify_one();
        let _turn = self.2.turn.lock().await;
        let kind = ArtifactKind::CoreCommand(shared_module(engines.get(engine_class(&module)), &module));
        self.2.finished.notify_one();
        Ok(Arc::new(Artifact::new(kind, Flavor::CoreP1, ImageConfig::default())))
    }
}

pub(crate) struct Node {
    pub(crate) runtime: WasmRuntime,
    images: Arc<Images>,
    directory: Arc<tempfile::TempDir>,
    serial: AtomicU64,
}

/// A pod's sandbox on a node.
pub(crate) struct Pod<'a> {
    pub(crate) node: &'a Node,
    pub(crate) sandbox: SandboxId,
}

/// Shares machine code among all tests, because compiling takes longer than most of them.
fn compile_once(bytes: &[u8], compile: impl FnOnce() -> wasmtime::Result<Vec<u8>>) -> Vec<u8> {
    type Code = Arc<OnceLock<Vec<u8>>>;
    static COMPILED: Mutex<BTreeMap<Vec<u8>, Code>> = Mutex::new(BTreeMap::new());
    let code = COMPILED.lock().unwrap().entry(bytes.to_vec()).or_default().clone();
    code.get_or_init(|| compile().unwrap()).clone()
}

#[allow(unsafe_code, reason = "wasmtime cannot check machine code")]
fn shared_component(engine: &Engine, bytes: &[u8]) -> Component {
    let code = compile_once(bytes, || engine.precompile_component(bytes));
    // SAFETY: wasmtime has produced these bytes in this process, and refuses those of an engine with other settings.
    unsafe { Component::deserialize(engine, code) }.unwrap()
}

#[allow(unsafe_code, reason = "wasmtime cannot check machine code")]
fn shared_module(engine: &Engine, bytes: &[u8]) -> Module {
    let code = compile_once(bytes, || engine.precompile_module(bytes));
    // SAFETY: as for a component.
    unsafe { Module::deserialize(engine, code) }.unwrap()
}

impl Node {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut RuntimeConfig)) -> Self {
        Self::at(Arc::new(tempfile::tempdir().unwrap()), change)
    }

    /// A node around a runtime with images of its own.
    pub(crate) fn around(runtime: WasmRuntime) -> Self {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        Self { runtime, images: Arc::default(), directory, serial: AtomicU64::new(0) }
    }

    fn at(directory: Arc<tempfile::TempDir>, change: impl FnOnce(&mut RuntimeConfig)) -> Self {
        let mut config = RuntimeConfig::new(directory.path().join("runtime"));
        config.tune_host = false;
        // Otherwise the speed of the machine would decide which instances stay.
        config.handlers.costly_start = Duration::MAX;
        change(&mut config);
        let images = Arc::new(Images::default());
        let engines = images.1.get_or_init(|| Engines::new().unwrap()).clone();
        let runtime = WasmRuntime::new(config, engines, images.clone()).unwrap();
        Self { runtime, images, directory, serial: AtomicU64::new(0) }
    }

    /// The node after a restart without an orderly end.
    pub(crate) fn restarted(&self) -> Self {
        Self::at(self.directory.clone(), |_| {})
    }

    pub(crate) fn compiler(&self) -> &Compiler {
        &self.images.2
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Compiles text into an image; returns its ID.
    pub(crate) fn image(&self, flavor: Flavor, text: &str) -> String {
        self.compile(flavor, &wat::parse_str(text).unwrap_or_else(|error| panic!("{error}")))
    }

    /// The test guest of `modules/`, which does what its arguments say.
    pub(crate) fn testguest(&self) -> String {
        self.guest("testguest.wasm")
    }

    /// A guest of `modules/`, by its file's name.
    pub(crate) fn guest(&self, file: &str) -> String {
        let bytes = std::fs::read(modules().join(file)).unwrap();
        self.compile(detect(&bytes).unwrap(), &bytes)
    }

    fn compile(&self, flavor: Flavor, bytes: &[u8]) -> String {
        let engine = self.runtime.engines().get(engine_class(bytes));
        let kind = match flavor {
            Flavor::CoreP1 => ArtifactKind::CoreCommand(shared_module(engine, bytes)),
            _ => ArtifactKind::Component(shared_component(engine, bytes)),
        };
        let id = format!("sha256:{}", self.serial.fetch_add(1, Relaxed));
        let config = ImageConfig {
            entrypoint: vec!["/guest.wasm".into()],
            allows_reuse: allows_reuse(bytes),
            ..Default::default()
        };
        self.images.0.lock().unwrap().insert(id.clone(), Arc::new(Artifact::new(kind, flavor, config)));
        id
    }

    /// An image of a component, with this configuration.
    pub(crate) fn configured_component(&self, bytes: &[u8], config: ImageConfig) -> String {
        let component = shared_component(self.runtime.engines().get(engine_class(bytes)), bytes);
        let artifact = Artifact::new(ArtifactKind::Component(component), detect(bytes).unwrap(), config);
        let id = format!("sha256:{}", self.serial.fetch_add(1, Relaxed));
        self.images.0.lock().unwrap().insert(id.clone(), Arc::new(artifact));
        id
    }

    pub(crate) async fn pod(&self, address: &str) -> Pod<'_> {
        Pod { node: self, sandbox: self.runtime.run_sandbox(self.sandbox(address)).await.unwrap() }
    }

    /// The configuration of a pod's sandbox.
    pub(crate) fn sandbox(&self, address: &str) -> SandboxConfig {
        SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "pod".into(), uid: "uid".into() },
            attempt: 0,
            hostname: "pod".into(),
            addresses: vec![address.parse::<IpAddr>().unwrap()],
            host_network: false,
            log_directory: self.path("logs"),
            host_aliases: vec![],
            dns: DnsConfig::default(),
            linux: Default::default(),
        }
    }

    /// Waits until a container has ended.
    pub(crate) async fn ended(&self, id: &ContainerId) -> ContainerExit {
        let wait = async {
            loop {
                if let ContainerState::Exited(exit) = self.runtime.container_status(id).await.unwrap().state {
                    return exit;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, wait).await.expect("the container ends")
    }

    /// The container's log: stream and text of each line.
    pub(crate) async fn log(&self, id: &ContainerId) -> Vec<(String, String)> {
        let path = self.runtime.container_status(id).await.unwrap().log_path;
        read_log(&path)
    }

    /// Waits until the log contains this line.
    pub(crate) async fn logged(&self, id: &ContainerId, line: &str) {
        self.logs(id, |text| text == line).await;
    }

    /// Waits until the log contains a matching line.
    pub(crate) async fn logs(&self, id: &ContainerId, such: impl Fn(&str) -> bool) {
        let wait = async {
            while !self.log(id).await.iter().any(|(_, text)| such(text)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, wait).await.expect("the line appears");
    }
}

impl Drop for Node {
    /// Ends all containers before the directory is removed. Dropping the runtime does not wait for them, and a
    /// container that ends writes its record and its log, which creates the log's directory again.
    fn drop(&mut self) {
        let runtime = &self.runtime;
        let end = async move {
            for container in runtime.list_containers(None).await.unwrap() {
                runtime.stop_container(&container.id, Duration::ZERO).await.unwrap();
            }
        };
        // The test's thread is inside a tokio runtime, and cannot block on another one.
        let wait = move || {
            let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            executor.block_on(async move { tokio::time::timeout(TEST_TIMEOUT, end).await.is_ok() })
        };
        let ended = std::thread::scope(|scope| scope.spawn(wait).join().unwrap_or(false));
        assert!(ended || std::thread::panicking(), "the containers do not end");
    }
}

/// The folder of the compiled guests: the committed ones, or freshly built ones.
pub(crate) fn modules() -> PathBuf {
    let committed = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist");
    std::env::var_os("SAMPAN_MODULES_DIST").map_or_else(|| committed.into(), PathBuf::from)
}

pub(crate) fn read_log(path: &Path) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // The last line may be incomplete.
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    let line = |line: &str| {
        let parts: Vec<_> = line.splitn(4, ' ').collect();
        (parts[1].to_owned(), parts[3].to_owned())
    };
    whole.lines().map(line).collect()
}

pub(crate) fn container(image_id: &str) -> ContainerConfig {
    ContainerConfig {
        name: "guest".into(),
        attempt: 0,
        image_id: image_id.into(),
        image: "docker.io/test/guest:latest".into(),
        command: vec![],
        args: vec![],
        env: vec![],
        service_links: Vec::new(),
        working_dir: None,
        host_mounts: Vec::new(),
        mounts: vec![],
        devices: vec![],
        resources: ContainerResources::default(),
        sub_paths: Vec::new(),
        persistent_mounts: Vec::new(),
        synced_volumes: Vec::new(),
        memory_volumes: None,
        priority: 0,
        ports: vec![],
        stdin: false,
        stdin_once: false,
        tty: false,
        read_only_root: false,
        runs_to_completion: false,
        is_log_collected: false,
        small_files: None,
        log_path: "guest/0.log".into(),
        annotations: BTreeMap::new(),
        owner: None,
        linux: Default::default(),
    }
}

impl Pod<'_> {
    pub(crate) async fn start(&self, config: ContainerConfig) -> ContainerId {
        let id = self.node.runtime.create_container(&self.sandbox, config).await.unwrap();
        self.node.runtime.start_container(&id).await.unwrap();
        id
    }

    /// Starts a container and waits for its end.
    pub(crate) async fn run(&self, config: ContainerConfig) -> (ContainerId, ContainerExit) {
        let id = self.start(config).await;
        let exit = self.node.ended(&id).await;
        (id, exit)
    }
}
