//! Runs cases in a pod of any container runtime, and compares their outcomes with the expected ones.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use sampan_cri::testing::reserved_port;
use sampan_cri::{
    ContainerConfig, ContainerExit, ContainerId, ContainerRuntime, ContainerState, DnsConfig, LinuxSandbox,
    Mount, PodRef, RuntimeError, SandboxConfig, SandboxId,
};
use tempfile::TempDir;

use super::cases::{Case, Content, Platform};
use crate::node::{TEST_TIMEOUT, container, read_log};

/// A pod that runs each case in a container of its own.
pub(super) struct Runner<'a> {
    runtime: &'a dyn ContainerRuntime,
    sandbox: SandboxId,
    address: String,
    image_id: String,
    command: Vec<String>,
    /// Has the logs, and a directory with the host's files for each case.
    directory: TempDir,
}

/// The report of a case whose outcomes are not the expected ones.
pub(super) struct Mismatch {
    case_line: usize,
    report: String,
}

impl<'a> Runner<'a> {
    /// Creates the pod. `command` starts the test guest in the image.
    pub(super) async fn start(
        runtime: &'a dyn ContainerRuntime,
        address: &str,
        image_id: String,
        command: Vec<String>,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ip: IpAddr = address.parse().unwrap();
        let config = SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "db-0".into(), uid: format!("uid-{address}") },
            attempt: 0,
            hostname: "db-0".into(),
            addresses: vec![ip],
            host_network: false,
            log_directory: directory.path().join("logs"),
            host_aliases: vec![("192.0.2.1".parse().unwrap(), vec!["alias.example".into()])],
            // No query leaves the pod, and none is answered.
            dns: DnsConfig { servers: vec![ip], ..DnsConfig::default() },
            linux: LinuxSandbox {
                full_name: Some("db-0.db.default.svc.cluster.local".into()),
                ..LinuxSandbox::default()
            },
        };
        let sandbox = runtime.run_sandbox(config).await.unwrap();
        Self { runtime, sandbox, address: address.to_owned(), image_id, command, directory }
    }

    pub(super) async fn stop(self) {
        self.runtime.stop_sandbox(&self.sandbox).await.unwrap();
        self.runtime.remove_sandbox(&self.sandbox).await.unwrap();
    }

    /// The outcome of each errand of a case.
    pub(super) async fn run(&self, case: &Case) -> Vec<String> {
        let files = self.directory.path().join(case.line.to_string());
        create_host_files(case, &files);
        let mut outcomes = Vec::new();
        let end = match self.start_container(self.container(case, &files)).await {
            Ok(id) => {
                let exit = self.wait(&id).await;
                let log_path = self.runtime.container_status(&id).await.unwrap().log_path;
                outcomes = parse_outcomes(&read_log(&log_path));
                format!("exit code {}", exit.code)
            }
            Err(error) => format!("failed to start: {}", sampan_util::error::chain(&error)),
        };
        outcomes.resize(case.errands.len(), end);
        outcomes.iter().map(|outcome| outcome.replace(&self.address, "$POD_IP")).collect()
    }

    fn container(&self, case: &Case, files: &Path) -> ContainerConfig {
        let mut config = container(&self.image_id);
        config.name = format!("case-{}", case.line);
        config.log_path = format!("{}/0.log", config.name).into();
        config.command = self.command.clone();
        config.args = vec!["errands".to_owned()];
        // WebAssembly pods share the machine's ports, and no other program may have this one.
        let port = reserved_port("127.0.0.1").to_string();
        for errand in &case.errands {
            config.args.push(expand(&errand.text).replace("$POD_IP", &self.address).replace("$PORT", &port));
        }
        config.env = case.env.iter().map(|(name, value)| (name.clone(), decode(value))).collect();
        config.service_links = case.service_links.clone();
        config.working_dir = case.working_dir.clone();
        config.read_only_root = case.read_only_root;
        config.resources.memory_limit_bytes = case.memory_limit_bytes;
        config.linux.user = case.user;
        config.linux.group = case.group;
        config.linux.groups = case.groups.clone();
        let host_mounts = case.mounts.iter().filter(|mount| mount.is_host_path);
        let host_mounts: Vec<String> = host_mounts.map(|mount| mount.container_path.clone()).collect();
        config.persistent_mounts.clone_from(&host_mounts);
        config.host_mounts = host_mounts;
        for mount in &case.mounts {
            config.mounts.push(Mount {
                container_path: mount.container_path.clone(),
                host_path: files.join(&mount.source),
                read_only: mount.read_only,
            });
        }
        config
    }

    async fn start_container(&self, config: ContainerConfig) -> Result<ContainerId, RuntimeError> {
        let id = self.runtime.create_container(&self.sandbox, config).await?;
        self.runtime.start_container(&id).await?;
        Ok(id)
    }

    /// Waits for a container's end. One that hangs is killed, so that the other cases still run.
    async fn wait(&self, id: &ContainerId) -> ContainerExit {
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        loop {
            if let ContainerState::Exited(exit) = self.runtime.container_status(id).await.unwrap().state {
                return exit;
            }
            if tokio::time::Instant::now() > deadline {
                self.runtime.stop_container(id, Duration::ZERO).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

fn create_host_files(case: &Case, directory: &Path) {
    for mount in &case.mounts {
        if case.host_files.iter().all(|file| file.path != mount.source) {
            // The mode of an `emptyDir`.
            let path = directory.join(&mount.source);
            fs::create_dir_all(&path).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o777)).unwrap();
        }
    }
    for file in &case.host_files {
        let name: Vec<u8> = percent_decode_str(&file.path).collect();
        let path = directory.join(OsStr::from_bytes(&name));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match &file.content {
            Content::Directory => fs::create_dir_all(&path).unwrap(),
            Content::Text(text) => fs::write(&path, decode(text)).unwrap(),
            Content::Link(target) => {
                symlink(target.replace("$HOST", directory.to_str().unwrap()), &path).unwrap();
                continue;
            }
        }
        if let Some((user, group)) = file.owner {
            chown(&path, Some(user), Some(group)).expect("the test runs as root");
        }
        fs::set_permissions(&path, Permissions::from_mode(file.mode)).unwrap();
    }
}

/// Replaces each `{TEXT*COUNT}` with the repeated text.
fn expand(text: &str) -> String {
    let Some((before, rest)) = text.split_once('{') else {
        return text.to_owned();
    };
    let (repetition, after) = rest.split_once('}').unwrap();
    let (part, count) = repetition.split_once('*').unwrap();
    format!("{before}{}{}", part.repeat(count.parse().unwrap()), expand(after))
}

/// The text that a word stands for.
fn decode(word: &str) -> String {
    if word == "\"\"" {
        return String::new();
    }
    percent_decode_str(&expand(word)).decode_utf8().unwrap().into_owned()
}

/// The outcomes in a container's log, each with the lines that its errand has written to the standard streams.
fn parse_outcomes(log: &[(String, String)]) -> Vec<String> {
    let lines =
        |wanted: &'static str| log.iter().filter(move |(stream, _)| stream == wanted).map(|(_, line)| line);
    let mut stderr = lines("stderr");
    let mut outcomes = Vec::new();
    let mut written = String::new();
    for line in lines("stdout") {
        let Some(outcome) = line.strip_prefix("= ") else {
            written += &format!(", stdout has {line:?}");
            continue;
        };
        for line in stderr.by_ref().take_while(|line| *line != "=") {
            written += &format!(", stderr has {line:?}");
        }
        outcomes.push(format!("{outcome}{written}"));
        written.clear();
    }
    outcomes
}

/// Compares the outcomes of a case with those that are expected on a platform.
pub(super) fn mismatches(case: &Case, platform: Platform, outcomes: &[String]) -> Option<Mismatch> {
    let mut report = String::new();
    for (errand, outcome) in case.errands.iter().zip(outcomes) {
        let difference = errand.difference(platform);
        let expected = difference.map_or(&errand.linux, |difference| &difference.outcome);
        if outcome != expected {
            let source = difference.map_or("Linux", |difference| &difference.name);
            report += &format!(
                "  cases.txt:{}: {} => {outcome}, not {expected} ({source})\n",
                errand.line, errand.text
            );
        }
    }
    if report.is_empty() {
        return None;
    }
    Some(Mismatch { case_line: case.line, report: format!("{platform:?}: {}\n{report}", case.name) })
}

/// Fails with all reports, in the order of the cases.
pub(super) fn assert_no_mismatches(mismatches: &[Mismatch]) {
    let cases: BTreeSet<usize> = mismatches.iter().map(|mismatch| mismatch.case_line).collect();
    let mut sorted: Vec<&Mismatch> = mismatches.iter().collect();
    sorted.sort_by_key(|mismatch| mismatch.case_line);
    let reports: String = sorted.iter().map(|mismatch| mismatch.report.as_str()).collect();
    assert!(cases.is_empty(), "\n{reports}{} cases have unexpected outcomes", cases.len());
}
