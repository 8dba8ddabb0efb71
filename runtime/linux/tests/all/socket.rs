//! The Linux runtime with a mock socket.

use std::path::Path;
use std::time::Duration;

use sampan_cri::testing::conformance::{Program, Subject, run_all};
use sampan_cri::{
    CapturedOutput, CommandEnd, ContainerConfig, ContainerExit, ContainerId, ContainerRuntime,
    ContainerState, Mount, RuntimeError, SYNC_FAILED, SandboxConfig, SandboxId, Streams,
};
use sampan_linux::{Client, LinuxRuntime};
use tempfile::TempDir;

use crate::mock::Mock;
use crate::pods;

struct Served {
    folder: TempDir,
    runtime: LinuxRuntime,
}

impl Served {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("s");
        // The client may be created before the socket exists.
        let runtime = LinuxRuntime::new(Client::new(&socket), pods::config(folder.path())).unwrap();
        tokio::spawn(async move { Mock::serve(&socket).await });
        Self { folder, runtime }
    }

    async fn ready() -> Self {
        let served = Self::new();
        wait(&served.folder.path().join("s")).await;
        served
    }
}

async fn wait(socket: &Path) {
    while tokio::net::UnixStream::connect(socket).await.is_err() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

impl Subject for Served {
    fn runtime(&self) -> &dyn ContainerRuntime {
        while std::os::unix::net::UnixStream::connect(self.folder.path().join("s")).is_err() {
            std::thread::sleep(Duration::from_millis(2));
        }
        &self.runtime
    }

    fn sandbox(&self) -> SandboxConfig {
        pods::sandbox(self.folder.path(), "web")
    }

    fn container(&self, program: Program) -> ContainerConfig {
        match program {
            Program::Runs => pods::container("i", 0, &["run"]),
            Program::Exits(code) => pods::container("i", 0, &["exit", &code.to_string()]),
            Program::Prints(line) => pods::container("i", 0, &["print", line, "0"]),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_runtime_with_a_socket_passes_the_conformance_tests() {
    run_all(Served::new).await;
}

#[tokio::test]
async fn commands_have_streams_exit_codes_and_limits() {
    let served = Served::ready().await;
    let runtime = &served.runtime;
    let sandbox = runtime.run_sandbox(served.sandbox()).await.unwrap();
    let id = runtime.create_container(&sandbox, served.container(Program::Runs)).await.unwrap();
    runtime.start_container(&id).await.unwrap();
    assert_eq!((id.0.starts_with("mock://"), runtime.version().as_str()), (true, "mock://1.2.3"));
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let heard = CapturedOutput::new(100);
    let streams = Streams {
        stdin: Some(Box::new(&b"to the end"[..])),
        stdout: Some(Box::new(heard.clone())),
        ..Streams::default()
    };
    assert_eq!(runtime.exec(&id, words("cat"), streams).await.unwrap(), 0);
    assert_eq!(heard.take(), b"to the end");
    assert_eq!(runtime.exec(&id, words("exit 7"), Streams::default()).await.unwrap(), 7);
    let ended = runtime.exec_sync(&id, words("exit 3"), Duration::from_secs(20)).await.unwrap();
    assert_eq!(ended, CommandEnd { code: 3, output: b"!".to_vec() });
    let late = runtime.exec_sync(&id, words("sleep"), Duration::from_millis(10)).await;
    assert!(matches!(late, Err(RuntimeError::TimedOut { .. })), "{late:?}");
    let stats = runtime.container_stats(&id).await.unwrap();
    assert_eq!((stats.cpu_nanos, stats.memory_bytes), (1_500_000_000, 4096));
}

#[tokio::test]
async fn a_sandbox_that_was_created_without_a_response_is_replaced_and_others_stay() {
    let served = Served::ready().await;
    let runtime = &served.runtime;
    let other = runtime.run_sandbox(pods::sandbox(served.folder.path(), "other")).await.unwrap();
    let first = runtime.run_sandbox(served.sandbox()).await.unwrap();
    let second = runtime.run_sandbox(served.sandbox()).await.unwrap();
    let mut found: Vec<_> =
        runtime.list_sandboxes().await.unwrap().into_iter().map(|found| found.id).collect();
    found.sort();
    assert_eq!(found, [other, second]);
    assert!(!found.contains(&first));
    // Another node that uses the same runtime sees none of them.
    let stranger = pods::config(&served.folder.path().join("elsewhere"));
    let stranger = LinuxRuntime::new(Client::new(&served.folder.path().join("s")), stranger).unwrap();
    assert!(stranger.list_sandboxes().await.unwrap().is_empty());
}

/// A runtime with its mock, and a sandbox.
async fn with_sandbox(folder: &Path) -> (Mock, LinuxRuntime, SandboxId) {
    let socket = folder.join("s");
    let mock = Mock::serve(&socket).await;
    let runtime = LinuxRuntime::new(Client::new(&socket), pods::config(folder)).unwrap();
    let sandbox = runtime.run_sandbox(pods::sandbox(folder, "web")).await.unwrap();
    (mock, runtime, sandbox)
}

fn named(name: &str, attempt: u32) -> ContainerConfig {
    ContainerConfig { name: name.into(), ..pods::container("i", attempt, &["run"]) }
}

#[tokio::test]
async fn a_container_in_an_unknown_state_is_killed_before_it_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let (mock, runtime, sandbox) = with_sandbox(folder.path()).await;
    let id = runtime.create_container(&sandbox, named("a", 0)).await.unwrap();
    runtime.start_container(&id).await.unwrap();
    mock.lose(&id);
    let first_runs = || {
        let mut all = mock.fake.containers().into_iter();
        let first = all.find(|one| one.config.name == "a" && one.config.attempt == 0).unwrap();
        matches!(first.status.state, ContainerState::Running { .. })
    };
    assert!(matches!(runtime.container_status(&id).await.unwrap().state, ContainerState::Exited(_)));
    runtime.create_container(&sandbox, named("b", 0)).await.unwrap();
    assert!(first_runs());
    runtime.create_container(&sandbox, named("a", 1)).await.unwrap();
    assert!(!first_runs());
}

#[tokio::test]
async fn no_container_is_created_while_another_of_its_pod_starts() {
    let folder = tempfile::tempdir().unwrap();
    let (mock, runtime, sandbox) = with_sandbox(folder.path()).await;
    mock.slow_down_starts();
    let first = runtime.create_container(&sandbox, named("a", 0)).await.unwrap();
    let second = async {
        mock.starting.notified().await;
        runtime.create_container(&sandbox, named("b", 0)).await
    };
    tokio::try_join!(runtime.start_container(&first), second).unwrap();
}

#[tokio::test]
async fn the_runtime_is_told_what_to_relabel_and_what_to_mask() {
    let folder = tempfile::tempdir().unwrap();
    let (mock, runtime, sandbox) = with_sandbox(folder.path()).await;
    let mut config = named("a", 0);
    let mount = |path: &str| Mount { container_path: path.into(), host_path: path.into(), read_only: false };
    config.mounts = vec![mount("/own"), mount("/shared")];
    config.linux.relabelled.insert("/own".into());
    let sent = mock.request_of(&runtime.create_container(&sandbox, config).await.unwrap());
    let mounts: Vec<_> =
        sent.mounts.iter().map(|one| (one.container_path.as_str(), one.selinux_relabel)).collect();
    assert_eq!(mounts, [("/own", true), ("/shared", false), ("/etc/hosts", true)]);
    let masked = sent.linux.unwrap().security_context.unwrap().masked_paths;
    assert!(masked.iter().any(|path| path == "/sys/devices/virtual/powercap"), "{masked:?}");
}

/// Runs a container that exits with 0, without reading its status.
async fn succeed(mock: &Mock, runtime: &LinuxRuntime, sandbox: &SandboxId, volumes: &[&Path]) -> ContainerId {
    let config = ContainerConfig {
        name: format!("job-{}", mock.fake.containers().len()),
        synced_volumes: volumes.iter().map(|path| path.to_path_buf()).collect(),
        ..pods::container("i", 0, &["exit", "0"])
    };
    let id = runtime.create_container(sandbox, config).await.unwrap();
    runtime.start_container(&id).await.unwrap();
    exit_of(&*mock.fake, &ContainerId(id.0.replace("mock://", ""))).await;
    id
}

async fn exit_of(runtime: &dyn ContainerRuntime, id: &ContainerId) -> ContainerExit {
    loop {
        if let ContainerState::Exited(exit) = runtime.container_status(id).await.unwrap().state {
            return exit;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn a_success_counts_only_if_the_volumes_were_synced_in_its_boot() {
    let folder = tempfile::tempdir().unwrap();
    let (mock, runtime, sandbox) = with_sandbox(folder.path()).await;
    let restart = || LinuxRuntime::new(Client::new(&folder.path().join("s")), pods::config(folder.path()));

    let without_volumes = succeed(&mock, &runtime, &sandbox, &[]).await;
    assert_eq!(exit_of(&runtime, &without_volumes).await.code, 0);
    assert!(!folder.path().join("journal").exists());

    let synced = succeed(&mock, &runtime, &sandbox, &[folder.path()]).await;
    assert_eq!(exit_of(&runtime, &synced).await.code, 0);
    let failed = succeed(&mock, &runtime, &sandbox, &[&folder.path().join("unplugged")]).await;
    assert!(exit_of(&runtime, &failed).await.message.starts_with("failed to sync the volume"));

    let before_restart = succeed(&mock, &runtime, &sandbox, &[folder.path()]).await;
    let runtime = restart().unwrap();
    assert_eq!(exit_of(&runtime, &before_restart).await.code, 0);

    let before_power_cut = succeed(&mock, &runtime, &sandbox, &[folder.path()]).await;
    mock.reboot();
    let runtime = restart().unwrap();
    for (id, code) in [
        (without_volumes, 0),
        (synced, 0),
        (failed, SYNC_FAILED),
        (before_restart, 0),
        (before_power_cut, 255),
    ] {
        assert_eq!(exit_of(&runtime, &id).await.code, code, "{id:?}");
    }
}
