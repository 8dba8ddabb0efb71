//! Large modules start with the baseline compiler's code, and are optimised in the background.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_cri::{ContainerConfig, ContainerRuntime as _};
use sampan_wasm::ImageStore;
use sampan_wasm::engine::{Engines, Tier};
use sampan_wasm::{RuntimeConfig, WasmRuntime};

use super::compile::{MEMORY, own_arguments, process};
use super::guests::{get, request};
use super::node::{Node, TEST_TIMEOUT, container, modules};
use super::text;

/// A node whose optimising compiler waits for [`Gated::open`].
struct Gated {
    node: Node,
    store: ImageStore,
    folder: tempfile::TempDir,
}

impl Gated {
    fn new() -> Self {
        Self::optimising_after(Duration::ZERO)
    }

    fn optimising_after(optimise_after: Duration) -> Self {
        let (folder, engines) = (tempfile::tempdir().unwrap(), Engines::new().unwrap());
        fs::write(folder.path().join("gate"), "").unwrap();
        let script =
            r#"case "$*" in *baseline) ;; *) while [ -e "$0" ]; do sleep 0.1; done ;; esac; exec "$@""#;
        let shell = vec![
            "-c".into(),
            script.into(),
            folder.path().join("gate").into(),
            std::env::current_exe().unwrap().into(),
        ];
        let compiler = process("/bin/sh", [shell, own_arguments()].concat(), MEMORY);
        let store = ImageStore::open(&folder.path().join("images"), engines.clone(), compiler).unwrap();
        let mut config = RuntimeConfig {
            tune_host: false,
            optimise_after,
            ..RuntimeConfig::new(folder.path().join("runtime"))
        };
        config.handlers.max_reuse = 1;
        let node = Node::around(WasmRuntime::new(config, engines, Arc::new(store.clone())).unwrap());
        Self { node, store, folder }
    }

    fn open(&self) {
        fs::remove_file(self.folder.path().join("gate")).unwrap();
    }

    /// Imports a module, made large by a custom section of 4 MiB.
    fn import(&self, module: &[u8]) -> String {
        let file = self.folder.path().join("large.wasm");
        fs::write(&file, [module, &[0, 0x80, 0x80, 0x80, 2], &vec![0; 4 << 20]].concat()).unwrap();
        self.store.library().import("test/large", &file).unwrap().info.id
    }

    async fn tier(&self, image: &str) -> Tier {
        tokio::time::timeout(TEST_TIMEOUT, self.store.load(image)).await.unwrap().unwrap().kind.tier()
    }
}

#[tokio::test]
async fn baseline_code_keeps_the_limits_of_memory_stack_and_cpu() {
    let gated = Gated::new();
    let (pod, runtime) = (gated.node.pod("127.42.61.1").await, &gated.node.runtime);
    let image = gated.import(&fs::read(modules().join("testguest-core.wasm")).unwrap());
    assert_eq!(gated.tier(&image).await, Tier::Baseline);
    let mut config = ContainerConfig { args: vec!["alloc".into(), "64".into()], ..container(&image) };
    config.resources.memory_limit_bytes = Some(16 << 20);
    assert_eq!(pod.run(config).await.1.reason, "OOMKilled");

    let image =
        gated.import(&wat::parse_str(text::core("", "(drop (call $recurse (i32.const 0)))")).unwrap());
    assert_eq!(pod.run(container(&image)).await.1.code, 139);

    let mut config = container(&gated.import(&wat::parse_str(text::spinner()).unwrap()));
    assert_eq!(gated.tier(&config.image_id).await, Tier::Baseline);
    config.resources.cpu_limit_millis = Some(50);
    let (begun, id) = (Instant::now(), pod.start(config).await);
    gated.node.logged(&id, "up").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let used = Duration::from_nanos(runtime.container_stats(&id).await.unwrap().cpu_nanos);
    assert!(!used.is_zero() && used <= begun.elapsed() / 20 + Duration::from_millis(60), "{used:?}");
    runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    assert_eq!(gated.node.ended(&id).await.code, 137);
}

#[tokio::test]
async fn a_handler_serves_before_and_after_it_is_optimised() {
    let gated = Gated::new();
    let image = gated.import(&fs::read(modules().join("hello-http.wasm")).unwrap());
    assert_eq!(gated.tier(&image).await, Tier::Baseline);
    gated.node.pod("127.42.61.2").await.start(container(&image)).await;
    let serves = async || assert!(get("127.42.61.2:8080", &request("/")).await.starts_with("HTTP/1.1 200"));
    serves().await;
    // Only optimised code takes its instances from the pool.
    let pool = gated
        .node
        .runtime
        .engines()
        .get(sampan_wasm::engine::EngineClass::Handler)
        .pooling_allocator_metrics()
        .unwrap();
    assert_eq!(pool.unused_warm_memories(), 0);
    gated.open();
    let begun = Instant::now();
    while pool.unused_warm_memories() == 0 {
        assert!(begun.elapsed() < 4 * TEST_TIMEOUT, "the handler keeps its baseline code");
        tokio::time::sleep(Duration::from_millis(100)).await;
        serves().await;
    }
    assert_eq!(gated.tier(&image).await, Tier::Optimised);
}

#[tokio::test]
async fn a_module_that_the_baseline_compiler_refuses_is_optimised_first() {
    let gated = Gated::new();
    gated.open();
    let image = gated.import(&wat::parse_str(text::core("", "(return_call $exit (i32.const 5))")).unwrap());
    assert_eq!(gated.tier(&image).await, Tier::Optimised);
    assert_eq!(gated.node.pod("127.42.61.3").await.run(container(&image)).await.1.code, 5);
}

#[tokio::test]
async fn with_a_delay_only_a_module_that_still_runs_is_optimised() {
    let gated = Gated::optimising_after(Duration::from_secs(3));
    gated.open();
    let pod = gated.node.pod("127.42.61.4").await;
    let replaced = gated.import(&wat::parse_str(text::core("", "(call $exit (i32.const 5))")).unwrap());
    gated.store.library().import("test/replaced", &gated.folder.path().join("large.wasm")).unwrap();
    assert_eq!(pod.run(container(&replaced)).await.1.code, 5);

    let mut staying = container(&gated.import(&wat::parse_str(text::spinner()).unwrap()));
    staying.resources.cpu_limit_millis = Some(10);
    let (image, begun) = (staying.image_id.clone(), Instant::now());
    pod.start(staying).await;
    while gated.tier(&image).await == Tier::Baseline {
        assert!(begun.elapsed() < TEST_TIMEOUT, "the module keeps its baseline code");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(begun.elapsed() >= Duration::from_secs(3));
    assert_eq!(gated.tier(&replaced).await, Tier::Baseline);
}
