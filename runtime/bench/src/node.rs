//! A `sampan` process to measure.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, ListParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::{Value, json};

/// Why a benchmark could not be run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("I/O error")]
    Io(#[from] std::io::Error),
    #[error("the API request failed")]
    Api(#[from] kube::Error),
    #[error("the kubeconfig is not usable")]
    Config(#[from] kube::config::KubeconfigError),
    #[error("HTTP failed")]
    Http(#[from] hyper::Error),
    #[error("the store cannot be reached")]
    Unreachable(#[from] tonic::transport::Error),
    #[error("the store refused the request")]
    Refused(#[from] Box<tonic::Status>),
    #[error("{0}")]
    Failed(String),
}

/// The guest that does what its arguments say.
pub(crate) const TEST_GUEST: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/testguest-core.wasm");
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A running process with its data directory.
pub(crate) struct NodeProcess {
    child: Child,
    data: PathBuf,
}

impl NodeProcess {
    /// Starts `sampan dev` on `data`; returns at once.
    pub(crate) fn spawn(sampan: &Path, data: &Path, max_pods: usize) -> Result<Self, BenchError> {
        Self::spawn_with(sampan, data, &["--max-pods", &max_pods.to_string()])
    }

    /// Starts a cluster without a node, and waits until it accepts pods.
    pub(crate) async fn control_plane(sampan: &Path, data: &Path, more: &[&str]) -> Result<Self, BenchError> {
        // The heartbeats of hollow nodes share one client with the load, and fall behind.
        let node = Self::spawn_with(
            sampan,
            data,
            &[&["--disable-agent", "--node-monitor-grace-period=10m"], more].concat(),
        )?;
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if data.join("kubeconfig.yaml").exists() && node.wait_account().await.is_ok() {
                return Ok(node);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(BenchError::Failed("the control plane did not start".to_owned()))
    }

    pub(crate) fn spawn_with(sampan: &Path, data: &Path, arguments: &[&str]) -> Result<Self, BenchError> {
        Self::spawn_as("dev", sampan, data, arguments)
    }

    /// Starts `sampan dev` or `sampan server`.
    pub(crate) fn spawn_as(
        command: &str,
        sampan: &Path,
        data: &Path,
        arguments: &[&str],
    ) -> Result<Self, BenchError> {
        // The kubeconfig of an earlier run would have an old port.
        drop(std::fs::remove_file(data.join("kubeconfig.yaml")));
        let child = Command::new(sampan)
            .arg(command)
            .arg("--write-kubeconfig")
            .arg(data.join("kubeconfig.yaml"))
            .arg("--data-dir")
            .arg(data)
            .args(["--https-listen-port", "0", "--node-name", "bench", "--cluster-cidr", "10.240.0.0/16"])
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()?;
        Ok(Self { child, data: data.to_owned() })
    }

    /// Starts `examples/appliance` on a directory with its factory bundle.
    pub(crate) fn spawn_appliance(appliance: &Path, device: &Path) -> Result<Self, BenchError> {
        let child = Command::new(appliance)
            .arg(device)
            .args(["https-listen-port=0", "ingress-http-port=0", "ingress-https-port=0"])
            .args(["kubelet-port=0", "node-name=bench", "cluster-cidr=10.240.0.0/16"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        Ok(Self { child, data: device.join("data") })
    }

    /// Starts a node and waits until it is Ready and the default service account exists.
    pub(crate) async fn ready(sampan: &Path, data: &Path, max_pods: usize) -> Result<Self, BenchError> {
        let mut node = Self::spawn(sampan, data, max_pods)?;
        node.wait_ready().await?;
        node.wait_account().await?;
        Ok(node)
    }

    /// Waits until pods can be created in the default namespace.
    pub(crate) async fn wait_account(&self) -> Result<(), BenchError> {
        let client = self.client().await?;
        let accounts = Api::<k8s_openapi::api::core::v1::ServiceAccount>::default_namespaced(client);
        let deadline = Instant::now() + START_TIMEOUT;
        while accounts.get_opt("default").await?.is_none() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Waits until the node object is Ready.
    pub(crate) async fn wait_ready(&mut self) -> Result<(), BenchError> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait()? {
                return Err(BenchError::Failed(format!("sampan ended with {status}")));
            }
            if self.is_ready().await {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Err(BenchError::Failed("the node did not become ready".to_owned()))
    }

    async fn is_ready(&self) -> bool {
        if !self.data.join("kubeconfig.yaml").exists() {
            return false;
        }
        let Ok(client) = self.client().await else { return false };
        let Ok(nodes) = Api::<Node>::all(client).list(&ListParams::default()).await else { return false };
        nodes.items.iter().any(|node| {
            let conditions = node.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
            conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True")
        })
    }

    pub(crate) async fn client(&self) -> Result<kube::Client, BenchError> {
        Ok(kube::Client::try_from(self.config().await?)?)
    }

    pub(crate) async fn config(&self) -> Result<kube::Config, BenchError> {
        let config = Kubeconfig::read_from(self.data.join("kubeconfig.yaml"))?;
        Ok(kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Resident memory in bytes.
    pub(crate) fn resident(&self) -> Result<u64, BenchError> {
        crate::process::resident(self.child.id())
    }

    /// Resident memory that no file backs, in bytes.
    pub(crate) fn anonymous(&self) -> Result<u64, BenchError> {
        crate::process::memory(self.child.id(), "RssAnon:")
    }

    /// CPU time used so far, user and system.
    pub(crate) fn cpu(&self) -> Result<Duration, BenchError> {
        crate::process::cpu(self.child.id())
    }

    /// Asks the process to stop and waits.
    pub(crate) fn stop(mut self) -> Result<(), BenchError> {
        // The appliance stops at the end of its input instead.
        if self.child.stdin.take().is_none() {
            crate::process::signal(&self.child, rustix::process::Signal::TERM)?;
        }
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Creates an HTTP pod.
pub(crate) async fn create_http_pod(pods: &Api<Pod>, name: &str) -> Result<(), BenchError> {
    let pod = json!({
        "metadata": {"name": name},
        "spec": {
            "automountServiceAccountToken": false,
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": "sampan/hello-http", "ports": [{"containerPort": 8080}]}],
        },
    });
    create_pod(pods, pod).await
}

/// Creates a pod from its JSON form.
pub(crate) async fn create_pod(pods: &Api<Pod>, pod: Value) -> Result<(), BenchError> {
    let pod: Pod = serde_json::from_value(pod).map_err(|error| BenchError::Failed(error.to_string()))?;
    pods.create(&PostParams::default(), &pod).await?;
    Ok(())
}
