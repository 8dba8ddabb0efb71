//! Sends requests with the key of a stopped agent, over a node's own kind of connection but without the agent's checks.
//! `.ci/network/fleet-scenario` shows with it what a node's key may read and reach.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use sampan_tunnel::streams::{self, StreamRequest};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::agents::Agent;
use super::failed;
use crate::node::BenchError;

/// The time limit for connecting, and for each request.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Prints a line for each request: the request, `=>`, and its result.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The agent's data directory
    #[arg(long)]
    data_dir: PathBuf,
    /// A server of its cluster, as HOST:PORT
    #[arg(long)]
    server: String,
    /// `METHOD PATH [MERGE-PATCH]` for the API, or `CONNECT NODE ADDRESS:PORT` for an HTTP request to a pod
    requests: Vec<String>,
}

pub(crate) async fn run(options: &Options) -> Result<(), BenchError> {
    let joined = sampan_join::joined(&options.data_dir.join("tls")).map_err(failed)?;
    let joined = joined.ok_or_else(|| failed("the agent has not joined a cluster"))?;
    let (stop, directory) = (CancellationToken::new(), tempfile::tempdir()?);
    let _stopping = stop.clone().drop_guard();
    let connecting =
        Agent::connect(&joined, options.server.clone(), directory.path().into(), "metered", &stop);
    let agent = timeout(TIMEOUT, Box::pin(connecting)).await.map_err(failed)??;
    for request in &options.requests {
        let result = timeout(TIMEOUT, Box::pin(send(&agent, request))).await.map_err(failed)??;
        println!("{request} => {}", result.replace(['\r', '\n'], " "));
    }
    Ok(())
}

async fn send(agent: &Agent, request: &str) -> Result<String, BenchError> {
    match request.splitn(3, ' ').collect::<Vec<_>>().as_slice() {
        ["CONNECT", node, address] => {
            connect(
                agent,
                StreamRequest::Tcp { node: (*node).to_owned(), to: address.parse().map_err(failed)? },
            )
            .await
        }
        [method, path, patch @ ..] => {
            let request = Request::builder().method(*method).uri(*path);
            let request = request.header("content-type", "application/merge-patch+json");
            let request = request.body(Full::new(Bytes::from(patch.concat()))).map_err(failed)?;
            let (head, body) = agent.api.request(request).await.map_err(failed)?.into_parts();
            let body = body.collect().await.map_err(failed)?.to_bytes();
            Ok(format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body)))
        }
        _ => Err(failed(format!("invalid request {request:?}"))),
    }
}

/// The status line of the pod's response, or the kind and the message of the server's refusal.
async fn connect(agent: &Agent, request: StreamRequest) -> Result<String, BenchError> {
    let connection = agent.link.connection().ok_or_else(|| failed("the server has closed the connection"))?;
    let mut stream = match streams::ask(&connection, &request).await {
        Ok(stream) => stream,
        Err(refusal) => return Ok(format!("{:?}: {refusal}", refusal.kind)),
    };
    stream.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n").await?;
    stream.flush().await?;
    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status).await?;
    Ok(status)
}
