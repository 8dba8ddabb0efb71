//! A server with its node and two agents, each in a network namespace of its own: the time from a pod's
//! readiness until requests to its service succeed on every machine.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use kube::Client;
use kube::api::{Api, ListParams};
use kube::config::{KubeConfigOptions, Kubeconfig};

use super::{ROLLOUT_TIMEOUT, ROUNDS, deploy, expose, first_ready, remove};
use crate::faults::lab::{Lab, Machine};
use crate::node::BenchError;
use crate::process::{terminate, token};
use crate::report::{millis, percentile, row};

const AGENTS: usize = 2;

/// A process on one of the machines.
pub(crate) struct Member(Option<Child>);

impl Member {
    pub(crate) fn start(
        program: &Path,
        namespace: &str,
        arguments: &[&str],
        log: &Path,
    ) -> Result<Self, BenchError> {
        let log = File::create(log)?;
        let child = Command::new("ip")
            .args(["netns", "exec", namespace])
            .arg(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self(Some(child)))
    }

    /// CPU time used so far.
    pub(crate) fn cpu(&self) -> Result<Duration, BenchError> {
        crate::process::cpu(self.0.as_ref().map_or(0, Child::id))
    }

    /// Resident memory in bytes, without the program's code.
    pub(crate) fn allocated(&self) -> Result<u64, BenchError> {
        crate::process::memory(self.0.as_ref().map_or(0, Child::id), "RssAnon:")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.0.take().map(|child| terminate(child, Duration::from_secs(15))));
    }
}

pub(crate) async fn run(sampan: &Path) -> Result<(), BenchError> {
    let directory = tempfile::tempdir()?;
    let sampan = std::path::absolute(sampan)?;
    let mut lab = Lab::new()?;
    let mut machines = vec![lab.machine()?];
    let data = directory.path().join("server");
    let kubeconfig = directory.path().join("kubeconfig.yaml");
    let (text, config) = (data.display().to_string(), kubeconfig.display().to_string());
    let server = ["server", "--data-dir", &text, "--node-name", "m0", "--write-kubeconfig", &config];
    let logs = directory.path();
    let mut members = Vec::new();
    for machine in &machines {
        members.push(Member::start(&sampan, &machine.namespace, &server, &logs.join("m0.log"))?);
    }
    let address = machines.first().map(|machine| machine.address.clone()).unwrap_or_default();
    let url = format!("https://{address}:6443");
    let client = client(&kubeconfig, &url).await?;
    wait_nodes(&client, 1).await?;
    for number in 1..=AGENTS {
        let machine = lab.machine()?;
        let namespace = machines.first().map(|machine| machine.namespace.as_str());
        let token = token(&sampan, &data, "agent", namespace)?;
        let (name, own) = (format!("m{number}"), directory.path().join(format!("agent-{number}")));
        let own = own.display().to_string();
        let agent = ["agent", "--server", &url, "--token", &token, "--data-dir", &own, "--node-name", &name];
        members.push(Member::start(&sampan, &machine.namespace, &agent, &logs.join(format!("{name}.log")))?);
        machines.push(machine);
    }
    wait_nodes(&client, AGENTS + 1).await?;
    let measured = measure(&client, &machines).await;
    // Processes must end before their network namespaces are removed.
    drop(members);
    measured
}

async fn measure(client: &Client, machines: &[Machine]) -> Result<(), BenchError> {
    let mut times = Vec::new();
    for round in 0..ROUNDS * 2 {
        let name = format!("everywhere-{round}");
        let address = expose(client, &name).await?;
        let ready = tokio::spawn(first_ready(client.clone(), name.clone()));
        let answers: Vec<_> = machines
            .iter()
            .map(|machine| machine.namespace.clone())
            .map(|namespace| tokio::task::spawn_blocking(move || first_answer_on(&namespace, address)))
            .collect();
        deploy(client, &name, 1, None).await?;
        let joined = |error: tokio::task::JoinError| BenchError::Failed(error.to_string());
        let ready = ready.await.map_err(joined)??;
        for answer in answers {
            times.push(answer.await.map_err(joined)??.saturating_duration_since(ready));
        }
        remove(client, &name).await?;
    }
    let what = |share| format!("pod ready to responses through its service on each of 3 machines, {share}");
    row(&what("p50"), millis(percentile(&mut times, 0.5)), "100 ms");
    row(&what("most"), millis(percentile(&mut times, 1.0)), "100 ms");
    Ok(())
}

/// A client of the server at `url`: the server's kubeconfig has an address that is valid on its machine only.
pub(crate) async fn client(kubeconfig: &Path, url: &str) -> Result<Client, BenchError> {
    let begin = Instant::now();
    while !kubeconfig.exists() {
        if begin.elapsed() > Duration::from_secs(60) {
            return Err(BenchError::Failed("the server wrote no kubeconfig".to_owned()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let config = Kubeconfig::read_from(kubeconfig)?;
    let mut config = kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?;
    config.cluster_url = url.parse().map_err(|_| BenchError::Failed(format!("invalid address {url}")))?;
    Ok(Client::try_from(config)?)
}

pub(crate) async fn wait_nodes(client: &Client, wanted: usize) -> Result<(), BenchError> {
    let nodes: Api<Node> = Api::all(client.clone());
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(60) {
        let listed = nodes.list(&ListParams::default()).await.map(|list| list.items).unwrap_or_default();
        let is_ready = |node: &&Node| {
            let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
            conditions.into_iter().flatten().any(|c| c.type_ == "Ready" && c.status == "True")
        };
        if listed.iter().filter(is_ready).count() == wanted {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(BenchError::Failed(format!("{wanted} nodes did not become ready")))
}

/// Sends requests from a machine until one succeeds.
pub(crate) fn first_answer_on(namespace: &str, address: SocketAddr) -> Result<Instant, BenchError> {
    first_answer_of_host(namespace, address, "bench")
}

/// The same with this `Host` header. Runs on a thread that enters the machine's namespace.
pub(crate) fn first_answer_of_host(
    namespace: &str,
    address: SocketAddr,
    host: &str,
) -> Result<Instant, BenchError> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    let namespace = File::open(format!("/run/netns/{namespace}"))?;
    let request = format!("GET /healthz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let ask = move || {
        let network = Some(LinkNameSpaceType::Network);
        move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), network)
            .map_err(std::io::Error::from)?;
        let begin = Instant::now();
        while begin.elapsed() < ROLLOUT_TIMEOUT {
            if probe_server(address, &request).is_ok_and(|answered| answered) {
                return Ok(Instant::now());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Err(BenchError::Failed(format!("no response with status 200 from {address}")))
    };
    // A thread of its own, because it cannot leave the namespace.
    std::thread::spawn(ask).join().map_err(|_| BenchError::Failed("a client failed".to_owned()))?
}

fn probe_server(address: SocketAddr, request: &str) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(request.as_bytes())?;
    let mut head = [0; 12];
    stream.read_exact(&mut head)?;
    Ok(&head == b"HTTP/1.1 200")
}
