//! rootlesskit's API, by which a port of the machine's 127.0.0.1 is forwarded into the namespace.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use sampan_network::service::Protocol;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// The API at a socket.
#[derive(Clone, Debug)]
pub(super) struct PortApi(pub(super) PathBuf);

impl PortApi {
    /// Forwards a port of the machine to an address in the namespace. Returns the ID for [`PortApi::remove`].
    pub(super) async fn add(&self, protocol: Protocol, port: u16, target: SocketAddr) -> io::Result<u64> {
        let spec = json!({
            "proto": protocol.to_string().to_lowercase(),
            "parentIP": "127.0.0.1",
            "parentPort": port,
            "childIP": target.ip(),
            "childPort": target.port(),
        });
        let added = self.request("POST /v1/ports", &spec.to_string()).await?;
        added
            .get("id")
            .and_then(Value::as_u64)
            .ok_or_else(|| io::Error::other("rootlesskit has returned no ID"))
    }

    pub(super) async fn remove(&self, id: u64) {
        if let Err(error) = self.request(&format!("DELETE /v1/ports/{id}"), "").await {
            tracing::warn!(%error, "failed to close a port of the machine");
        }
    }

    /// With HTTP/1.0, the response's body is all that follows its head.
    async fn request(&self, line: &str, body: &str) -> io::Result<Value> {
        let exchange = async {
            let mut stream = UnixStream::connect(&self.0).await?;
            let request = format!("{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(request.as_bytes()).await?;
            sampan_util::bounded::read_to_end_async(stream, MAX_RESPONSE_BYTES).await
        };
        let response = tokio::time::timeout(TIMEOUT, exchange).await??;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let body: Value = serde_json::from_str(body).unwrap_or_default();
        if head.split(' ').nth(1).is_some_and(|status| status.starts_with('2')) {
            return Ok(body);
        }
        Err(io::Error::other(body.get("message").and_then(Value::as_str).unwrap_or(head).to_owned()))
    }
}
