//! `sampan:tls/server`.

use std::sync::Arc;

use sampan_http::tls::{Authorities, ClientAuth, ServerIdentity, common_name, server_config};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{DEFAULT_VERSIONS, ServerConfig, ServerConnection};
use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::sampan::tls::server::{self, ClientCertificates, Failure, Progress, Settings};
use super::{exchange, outgoing};
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource, wit_error};
use crate::outgoing::tls::{MAX_BYTES, TlsConfigError};

/// The configuration that the sessions of a listener share.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Acceptor(Arc<ServerConfig>);

fn configure(settings: Settings) -> Result<Acceptor, TlsConfigError> {
    let Settings { chain, key, client_certificates, alpn, tls13_only } = settings;
    let authorities = match &client_certificates {
        ClientCertificates::Ignored => 0,
        ClientCertificates::Optional(pem) | ClientCertificates::Required(pem) => pem.len(),
    };
    if chain.len() + key.len() + authorities > MAX_BYTES {
        return Err(TlsConfigError::TooLarge);
    }
    if alpn.iter().any(|name| !(1..=255).contains(&name.len())) {
        return Err(TlsConfigError::InvalidAlpn);
    }
    let clients = match client_certificates {
        ClientCertificates::Ignored => ClientAuth::None,
        ClientCertificates::Optional(pem) => ClientAuth::Optional(Authorities::from_pem(&pem)?),
        ClientCertificates::Required(pem) => ClientAuth::Required(Authorities::from_pem(&pem)?),
    };
    let newest = [&TLS13];
    let versions = if tls13_only { &newest } else { DEFAULT_VERSIONS };
    let mut config = server_config(ServerIdentity::from_pem(&chain, &key)?, clients, versions)?;
    config.alpn_protocols = alpn.into_iter().map(String::into_bytes).collect();
    Ok(Acceptor(Arc::new(config)))
}

impl server::Host for Guest {}

impl server::HostAcceptor for Guest {
    async fn open(&mut self, settings: Settings) -> Result<Result<Resource<Acceptor>, String>> {
        push_resource(self, configure(settings).map_err(wit_error))
    }

    async fn accept(
        &mut self,
        acceptor: Resource<Acceptor>,
    ) -> Result<Result<Resource<ServerConnection>, String>> {
        let connection =
            ServerConnection::new(self.table().get(&acceptor)?.0.clone()).map(|mut connection| {
                // Each call empties the buffers.
                connection.set_buffer_limit(None);
                connection
            });
        push_resource(self, connection.map_err(wit_error))
    }

    async fn drop(&mut self, resource: Resource<Acceptor>) -> Result<()> {
        delete(self, resource)
    }
}

impl server::HostSession for Guest {
    async fn exchange(
        &mut self,
        session: Resource<ServerConnection>,
        received: Vec<u8>,
        plain: Vec<u8>,
    ) -> Result<Result<Progress, Failure>> {
        let tls = self.table().get_mut(&session)?;
        let result = exchange(tls, &received, &plain);
        // After a failure these bytes hold the alert for the peer.
        let outgoing = outgoing(tls);
        Ok(match result {
            Ok((decrypted, closed)) => {
                Ok(Progress { decrypted, outgoing, established: !tls.is_handshaking(), closed })
            }
            Err(error) => Err(Failure { message: wit_error(error), outgoing }),
        })
    }

    async fn close(&mut self, session: Resource<ServerConnection>) -> Result<Vec<u8>> {
        let tls = self.table().get_mut(&session)?;
        tls.send_close_notify();
        Ok(outgoing(tls))
    }

    async fn peer_common_name(&mut self, session: Resource<ServerConnection>) -> Result<Option<String>> {
        let tls = self.table().get(&session)?;
        // Only the end of the handshake proves that the client has the certificate's key.
        if tls.is_handshaking() {
            return Ok(None);
        }
        Ok(tls.peer_certificates().and_then(<[_]>::first).and_then(common_name))
    }

    async fn alpn(&mut self, session: Resource<ServerConnection>) -> Result<Option<String>> {
        let name = self.table().get(&session)?.alpn_protocol();
        Ok(name.map(|name| String::from_utf8_lossy(name).into_owned()))
    }

    async fn drop(&mut self, resource: Resource<ServerConnection>) -> Result<()> {
        delete(self, resource)
    }
}
