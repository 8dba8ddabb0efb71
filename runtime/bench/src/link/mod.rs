//! The links between agents and a server: their traffic, and their cost to the server.

pub(crate) mod agents;
pub(crate) mod as_node;
mod hollow;
pub(crate) mod sites;
pub(crate) mod traffic;

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::application::nodes::{Member, client};
use crate::faults::lab::{Lab, Machine};
use crate::node::BenchError;
use crate::process::token;

/// A machine for a server without a node.
struct Site {
    sampan: PathBuf,
    machine: Machine,
    lab: Lab,
    directory: TempDir,
}

fn failed(error: impl ToString) -> BenchError {
    BenchError::Failed(error.to_string())
}

impl Site {
    fn new(sampan: &Path) -> Result<Self, BenchError> {
        let mut lab = Lab::new()?;
        let machine = lab.machine()?;
        Ok(Self { sampan: std::path::absolute(sampan)?, machine, lab, directory: tempfile::tempdir()? })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn address(&self) -> String {
        format!("{}:6443", self.machine.address)
    }

    fn url(&self) -> String {
        format!("https://{}", self.address())
    }

    fn start(&self, machine: &Machine, role: &str, name: &str, more: &[&str]) -> Result<Member, BenchError> {
        let data = self.file(name).display().to_string();
        let common = [role, "--node-name", name, "--data-dir", &data, "--container-runtime-endpoint=none"];
        let log = self.file(&format!("{name}.log"));
        Member::start(&self.sampan, &machine.namespace, &[&common, more].concat(), &log)
    }

    /// Starts the server, with pod addresses for 4,096 nodes.
    fn start_server(&self) -> Result<Member, BenchError> {
        let kubeconfig = format!("--write-kubeconfig={}", self.file("kubeconfig").display());
        self.start(
            &self.machine,
            "server",
            "server",
            &["--disable-agent", "--cluster-cidr=10.128.0.0/12", &kubeconfig],
        )
    }

    /// Runs a command of sampan on the server's machine, in this site's directory; returns its output.
    fn command(&self, arguments: &[&str]) -> Result<String, BenchError> {
        let (directory, sampan) =
            (self.directory.path().display().to_string(), self.sampan.display().to_string());
        let there = ["netns", "exec", &self.machine.namespace, "env", "-C", &directory, &sampan];
        crate::process::run("ip", &[&there, arguments].concat())
    }

    /// Waits for the server; returns an administrator's client, and a token for agents.
    async fn access(&self) -> Result<(kube::Client, String), BenchError> {
        let client = client(&self.file("kubeconfig"), &self.url()).await?;
        let accounts =
            kube::Api::<k8s_openapi::api::core::v1::ServiceAccount>::default_namespaced(client.clone());
        until("the server's start", async || accounts.get("default").await.is_ok()).await?;
        let token = token(&self.sampan, &self.file("server"), "agent", Some(&self.machine.namespace))?;
        Ok((client, token))
    }
}

/// Waits up to five minutes for a condition.
async fn until(what: &str, is_done: impl AsyncFn() -> bool) -> Result<(), BenchError> {
    let begun = std::time::Instant::now();
    while !is_done().await {
        if begun.elapsed().as_secs() > 300 {
            return Err(failed(format!("timed out waiting for {what}")));
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    Ok(())
}
