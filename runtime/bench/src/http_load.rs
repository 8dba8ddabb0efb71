//! The time of the first request to an idle HTTP pod, and the load that other sections put on such a pod.
//! The guest reads no files for the requested path, so only HTTP and the guest are measured.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use tokio::net::TcpStream;

use crate::node::{BenchError, NodeProcess, create_http_pod};
use crate::report::{percentile, row};

const CONNECTIONS: usize = 16;
const ROUND: Duration = Duration::from_secs(4);
/// How many idle pods get a first request.
const IDLE_PODS: usize = 31;
/// A pause after which a pod has no instance any more: a node keeps an idle one for ten seconds.
const IDLE: Duration = Duration::from_secs(12);

pub(crate) async fn run(sampan: &Path) -> Result<(), BenchError> {
    let directory = tempfile::tempdir()?;
    let node = NodeProcess::ready(sampan, &directory.path().join("data"), 250).await?;
    let pods: Api<Pod> = Api::default_namespaced(node.client().await?);
    first_requests(&pods).await?;
    node.stop()
}

/// Measures connection and request together, at pods that have no instance.
async fn first_requests(pods: &Api<Pod>) -> Result<(), BenchError> {
    let mut addresses = Vec::new();
    for number in 0..IDLE_PODS {
        let name = format!("idle-{number}");
        create_http_pod(pods, &name).await?;
        addresses.push(wait_for_address(pods, &name).await?);
    }
    for what in ["a new HTTP pod", "an HTTP pod whose idle instance has ended"] {
        tokio::time::sleep(IDLE).await;
        let mut times = Vec::new();
        for address in &addresses {
            let begin = Instant::now();
            request(&mut connect(*address).await?).await?;
            times.push(begin.elapsed());
            // The node's threads go to sleep again.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let time = format!("{:.2} ms", percentile(&mut times, 0.5).as_secs_f64() * 1000.0);
        row(&format!("first request to {what}, with its connection, p50"), time, "1 ms");
    }
    Ok(())
}

pub(crate) async fn wait_for_address(pods: &Api<Pod>, name: &str) -> Result<SocketAddr, BenchError> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        let status = pods.get(name).await?.status.unwrap_or_default();
        if status.phase.as_deref() == Some("Running")
            && let Some(Ok(address)) = status.pod_ip.map(|ip| ip.parse())
        {
            return Ok(SocketAddr::new(address, 8080));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(BenchError::Failed("the HTTP pod did not run".to_owned()))
}

/// Sends requests on all connections for a round; returns the time of each.
pub(crate) async fn load(address: SocketAddr) -> Result<Vec<Duration>, BenchError> {
    let mut connections = tokio::task::JoinSet::new();
    for _ in 0..CONNECTIONS {
        connections.spawn(one_connection(address));
    }
    let mut times = Vec::new();
    while let Some(connection) = connections.join_next().await {
        times.extend(connection.map_err(|error| BenchError::Failed(error.to_string()))??);
    }
    Ok(times)
}

/// Sends requests one after the other for a round; returns the time of each.
pub(crate) async fn one_connection(address: SocketAddr) -> Result<Vec<Duration>, BenchError> {
    let (mut sender, mut times) = (connect(address).await?, Vec::new());
    let end = Instant::now() + ROUND;
    while Instant::now() < end {
        let begin = Instant::now();
        request(&mut sender).await?;
        times.push(begin.elapsed());
    }
    Ok(times)
}

async fn connect(address: SocketAddr) -> Result<SendRequest<Full<Bytes>>, BenchError> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Sends a request, and reads its response.
async fn request(sender: &mut SendRequest<Full<Bytes>>) -> Result<(), BenchError> {
    let request = http::Request::get("/healthz")
        .header("host", "bench")
        .body(Full::<Bytes>::default())
        .map_err(|error| BenchError::Failed(error.to_string()))?;
    sender.ready().await?;
    let response = sender.send_request(request).await?;
    if response.status() != http::StatusCode::OK {
        return Err(BenchError::Failed(format!("unexpected response status {}", response.status())));
    }
    response.into_body().collect().await?;
    Ok(())
}
