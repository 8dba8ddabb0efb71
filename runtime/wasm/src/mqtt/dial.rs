//! Opens a stream to a broker: from the pod's network, with TLS as the container's files configure it.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use sampan_http::BoxedStream;
use sampan_util::error::chain;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use wasmtime_wasi_http::Error as HttpError;

use super::error::{ConnectionError, DialError};
use super::{Broker, Error, TLS_DIRECTORY, Variables};
use crate::container::{Container, Launch};
use crate::fs::inside;
use crate::net::PodNet;
use crate::outgoing::tls::Settings;

/// The most bytes of a file with certificates or a key.
const MAX_FILE_BYTES: usize = 1 << 20;

/// A stream to the broker, and the address at its other end.
pub(super) async fn open(
    container: &Container,
    launch: &Arc<Launch>,
    broker: &Broker,
) -> Result<(BoxedStream, SocketAddr), Error> {
    let stream = connect(&container.net, broker).await.map_err(|cause| Error::dial(broker, cause))?;
    let remote = container
        .net
        .peer_of(&stream)
        .map_err(|error| Error::dial(broker, DialError::Io(Arc::new(error))))?;
    if !broker.has_tls() {
        return Ok((Box::new(stream), remote));
    }
    let handshake = async {
        // The files are read for each connection, so that a renewed Secret needs no restart.
        let mut settings = launch.blocking(tls_settings).await?;
        settings.alpn = broker.protocol_name().map(str::to_owned);
        let config = container.http_client()?.tls_config(&settings).await;
        let config = Arc::new(config.map_err(|error| io::Error::other(chain(&error)))?);
        let name = ServerName::try_from(broker.host.trim_matches(['[', ']']).to_owned());
        TlsConnector::from(config).connect(name.map_err(io::Error::other)?, stream).await
    };
    let stream = Box::pin(handshake)
        .await
        .map_err(|error| ConnectionError::Tls { broker: broker.to_string(), cause: Arc::new(error) })?;
    Ok((Box::new(stream), remote))
}

/// Connects as the pod's guests do.
async fn connect(net: &PodNet, broker: &Broker) -> Result<TcpStream, DialError> {
    crate::outgoing::dial(net, &broker.host, broker.port).await.map_err(|error| match error {
        HttpError::Connect(error) => DialError::Io(Arc::new(error)),
        HttpError::ConnectionRefused => DialError::Refused,
        HttpError::DestinationIpProhibited => DialError::Prohibited,
        _ => DialError::Unresolvable,
    })
}

/// Reads the certificates that the container has for its broker. Blocking.
fn tls_settings(launch: &Launch) -> io::Result<Settings> {
    let variables = Variables(launch.environment());
    let mut settings = Settings { authorities: None, identity: None, alpn: None, insecure: false };
    let missing =
        |path: &Path| io::Error::new(ErrorKind::NotFound, format!("{} does not exist", path.display()));
    if let Some(path) = variables.get(TLS_DIRECTORY).map(Path::new) {
        let directory = inside::directory(&launch.tree, path)?.ok_or_else(|| missing(path))?;
        let read = |name| inside::read(&directory, name, MAX_FILE_BYTES);
        settings.authorities = read("ca.crt")?;
        if let Some(chain) = read("tls.crt")? {
            let key = read("tls.key")?.ok_or_else(|| missing(&path.join("tls.key")))?;
            settings.identity = Some((chain, key));
        }
    }
    Ok(settings)
}
