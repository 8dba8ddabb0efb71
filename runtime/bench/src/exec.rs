//! Commands in a running pod: how long `true` takes, and how fast files are copied in and out as `kubectl cp` does
//! it, with `tar` in the container.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use http::Request;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::client::Body;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::node::{BenchError, NodeProcess, create_http_pod};
use crate::report::{millis, percentile, row};

/// How many commands are measured.
const COMMANDS: usize = 200;
/// The size of the copied file.
const BYTES: usize = 200 << 20;
/// The size of kubectl's messages.
const PIECE: usize = 32 << 10;

type Connection = WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>;

pub(crate) async fn run(sampan: &Path) -> Result<(), BenchError> {
    let directory = tempfile::tempdir()?;
    let node = NodeProcess::ready(sampan, &directory.path().join("data"), 10).await?;
    measure(&node.client().await?).await?;
    node.stop()
}

/// The same measurement on a node that is already running.
pub(crate) async fn measure(client: &kube::Client) -> Result<(), BenchError> {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    create_http_pod(&pods, "p").await?;
    wait_until_running(&pods).await?;
    for command in [&["true"][..], &["sh", "-c", "true"]] {
        // The first command compiles the program.
        time(client, command, Vec::new()).await?;
        let mut times = Vec::with_capacity(COMMANDS);
        for _ in 0..COMMANDS {
            times.push(time(client, command, Vec::new()).await?.0);
        }
        let what = format!("exec -- {}", command.join(" "));
        row(&format!("{what}, p50"), millis(percentile(&mut times, 0.5)), "20 ms");
        row(&format!("{what}, p99"), millis(percentile(&mut times, 0.99)), "—");
    }

    let archive = archive();
    let (took, _) = time(client, &["tar", "-xmf", "-", "-C", "/"], archive).await?;
    row("cp of 200 MB into a pod", rate(took), "100 MB/s");
    let (took, heard) = time(client, &["tar", "cf", "-", "/copied"], Vec::new()).await?;
    if heard < BYTES {
        return Err(BenchError::Failed(format!("only {heard} bytes came back")));
    }
    row("cp of 200 MB out of a pod", rate(took), "100 MB/s");
    Ok(())
}

fn rate(took: Duration) -> String {
    format!("{:.0} MB/s", BYTES as f64 / 1e6 / took.as_secs_f64())
}

async fn wait_until_running(pods: &Api<Pod>) -> Result<(), BenchError> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        let status = pods.get("p").await?.status;
        if status.and_then(|status| status.phase).as_deref() == Some("Running") {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Err(BenchError::Failed("the pod does not run".to_owned()))
}

/// Runs a command; returns the time that it took and the size of its output.
async fn time(
    client: &kube::Client,
    command: &[&str],
    input: Vec<Bytes>,
) -> Result<(Duration, usize), BenchError> {
    let begin = Instant::now();
    let (mut send, mut hear) = connect(client, command, !input.is_empty()).await?.split();
    let feed = async {
        for piece in input {
            send.feed(Message::Binary(piece)).await.map_err(broken)?;
        }
        send.send(Message::binary(&b"\xff\0"[..])).await.map_err(broken)
    };
    let read = async {
        let (mut heard, mut end) = (0, Vec::new());
        while let Some(Ok(message)) = hear.next().await {
            match message {
                Message::Binary(bytes) if bytes.first() == Some(&1) => heard += bytes.len() - 1,
                Message::Binary(bytes) => end.extend_from_slice(&bytes),
                _ => {}
            }
        }
        (heard, String::from_utf8_lossy(&end).into_owned())
    };
    let (fed, (heard, end)) = tokio::join!(feed, read);
    fed?;
    if !end.contains("\"Success\"") {
        return Err(BenchError::Failed(format!("{}: {end}", command.join(" "))));
    }
    Ok((begin.elapsed(), heard))
}

fn broken(error: tokio_tungstenite::tungstenite::Error) -> BenchError {
    BenchError::Failed(error.to_string())
}

async fn connect(client: &kube::Client, command: &[&str], stdin: bool) -> Result<Connection, BenchError> {
    let command: String =
        command.iter().map(|word| format!("&command={}", word.replace('/', "%2F"))).collect();
    let query = format!("stdin={stdin}&stdout=true&stderr=true{command}");
    let request = Request::get(format!("/api/v1/namespaces/default/pods/p/exec?{query}"))
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .header("sec-websocket-protocol", "v5.channel.k8s.io")
        .body(Body::empty())
        .map_err(|error| BenchError::Failed(error.to_string()))?;
    let answer = client.send(request).await?;
    if answer.status() != http::StatusCode::SWITCHING_PROTOCOLS {
        return Err(BenchError::Failed(format!("exec returned {}", answer.status())));
    }
    let connection = TokioIo::new(hyper::upgrade::on(answer).await?);
    Ok(WebSocketStream::from_raw_socket(connection, Role::Client, None).await)
}

/// A tar archive of one file, in messages for standard input.
fn archive() -> Vec<Bytes> {
    let mut archive = BytesMut::with_capacity(BYTES + 2048);
    archive.put_slice(&header());
    archive.put_bytes(7, BYTES);
    archive.put_bytes(0, 1024);
    archive.chunks(PIECE).map(|piece| [&[0], piece].concat().into()).collect()
}

/// The ustar header of the file `copied`.
fn header() -> [u8; 512] {
    let mut header = [0; 512];
    let mut put = |at: usize, text: &str| {
        for (place, byte) in header.iter_mut().skip(at).zip(text.bytes()) {
            *place = byte;
        }
    };
    put(0, "copied");
    put(100, "0000644\x000000000\x000000000\x00");
    put(124, &format!("{BYTES:011o}\x0000000000000\x00"));
    put(148, "        0");
    put(257, "ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    for (place, byte) in header.iter_mut().skip(148).zip(format!("{sum:06o}\0 ").bytes()) {
        *place = byte;
    }
    header
}
