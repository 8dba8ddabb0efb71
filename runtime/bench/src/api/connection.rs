//! One HTTP/2 connection for all requests, as Go's clients have. Answers are not parsed, so that the client takes
//! little of the CPU that it shares with the server.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::ConfigExt;
use tokio::net::TcpStream;

use crate::node::BenchError;

/// A request in the namespace `default`.
pub(super) struct Call {
    pub(super) method: &'static str,
    pub(super) path: String,
    /// The type of the body if there is one, else that of the answer.
    pub(super) media_type: &'static str,
    pub(super) body: String,
}

impl Call {
    pub(super) fn get(path: impl Into<String>) -> Self {
        Self { method: "GET", path: path.into(), media_type: "application/json", body: String::new() }
    }

    pub(super) fn post(path: &str, body: &serde_json::Value) -> Self {
        Self { method: "POST", body: body.to_string(), ..Self::get(path) }
    }
}

#[derive(Clone)]
pub(super) struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    /// Connects to a server on this machine, with the client certificate of `config`.
    pub(super) async fn open(config: &kube::Config) -> Result<Self, BenchError> {
        let mut tls = config.rustls_client_config()?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let socket = TcpStream::connect(("127.0.0.1", config.cluster_url.port_u16().unwrap_or(443))).await?;
        socket.set_nodelay(true)?;
        let stream = tokio_rustls::TlsConnector::from(Arc::new(tls))
            .connect(socket.peer_addr()?.ip().into(), socket)
            .await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Sends a request that must succeed, and returns the body of its answer.
    pub(super) async fn send(&self, call: Call) -> Result<Incoming, BenchError> {
        let request = Request::builder()
            .method(call.method)
            .uri(format!("https://127.0.0.1/api/v1/namespaces/default/{}", call.path))
            .header(if call.body.is_empty() { "accept" } else { "content-type" }, call.media_type)
            .body(call.body.into())
            .map_err(|error| BenchError::Failed(error.to_string()))?;
        let response = self.0.clone().send_request(request).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let text = response.into_body().collect().await?.to_bytes();
        Err(BenchError::Failed(format!("{} {}: {}", call.method, call.path, String::from_utf8_lossy(&text))))
    }

    /// The same, and reads the answer to its end.
    pub(super) async fn call(&self, call: Call) -> Result<(), BenchError> {
        let mut body = self.send(call).await?;
        while body.frame().await.transpose()?.is_some() {}
        Ok(())
    }
}
