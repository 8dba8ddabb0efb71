//! Configurations of sandboxes and containers for the tests.

use std::collections::BTreeMap;
use std::path::Path;

use sampan_cri::{
    ContainerConfig, ContainerResources, DnsConfig, LinuxContainer, LinuxSandbox, PodRef, SandboxConfig,
};
use sampan_linux::{Config, Rotation};

/// A sandbox in the host's network, which needs no CNI plugin.
pub(crate) fn sandbox(logs: &Path, name: &str) -> SandboxConfig {
    SandboxConfig {
        pod: PodRef { namespace: "default".into(), name: name.into(), uid: format!("uid-{name}") },
        attempt: 0,
        hostname: name.into(),
        addresses: vec!["192.0.2.7".parse().unwrap()],
        host_network: true,
        log_directory: logs.join(name),
        host_aliases: vec![("192.0.2.1".parse().unwrap(), vec!["db".into()])],
        dns: DnsConfig::default(),
        linux: LinuxSandbox::default(),
    }
}

pub(crate) fn container(image_id: &str, attempt: u32, command: &[&str]) -> ContainerConfig {
    ContainerConfig {
        name: "a".into(),
        attempt,
        image_id: image_id.into(),
        image: "busybox".into(),
        command: command.iter().map(ToString::to_string).collect(),
        args: vec![],
        env: vec![("OWN".into(), "1".into())],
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
        log_path: format!("a/{attempt}.log").into(),
        annotations: BTreeMap::new(),
        owner: None,
        linux: LinuxContainer::default(),
    }
}

pub(crate) fn config(folder: &Path) -> Config {
    Config {
        directory: folder.join("linux"),
        keeps_running: true,
        host_addresses: tokio::sync::watch::channel(vec![]).1,
        host_port_policy: std::sync::Arc::new(sampan_linux::NoClients),
        rotation: Rotation { max_bytes: 10 << 20, max_files: 5 },
        journal: std::sync::Arc::new(sampan_store::journal::Journal::new(folder.join("journal"))),
    }
}
