//! A cluster for one test: its own process, directory, port and pod addresses.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::node_directory::NodeDirectory;
use crate::privileges::Privileges;
use crate::shared_code;

/// Far longer than any test takes, even on a busy machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn sampan() -> Command {
    program(binary())
}

/// The binary under test.
pub(crate) fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_sampan"))
}

/// A command without environment variables that would change its behaviour, and without a container runtime.
pub(crate) fn program(path: &Path) -> Command {
    program_as(Privileges::usual(), path)
}

/// The same with the given privileges.
pub(crate) fn program_as(privileges: Privileges, path: &Path) -> Command {
    let mut command = Command::new(path);
    privileges.limit(&mut command);
    command.env("SAMPAN_CONTAINER_RUNTIME_ENDPOINT", "none");
    command.env_remove("RUST_LOG").env_remove("SAMPAN_DATA_DIR").env_remove("SAMPAN_CONFIG_FILE");
    command
}

/// Keeps a node's own requests on this machine: it has no name server, and its proxy for image registries refuses all
/// connections. Registries at loopback addresses need no proxy. Later arguments override these.
pub(crate) fn keep_offline(node: &mut Command) {
    node.args(["--resolv-conf", "/dev/null"]);
    node.env("HTTPS_PROXY", "http://127.0.0.1:0").env_remove("NO_PROXY").env_remove("no_proxy");
}

/// A port that no other test gets.
pub(crate) fn free_port() -> u16 {
    sampan_cri::testing::reserved_port("127.0.0.1")
}

/// A range of pod addresses that no other test on this machine uses.
pub(crate) fn range() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = std::process::id().wrapping_mul(7).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
    format!("10.{}.{}.0/20", 60 + number % 180, (number / 180 % 16) * 16)
}

/// The range of services for the cluster with this range of pods: clusters on one machine must have different
/// addresses.
pub(crate) fn services(range: &str) -> String {
    let mut parts = range.split('.').skip(1).map(|part| part.parse::<u32>().unwrap_or_default());
    let (second, third) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    format!("100.{}.{third}.0/20", 64 + second % 64)
}

/// A command for the binary; a shell first runs `limits`, if there are any.
pub(crate) fn limited_program(privileges: Privileges, limits: Option<&str>) -> Command {
    let Some(limits) = limits else { return program_as(privileges, binary()) };
    let mut shell = program_as(privileges, Path::new("sh"));
    shell.args(["-c", &format!(r#"{limits} && exec "$@""#), "sh"]).arg(binary());
    shell
}

/// A running `sampan dev`.
pub(crate) struct Cluster {
    pub(crate) directory: NodeDirectory,
    /// Shell commands that limit the process before it starts.
    pub(crate) limits: Option<String>,
    privileges: Privileges,
    extra: Vec<String>,
    process: Option<Child>,
}

impl Cluster {
    /// Starts a cluster in a fresh directory and waits until it is ready.
    pub(crate) async fn start() -> Self {
        Self::start_with(&[]).await
    }

    pub(crate) async fn start_with(extra: &[&str]) -> Self {
        Self::start_as(Privileges::usual(), extra).await
    }

    pub(crate) async fn start_as(privileges: Privileges, extra: &[&str]) -> Self {
        let mut cluster = Self::prepared(privileges, extra);
        cluster.resume().await;
        cluster
    }

    /// A cluster that has the code of the built-in images, and has not started yet.
    pub(crate) fn prepared(privileges: Privileges, extra: &[&str]) -> Self {
        let cluster = Self::new(privileges, extra);
        cluster.directory.assign_loopback_ranges();
        shared_code::copy_to(&cluster.data_dir());
        cluster
    }

    /// A cluster that has not started yet.
    pub(crate) fn new(privileges: Privileges, extra: &[&str]) -> Self {
        let mut flags = Vec::new();
        if privileges == Privileges::Root {
            let range = range();
            flags = vec![format!("--cluster-cidr={range}"), format!("--service-cidr={}", services(&range))];
        }
        flags.extend(extra.iter().map(ToString::to_string));
        Self { directory: NodeDirectory::new(), limits: None, privileges, extra: flags, process: None }
    }

    /// Starts the process on the cluster's directory and waits until the API is ready.
    pub(crate) async fn resume(&mut self) {
        // The kubeconfig of the last run has an old port.
        drop(std::fs::remove_file(self.kubeconfig()));
        let append = |path| std::fs::File::options().create(true).append(true).open(path).unwrap();
        let (log, output) = (append(self.log()), append(self.output()));
        let mut command = limited_program(self.privileges, self.limits.as_deref());
        keep_offline(command.arg("dev"));
        let child = command
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--https-listen-port", "0", "--node-name", "test"])
            .args(&self.extra)
            .stdout(output)
            .stderr(log)
            .spawn()
            .unwrap();
        self.process = Some(child);
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(status) = self.process.as_mut().unwrap().try_wait().unwrap() {
                panic!("the cluster ended with {status}: {}", self.errors());
            }
            if self.kubeconfig().exists() && self.is_ready().await {
                return;
            }
            assert!(Instant::now() < deadline, "not ready in time: {}", self.errors());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn is_ready(&self) -> bool {
        let Ok(client) = self.try_client().await else { return false };
        let request = http::Request::get("/readyz").body(Vec::new()).unwrap();
        client.request_text(request).await.is_ok_and(|text| text == "ok")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.data_dir()
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("stderr")
    }

    fn kubeconfig(&self) -> PathBuf {
        self.data_dir().join("kubeconfig.yaml")
    }

    fn output(&self) -> PathBuf {
        self.directory.path().join("stdout")
    }

    /// Waits until the process has printed a text; returns its whole output.
    pub(crate) async fn said(&self, text: &str) -> String {
        self.said_after("", text).await
    }

    /// The same for a text that comes after `earlier`.
    pub(crate) async fn said_after(&self, earlier: &str, text: &str) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let output = std::fs::read_to_string(self.output()).unwrap_or_default();
            if output.split_once(earlier).is_some_and(|(_, later)| later.contains(text)) {
                return output;
            }
            assert!(Instant::now() < deadline, "{text:?} was not said: {output}\n{}", self.errors());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// What the process wrote to standard error.
    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap_or_default()
    }

    async fn try_client(&self) -> Result<kube::Client, Box<dyn std::error::Error>> {
        client_of(&self.kubeconfig()).await
    }

    pub(crate) async fn client(&self) -> kube::Client {
        self.try_client().await.unwrap()
    }

    pub(crate) async fn pods(&self) -> Api<Pod> {
        Api::default_namespaced(self.client().await)
    }

    /// Creates a pod from its manifest, once the namespace's service account exists.
    pub(crate) async fn create_pod(&self, manifest: serde_json::Value) -> Pod {
        let pod: Pod = serde_json::from_value(manifest).unwrap();
        let pods = self.pods().await;
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match pods.create(&PostParams::default(), &pod).await {
                Ok(made) => return made,
                // The default service account may not exist yet.
                Err(kube::Error::Api(status))
                    if status.code == 403
                        && status.message.contains("serviceaccount")
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(error) => panic!("creating the pod: {error}"),
            }
        }
    }

    /// Waits until a pod is in the wanted state; returns it.
    pub(crate) async fn wait_for(&self, name: &str, wanted: impl Fn(&Pod) -> bool) -> Pod {
        let pods = self.pods().await;
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let pod = pods.get_opt(name).await.unwrap();
            if let Some(pod) = &pod
                && wanted(pod)
            {
                return pod.clone();
            }
            assert!(
                Instant::now() < deadline,
                "pod {name} is not as wanted: {}\n{}",
                serde_json::to_string_pretty(&pod.map(|p| (p.metadata, p.status))).unwrap(),
                self.errors()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn wait_for_phase(&self, name: &str, phase: &str) -> Pod {
        self.wait_for(name, |pod| phase_of(pod) == phase).await
    }

    /// Kills the process, as a power failure would.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Asks the process to stop and waits; returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        let mut process = self.process.take().unwrap();
        let pid = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(status) = process.try_wait().unwrap() {
                return status.code();
            }
            if Instant::now() > deadline {
                process.kill().unwrap();
                panic!("did not stop in time: {}", self.errors());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Cluster {
    /// Stops it in order, so that its route is removed too; after a failed test it is killed.
    fn drop(&mut self) {
        if self.process.is_none() || std::thread::panicking() {
            return self.kill();
        }
        self.stop();
    }
}

pub(crate) async fn client_of(kubeconfig: &Path) -> Result<kube::Client, Box<dyn std::error::Error>> {
    Ok(kube::Client::try_from(config_of(kubeconfig).await?)?)
}

pub(crate) async fn config_of(kubeconfig: &Path) -> Result<kube::Config, Box<dyn std::error::Error>> {
    // The first test installs it for the process.
    drop(sampan_http::tls::provider().install_default());
    let config = Kubeconfig::read_from(kubeconfig)?;
    Ok(kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?)
}

pub(crate) fn phase_of(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True")
}

pub(crate) fn restarts_of(pod: &Pod) -> i32 {
    let statuses = pod.status.as_ref().and_then(|s| s.container_statuses.as_deref()).unwrap_or_default();
    statuses.first().map_or(0, |status| status.restart_count)
}
