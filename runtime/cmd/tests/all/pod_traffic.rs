//! Pods and services reach each other by their cluster addresses, on the Linux side and on the portable side.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use kube::api::LogParams;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::{Cluster, TEST_TIMEOUT, is_ready, phase_of, sampan};
use crate::inside::exec;
use crate::privileges::Privileges;
use crate::request::Request;

const APPLICATION: &str = "
apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  containers:
  - {name: tcp, image: test/guest, args: [tcp-echo, '0.0.0.0:7007'], readinessProbe: {tcpSocket: {port: 7007}, periodSeconds: 1}}
  - {name: udp, image: test/guest, args: [udp-echo, '0.0.0.0:7007']}
  - {name: web, image: sampan/hello-http}
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec:
  selector: {app: echo}
  ports:
  - {name: stream, port: 7000, targetPort: 7007}
  - {name: datagrams, port: 7000, targetPort: 7007, protocol: UDP}
  - {name: http, port: 8000, targetPort: 8080}
";

/// Starts a cluster with the application; `environment` is a shell command.
async fn start(environment: &str) -> (Cluster, tempfile::TempDir) {
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("echo.yaml"), APPLICATION).unwrap();
    let mut cluster = Cluster::new(Privileges::usual(), &[files.path().to_str().unwrap()]);
    cluster.limits = Some(environment.to_owned());
    cluster.directory.assign_loopback_ranges();
    let guest = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/testguest.wasm");
    let imported =
        sampan().args(["image", "import", "-d"]).arg(cluster.data_dir()).args(["test/guest", guest]).status();
    assert!(imported.unwrap().success());
    cluster.resume().await;
    cluster.said("  http://").await;
    (cluster, files)
}

async fn logs(cluster: &Cluster, pod: &str, container: &str) -> String {
    let parameters = LogParams { container: Some(container.to_owned()), ..LogParams::default() };
    cluster.pods().await.logs(pod, &parameters).await.unwrap()
}

/// Runs the guest in a new pod. Returns the pod's address and the guest's output.
async fn run(cluster: &Cluster, name: &str, line: &str) -> (String, String) {
    let arguments: Vec<&str> = line.split(' ').collect();
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "test/guest", "args": arguments}]});
    cluster.create_pod(json!({"metadata": {"name": name}, "spec": spec})).await;
    let ended = cluster.wait_for(name, |pod| ["Succeeded", "Failed"].contains(&phase_of(pod))).await;
    (ended.status.unwrap().pod_ip.unwrap(), logs(cluster, name, "c").await)
}

/// Returns the address of the application's pod.
async fn pods_reach_each_other(cluster: &Cluster) -> String {
    let server = cluster.wait_for("echo", is_ready).await.status.unwrap().pod_ip.unwrap();
    let line = format!(
        "tcp-send {server}:7007 a then tcp-send echo:7000 b then udp-send {server}:7007 c then udp-send echo:7000 d"
    );
    let (client, output) = run(cluster, "client", &line).await;
    assert_eq!(output, "a\nb\nc\nd\n");
    let seen = logs(cluster, "echo", "tcp").await;
    assert!(seen.starts_with(&format!("listening on {server}:7007\n")), "{seen}");
    assert_eq!(seen.matches(&format!("connection from {client}\n")).count(), 2, "{seen}");
    let (_, output) = run(cluster, "closed", &format!("tcp-send {server}:7008 a")).await;
    assert!(output.to_lowercase().contains("refused"), "{output}");

    // A pod has the same port as another one, and its loopback address is not the machine's.
    let (own, output) = run(cluster, "twin", "tcp-echo 0.0.0.0:7007 0 then tcp-echo 0.0.0.0:7007 0").await;
    assert_eq!(output, format!("listening on {own}:7007\n").repeat(2));
    let machine = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (_, output) = run(cluster, "local", &format!("tcp-send {} a", machine.local_addr().unwrap())).await;
    assert!(output.to_lowercase().contains("refused"), "{output}");
    loopback_ports_are_private(cluster).await;
    server
}

async fn loopback_ports_are_private(cluster: &Cluster) {
    let containers = json!([
        {"name": "tcp", "image": "test/guest", "command": ["guest", "tcp-echo", "127.0.0.1:7009"]},
        {"name": "udp", "image": "test/guest", "command": ["guest", "udp-echo", "127.0.0.1:7009"]},
    ]);
    cluster.create_pod(json!({"metadata": {"name": "p"}, "spec": {"containers": containers}})).await;
    let address = cluster.wait_for("p", is_ready).await.status.unwrap().pod_ip.unwrap();
    let pods = cluster.pods().await;
    for kind in ["tcp", "udp"] {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !logs(cluster, "p", kind).await.contains("listening on 127.0.0.1:7009") {
            assert!(Instant::now() < deadline, "the {kind} server listens");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let command = ["guest", &format!("{kind}-send"), "127.0.0.1:7009", "a"];
        assert_eq!(exec(&pods, kind, &command, b"").await.0, b"a\n", "{kind}");
    }

    let (_, output) = run(cluster, "visitor", &format!("tcp-send {address}:7009 a")).await;
    assert!(output.to_lowercase().contains("refused"), "{output}");

    let mut forwarder = pods.portforward("p", &[7009]).await.unwrap();
    let mut forwarded = forwarder.take_stream(7009).unwrap();
    forwarded.write_u8(7).await.unwrap();
    assert_eq!(forwarded.read_u8().await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_reach_each_other_on_loopback_addresses() {
    pods_reach_each_other(&start("unset SAMPAN_PORTABLE").await.0).await;
}

/// The local address that the cluster has printed for a port of the service.
fn printed(output: &str, port: &str) -> String {
    let line = output
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix(&format!("service default/echo, port {port}: ")));
    line.unwrap_or_else(|| panic!("{output}")).to_owned()
}

fn echo(address: &str) -> std::io::Result<String> {
    let (mut stream, mut echoed) = (TcpStream::connect(address)?, String::new());
    stream.write_all(b"again")?;
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_string(&mut echoed).map(|_| echoed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_portable_side_needs_only_localhost_and_keeps_the_ports_of_services() {
    let (mut cluster, _files) = start("export SAMPAN_PORTABLE=1").await;
    let server = pods_reach_each_other(&cluster).await;
    assert!(TcpStream::connect((server.as_str(), 7007)).is_err(), "no socket has the pod's address");

    let output = cluster.said("  http://127.0.0.1:").await;
    let [stream, datagrams, web] = ["7000/TCP", "7000/UDP", "8000/TCP"].map(|port| printed(&output, port));
    assert!(output.contains(&format!("  http://{web}/\n")), "{output}");
    assert_eq!(Request::get(&format!("http://{web}/healthz")).send().await, Ok((200, "ok\n".to_owned())));
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    client.send_to(b"x", &datagrams).unwrap();
    assert_eq!(client.recv_from(&mut [0; 9]).unwrap(), (1, datagrams.parse().unwrap()));
    let proxied =
        http::Request::get("/api/v1/namespaces/default/services/echo:8000/proxy/healthz").body(Vec::new());
    assert_eq!(cluster.client().await.request_text(proxied.unwrap()).await.unwrap(), "ok\n");

    cluster.kill();
    cluster.resume().await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while echo(&stream).ok().as_deref() != Some("again") {
        assert!(Instant::now() < deadline, "{}", cluster.errors());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let policy =
        json!({"metadata": {"name": "none"}, "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
    let create = http::Request::post("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies")
        .header("content-type", "application/json")
        .body(policy.to_string().into_bytes());
    cluster.client().await.request_text(create.unwrap()).await.unwrap();
    for attempt in 0.. {
        if !run(&cluster, &format!("denied-{attempt}"), "tcp-send echo:7000 passed")
            .await
            .1
            .starts_with("passed")
        {
            break;
        }
        assert!(Instant::now() < deadline, "the policy has no effect");
    }
    assert_eq!(echo(&stream).unwrap(), "again", "policies do not apply to the machine itself");
}
