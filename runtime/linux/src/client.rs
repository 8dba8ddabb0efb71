//! The connection to the runtime's socket, and the conversion of its errors.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use sampan_cri::RuntimeError;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::calls::{REQUEST_TIMEOUT, RuntimeVersion};
use crate::proto::containerd::events_client::EventsClient;
use crate::proto::cri::VersionRequest;
use crate::proto::cri::image_service_client::ImageServiceClient;
use crate::proto::cri::runtime_service_client::RuntimeServiceClient;
use crate::proto::tasks::tasks_client::TasksClient;

/// The largest response in bytes: a list of many containers.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The connection to the runtime's socket. It is opened when it is needed, and again after the runtime was restarted.
/// Clones share it.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    channel: Channel,
}

impl Client {
    /// A client for a socket that may not exist yet. Must be called inside a tokio runtime.
    #[must_use]
    pub fn new(socket: &Path) -> Self {
        let path = socket.to_owned();
        let connect = tower::service_fn(move |_| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        // The host is only used for a header.
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connect);
        Self { socket: socket.to_owned(), channel }
    }

    /// The path of the runtime's socket.
    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Asks the runtime for its name and version.
    ///
    /// # Errors
    /// [`RuntimeError::Unsupported`] if it does not speak the CRI.
    pub async fn version(&self) -> Result<RuntimeVersion, RuntimeError> {
        let request = VersionRequest { version: "v1".into() };
        let answer = call_with_timeout(REQUEST_TIMEOUT, "Version", self.runtime().version(request)).await?;
        let version = answer.runtime_version.trim_start_matches('v').to_owned();
        Ok(RuntimeVersion { name: answer.runtime_name, version })
    }

    pub(crate) fn runtime(&self) -> RuntimeServiceClient<Channel> {
        RuntimeServiceClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    pub(crate) fn images(&self) -> ImageServiceClient<Channel> {
        ImageServiceClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    pub(crate) fn containerd(&self) -> EventsClient<Channel> {
        EventsClient::new(self.channel.clone())
    }

    pub(crate) fn tasks(&self) -> TasksClient<Channel> {
        TasksClient::new(self.channel.clone())
    }
}

/// Waits for a response for at most `limit`. `what` names the request in errors.
pub(crate) async fn call_with_timeout<T>(
    limit: Duration,
    what: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RuntimeError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(runtime_error(what, &status)),
        Err(_) => Err(RuntimeError::TimedOut { what: format!("the container runtime: {what}") }),
    }
}

fn runtime_error(what: &str, status: &Status) -> RuntimeError {
    let why = status.message().to_owned();
    match status.code() {
        Code::NotFound => RuntimeError::NotFound { what: why },
        Code::DeadlineExceeded => RuntimeError::TimedOut { what: what.to_owned() },
        Code::Unimplemented => RuntimeError::Unsupported { why },
        Code::ResourceExhausted => RuntimeError::Exhausted { why },
        // A status with a source comes from the connection, not from the runtime.
        code if code == Code::Unavailable
            || std::error::Error::source(status).is_some()
            || is_starting(status) =>
        {
            RuntimeError::Io {
                operation: format!("the container runtime does not respond: {what}"),
                source: std::io::Error::other(why),
            }
        }
        _ => RuntimeError::Invalid { why },
    }
}

/// Whether containerd is still reading its state after a start. It has no code for that, only this text.
fn is_starting(status: &Status) -> bool {
    status.code() == Code::Unknown && status.message() == "server is not initialized yet"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_that_is_starting_is_away_and_has_refused_nothing() {
        let starting = runtime_error("StartContainer", &Status::unknown("server is not initialized yet"));
        assert!(matches!(starting, RuntimeError::Io { .. }), "{starting:?}");
        let refused = runtime_error("StartContainer", &Status::unknown("no such executable"));
        assert!(matches!(refused, RuntimeError::Invalid { .. }), "{refused:?}");
    }
}
