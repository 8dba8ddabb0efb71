//! Tests whether pods run on this machine: it compiles a module, and runs a built-in image as a node would.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use sampan_cri::{
    ContainerConfig, ContainerEvent, ContainerRuntime as _, ContainerState, ImageError, ImageService as _,
    PodRef, RuntimeError, SandboxConfig,
};
use sampan_engine::artifact::Compiler;
use sampan_engine::engine::{EngineError, Engines};
use sampan_engine::{ArtifactSource as _, ArtifactSourceError, HAS_COMPILERS, ImageStore, OpenError};
use sampan_images::Digest;

use super::node::NodeFacts;
use super::{RuntimeConfig, WasmRuntime};
use crate::account::Budget;

const IMAGE: &str = "sampan/hello";

/// `(module (memory (export "memory") 1) (func (export "_start")))`, a section on each line.
const EMPTY_COMMAND: &[u8] = b"\0asm\x01\0\0\0\
    \x01\x04\x01\x60\0\0\
    \x03\x02\x01\0\
    \x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\0\
    \x0a\x04\x01\x02\0\x0b";

/// Why pods do not run here.
#[derive(Debug, thiserror::Error)]
pub enum SelfTestError {
    /// The engine does not start.
    #[error("failed to start the WebAssembly engine")]
    Engine(#[from] EngineError),
    /// The directory cannot hold images.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The compiler does not work.
    #[error(transparent)]
    Compiler(#[from] ArtifactSourceError),
    /// The image cannot be compiled or loaded.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The container cannot be started.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The container failed.
    #[error("the container failed: {0}")]
    Container(String),
}

/// Runs a container with its files in `directory`, which must be empty; returns the machine's capacity for pods.
///
/// # Errors
/// When pods do not run on this machine.
pub async fn self_test(
    directory: &Path,
    compiler: Compiler,
    budget: Budget,
) -> Result<NodeFacts, SelfTestError> {
    let engines = Engines::new()?;
    let images = Arc::new(ImageStore::open(&directory.join("images"), engines.clone(), compiler)?);
    let config = RuntimeConfig { tune_host: false, budget, ..RuntimeConfig::new(directory.join("runtime")) };
    let runtime = WasmRuntime::new(config, engines, images.clone())?;
    if HAS_COMPILERS {
        // A release has the image's code, so the image alone would not start the compiler.
        images.module(Digest::of(EMPTY_COMMAND), Bytes::from_static(EMPTY_COMMAND)).await?;
    }
    let image = images.pull(IMAGE, &[]).await?;
    images.prepare(&image.id).await?;
    let sandbox = runtime.run_sandbox(sandbox(directory)).await?;
    let id = runtime.create_container(&sandbox, container(image.id)).await?;
    // The subscription comes before the start, so that the exit event cannot be missed.
    let mut events = runtime.events();
    runtime.start_container(&id).await?;
    while events.next().await.is_some_and(|event| !matches!(event, ContainerEvent::Exited { .. })) {}
    match runtime.container_status(&id).await?.state {
        ContainerState::Exited(exit) if exit.code == 0 => Ok(runtime.facts().clone()),
        ContainerState::Exited(exit) => {
            Err(SelfTestError::Container(format!("{}: {}", exit.reason, exit.message)))
        }
        _ => Err(SelfTestError::Container("the container has not exited".to_owned())),
    }
}

fn sandbox(directory: &Path) -> SandboxConfig {
    SandboxConfig {
        pod: PodRef { namespace: "default".into(), name: "check".into(), uid: "check".into() },
        attempt: 0,
        hostname: "check".into(),
        addresses: vec![Ipv4Addr::LOCALHOST.into()],
        host_network: false,
        log_directory: directory.join("logs"),
        host_aliases: Vec::new(),
        dns: Default::default(),
        linux: Default::default(),
    }
}

fn container(image_id: String) -> ContainerConfig {
    ContainerConfig {
        name: "check".into(),
        attempt: 0,
        image_id,
        image: IMAGE.into(),
        command: Vec::new(),
        args: Vec::new(),
        env: Vec::new(),
        service_links: Vec::new(),
        working_dir: None,
        host_mounts: Vec::new(),
        mounts: Vec::new(),
        devices: Vec::new(),
        resources: Default::default(),
        sub_paths: Vec::new(),
        persistent_mounts: Vec::new(),
        synced_volumes: Vec::new(),
        memory_volumes: None,
        priority: 0,
        ports: Vec::new(),
        stdin: false,
        stdin_once: false,
        tty: false,
        read_only_root: false,
        runs_to_completion: false,
        is_log_collected: false,
        small_files: None,
        log_path: "check/0.log".into(),
        annotations: BTreeMap::new(),
        owner: None,
        linux: Default::default(),
    }
}
