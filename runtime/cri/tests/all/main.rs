//! Runs the conformance tests on the fake runtime for tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail loudly"
)]

use std::collections::BTreeMap;
use std::sync::Arc;

use sampan_cri::testing::FakeRuntime;
use sampan_cri::testing::conformance::{Program, Subject, run_all};
use sampan_cri::{ContainerConfig, ContainerResources, ContainerRuntime, DnsConfig, PodRef, SandboxConfig};

struct Fake {
    runtime: Arc<FakeRuntime>,
    logs: tempfile::TempDir,
}

impl Subject for Fake {
    fn runtime(&self) -> &dyn ContainerRuntime {
        &*self.runtime
    }

    fn sandbox(&self) -> SandboxConfig {
        SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "pod".into(), uid: "uid".into() },
            attempt: 0,
            hostname: "pod".into(),
            addresses: vec![],
            host_network: false,
            log_directory: self.logs.path().to_owned(),
            host_aliases: vec![],
            dns: DnsConfig::default(),
            linux: Default::default(),
        }
    }

    fn container(&self, program: Program) -> ContainerConfig {
        let command = match program {
            Program::Runs => vec!["run".to_owned()],
            Program::Exits(code) => vec!["exit".to_owned(), code.to_string()],
            Program::Prints(line) => vec!["print".to_owned(), line.to_owned(), "0".to_owned()],
        };
        ContainerConfig {
            name: "a".into(),
            attempt: 0,
            image_id: "sha256:a".into(),
            image: "a".into(),
            command,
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
            log_path: "a/0.log".into(),
            annotations: BTreeMap::new(),
            owner: None,
            linux: Default::default(),
        }
    }
}

#[tokio::test]
async fn the_fake_runtime_passes_the_conformance_tests() {
    run_all(|| Fake { runtime: FakeRuntime::new(), logs: tempfile::tempdir().unwrap() }).await;
}
