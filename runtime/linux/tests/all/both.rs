//! The combined runtime.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use sampan_cri::testing::FakeRuntime;
use sampan_cri::{
    ContainerEvent, ContainerId, ContainerRuntime, ContainerState, ImageError, ImageInfo, ImageService,
    Progress, PullCredentials, RuntimeError, SandboxId,
};
use sampan_linux::{Client, CompositeImages, CompositeRuntime, LinuxImages, LinuxRuntime};
use tempfile::TempDir;

use crate::mock::Mock;
use crate::pods;

/// An image service that has all images whose names begin with this prefix.
struct Images(&'static str);

#[async_trait]
impl ImageService for Images {
    async fn status(&self, name: &str) -> Result<Option<ImageInfo>, ImageError> {
        let info = ImageInfo {
            id: name.into(),
            names: vec![],
            digests: vec![],
            size_bytes: 1,
            handler: self.0.into(),
            pinned: false,
        };
        Ok(name.starts_with(self.0).then_some(info))
    }

    async fn pull(&self, name: &str, _: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        let why = format!("nothing for {}", self.0);
        self.status(name).await?.ok_or_else(|| ImageError::Unsupported { name: name.into(), why })
    }

    async fn cannot_run(&self, id: &str) -> bool {
        id == "wasm/only"
    }

    async fn prepare(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }

    fn progress(&self, _: &str) -> Option<Progress> {
        None
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        Ok(vec![])
    }

    async fn remove(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }
}

struct Node {
    folder: TempDir,
    wasm: Arc<FakeRuntime>,
    linux: Mock,
    both: CompositeRuntime,
}

impl Node {
    async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        let (wasm, linux) = (FakeRuntime::new(), Mock::serve(&socket).await);
        let runtime = LinuxRuntime::new(Client::new(&socket), pods::config(folder.path())).unwrap();
        let both = CompositeRuntime::new(wasm.clone(), Arc::new(Images("wasm")), runtime);
        Self { folder, wasm, linux, both }
    }

    async fn sandbox(&self, host_network: bool) -> SandboxId {
        let mut config = pods::sandbox(self.folder.path(), "web");
        config.host_network = host_network;
        self.both.run_sandbox(config).await.unwrap()
    }

    async fn start(&self, pod: &SandboxId, image: &str) -> Result<ContainerId, RuntimeError> {
        let id = self.both.create_container(pod, pods::container(image, 0, &["run"])).await?;
        self.both.start_container(&id).await?;
        Ok(id)
    }
}

#[tokio::test]
async fn containers_run_in_the_runtime_for_their_image_and_belong_to_one_pod() {
    let node = Node::new().await;
    let pod = node.sandbox(true).await;
    assert!(node.linux.fake.sandboxes().is_empty(), "the Linux runtime is not used before it is needed");
    let (here, there) = (node.start(&pod, "wasm").await.unwrap(), node.start(&pod, "linux").await.unwrap());
    assert_eq!([&node.wasm, &node.linux.fake].map(|runtime| runtime.containers().len()), [1, 1]);
    for id in [&here, &there] {
        assert_eq!(node.both.container_status(id).await.unwrap().sandbox, pod);
    }
    let listed = node.both.list_containers(Some(&pod)).await.unwrap();
    assert_eq!(listed.into_iter().map(|found| found.id).collect::<Vec<_>>(), [here, there]);
    let sandboxes = node.both.list_sandboxes().await.unwrap();
    assert_eq!(sandboxes.into_iter().map(|found| found.id).collect::<Vec<_>>(), std::slice::from_ref(&pod));
    node.both.stop_sandbox(&pod).await.unwrap();
    node.both.remove_sandbox(&pod).await.unwrap();
    assert!(node.wasm.sandboxes().is_empty() && node.linux.fake.sandboxes().is_empty());
}

#[tokio::test]
async fn webassembly_uses_the_network_of_linux_containers_unless_they_have_ended() {
    let node = Node::new().await;
    let namespace = || node.wasm.containers().iter().any(|one| one.config.linux.network_namespace.is_some());
    let pod = node.sandbox(false).await;
    let init = node.start(&pod, "linux").await.unwrap();
    node.both.stop_container(&init, Duration::ZERO).await.unwrap();
    let alone = node.start(&pod, "wasm").await.unwrap();
    assert!(!namespace() && !node.linux.fake.sandboxes()[0].status.ready);
    let refused = node.start(&pod, "linux").await.unwrap_err().to_string();
    assert!(refused.contains("would lose its address"), "{refused}");
    node.both.stop_container(&alone, Duration::ZERO).await.unwrap();
    node.start(&pod, "linux").await.unwrap();
    node.start(&pod, "wasm").await.unwrap();
    assert!(namespace());
    node.both.stop_sandbox(&pod).await.unwrap();
    node.both.remove_sandbox(&pod).await.unwrap();
    assert!(node.wasm.sandboxes().is_empty() && node.linux.fake.sandboxes().is_empty());
}

#[tokio::test]
async fn a_runtime_that_does_not_respond_does_not_hide_the_others_containers() {
    let folder = tempfile::tempdir().unwrap();
    let nobody = Client::new(&folder.path().join("none"));
    let linux = LinuxRuntime::new(nobody, pods::config(folder.path())).unwrap();
    let wasm = FakeRuntime::new();
    let both = CompositeRuntime::new(wasm.clone(), Arc::new(Images("wasm")), linux);
    let pod = both.run_sandbox(pods::sandbox(folder.path(), "web")).await.unwrap();
    let id = both.create_container(&pod, pods::container("wasm", 0, &["run"])).await.unwrap();
    assert_eq!(both.list_containers(None).await.unwrap()[0].id, id);
    assert_eq!(both.list_sandboxes().await.unwrap().len(), 1);
    let error = both.create_container(&pod, pods::container("linux", 0, &["run"])).await.unwrap_err();
    assert!(sampan_util::error::chain(&error).contains("does not respond"), "{error:?}");
    both.stop_sandbox(&pod).await.unwrap();
}

#[tokio::test]
async fn an_image_for_both_runs_in_webassembly() {
    let images = CompositeImages::new(Arc::new(Images("wasm")), Arc::new(Images("")));
    for (name, handler) in [("wasm/app", "wasm"), ("redis", "")] {
        assert_eq!(images.status(name).await.unwrap().unwrap().handler, handler);
        assert_eq!(images.pull(name, &[]).await.unwrap().handler, handler);
    }
    // The pod's runtime class can select Linux instead.
    let linux = images.of_handler("runc").unwrap();
    assert_eq!(linux.status("wasm/app").await.unwrap().unwrap().handler, "");
    assert_eq!(images.of_handler("wasmtime").unwrap().status("redis").await.unwrap(), None);
}

/// A registry whose first pulls fail.
struct Failing(AtomicU32, Images);

#[async_trait]
impl ImageService for Failing {
    async fn status(&self, _: &str) -> Result<Option<ImageInfo>, ImageError> {
        Ok(None)
    }

    async fn pull(&self, name: &str, _: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        if self.0.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            return Err(ImageError::Pull { name: name.into(), why: "500".into() });
        }
        self.1.pull(name, &[]).await
    }

    async fn prepare(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }

    fn progress(&self, _: &str) -> Option<Progress> {
        None
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        Ok(vec![])
    }

    async fn remove(&self, _: &str) -> Result<(), ImageError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_failed_request_does_not_decide_the_kind_of_an_image() {
    for (name, failures, handler) in [
        ("wasm/both", 1, Some("wasm")),
        ("wasm/only", 9, None),
        ("redis", 1, Some("")),
        ("redis", 9, Some("")),
    ] {
        let wasm = Failing(AtomicU32::new(failures), Images("wasm"));
        let images = CompositeImages::new(Arc::new(wasm), Arc::new(Images("")));
        let pulled = images.pull(name, &[]).await.ok();
        assert_eq!(pulled.as_ref().map(|image| image.handler.as_str()), handler, "{name}, {failures}");
        assert_eq!(images.status("wasm/only").await.unwrap(), None);
    }
}

#[tokio::test]
async fn sandboxes_that_the_kubelet_has_not_seen_are_stopped_when_the_runtime_responds() {
    for creates_a_pod in [false, true] {
        let mut node = Node::new().await;
        let pod = node.sandbox(false).await;
        node.start(&pod, "linux").await.unwrap();
        let (socket, hidden) = (node.folder.path().join("s"), node.folder.path().join("hidden"));
        std::fs::rename(&socket, &hidden).unwrap();
        let runtime = LinuxRuntime::new(Client::new(&socket), pods::config(node.folder.path())).unwrap();
        node.both = CompositeRuntime::new(FakeRuntime::new(), Arc::new(Images("wasm")), runtime);
        assert!(node.both.list_sandboxes().await.unwrap().is_empty());
        // The first attempt to stop them fails too.
        tokio::time::sleep(Duration::from_millis(200)).await;
        std::fs::rename(&hidden, &socket).unwrap();

        if creates_a_pod {
            // A sandbox that cannot be stopped at once does not hold up the new pod.
            node.linux.fail_next_stop();
            let mut config = pods::sandbox(node.folder.path(), "another");
            config.pod.uid = "another".into();
            let another = node.both.run_sandbox(config).await.unwrap();
            node.start(&another, "linux").await.unwrap();
        }
        // The task that stops the sandboxes tries again within this time.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let expected: &[&str] = if creates_a_pod { &["another"] } else { &[] };
        let running = async || {
            let sandboxes = node.linux.fake.list_sandboxes().await.unwrap();
            sandboxes.into_iter().filter(|one| one.ready).map(|one| one.pod.uid).collect::<Vec<_>>()
        };
        let settled = async {
            while running().await != expected {
                tokio::time::sleep(Duration::from_millis(100)).await;
                // The clock cannot stay paused, because it would then skip to the timeout of each request on the socket.
                tokio::time::pause();
                tokio::time::advance(Duration::from_secs(1)).await;
                tokio::time::resume();
            }
        };
        tokio::time::timeout(Duration::from_secs(600), settled).await.unwrap();
    }
}

#[tokio::test]
async fn containers_that_the_kubelet_has_not_seen_are_stopped_gracefully_and_do_not_count_as_complete() {
    let mut node = Node::new().await;
    let pod = node.sandbox(false).await;
    let mut ids = Vec::new();
    for name in ["complete", "interrupted"] {
        // This command exits with 0 when it is told to stop, and with 137 when it is killed.
        let mut config = pods::container("linux", 0, &["polite"]);
        config.name = name.into();
        let id = node.both.create_container(&pod, config).await.unwrap();
        node.both.start_container(&id).await.unwrap();
        ids.push(id);
    }
    let (socket, hidden) = (node.folder.path().join("s"), node.folder.path().join("hidden"));
    std::fs::rename(&socket, &hidden).unwrap();
    let runtime = LinuxRuntime::new(Client::new(&socket), pods::config(node.folder.path())).unwrap();
    node.both = CompositeRuntime::new(FakeRuntime::new(), Arc::new(Images("wasm")), runtime.clone());
    assert!(node.both.list_sandboxes().await.unwrap().is_empty());
    node.linux.fake.end(&node.linux.fake.newest("complete").unwrap().status.id, 0, "Completed");
    std::fs::rename(&hidden, &socket).unwrap();

    let stopped = async {
        while node.linux.fake.sandboxes().iter().any(|sandbox| sandbox.status.ready) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), stopped).await.unwrap();
    let code =
        async |runtime: &dyn ContainerRuntime, id| match runtime.container_status(id).await.unwrap().state {
            ContainerState::Exited(exit) => exit.code,
            other => panic!("{other:?}"),
        };
    assert_eq!(code(&runtime, &ids[1]).await, 0);
    assert_eq!(code(&node.both, &ids[1]).await, 143);
    assert_eq!(code(&node.both, &ids[0]).await, 0);
    let restarted = CompositeRuntime::new(FakeRuntime::new(), Arc::new(Images("wasm")), runtime);
    assert_eq!(code(&restarted, &ids[1]).await, 143);
}

#[tokio::test]
async fn a_runtime_that_responds_again_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("s");
    let linux = LinuxRuntime::new(Client::new(&socket), pods::config(folder.path())).unwrap();
    let mut events =
        CompositeRuntime::new(FakeRuntime::new(), Arc::new(Images("wasm")), linux.clone()).events();
    assert!(tokio::time::timeout(Duration::from_millis(1500), events.next()).await.is_err());

    let _mock = Mock::serve(&socket).await;
    let event = tokio::time::timeout(Duration::from_secs(30), events.next()).await.unwrap();
    assert!(matches!(event, Some(ContainerEvent::Recovered)), "{event:?}");
    assert!(tokio::time::timeout(Duration::from_millis(1500), events.next()).await.is_err());
}

#[tokio::test]
async fn a_pull_without_a_runtime_is_no_refusal_of_the_registry() {
    let folder = tempfile::tempdir().unwrap();
    let images = LinuxImages::new(Client::new(&folder.path().join("none")));
    let error = images.pull("redis", &[]).await.unwrap_err();
    assert!(matches!(&error, ImageError::Store(why) if why.contains("does not respond")), "{error:?}");
}
