//! `sampan:tls/client`.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection};
use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::sampan::tls::client::{self, Session, Settings};
use super::{exchange, outgoing};
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource, wit_error};
use crate::outgoing::tls;

fn connection(server: String, config: ClientConfig) -> io::Result<ClientConnection> {
    let name = ServerName::try_from(server).map_err(io::Error::other)?;
    let mut connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    // Each call empties the buffers.
    connection.set_buffer_limit(None);
    Ok(connection)
}

impl From<Settings> for tls::Settings {
    fn from(Settings { authorities, identity, alpn, insecure }: Settings) -> Self {
        Self { authorities, identity, alpn, insecure }
    }
}

impl client::Host for Guest {}

impl client::HostSession for Guest {
    async fn open(
        &mut self,
        server: String,
        settings: Settings,
    ) -> Result<Result<Resource<Session>, String>> {
        let client = self.container().http_client()?;
        let config = client.tls_config(&settings.into()).await.map_err(wit_error);
        push_resource(self, config.and_then(|config| connection(server, config).map_err(wit_error)))
    }

    async fn open_for_any_name(
        &mut self,
        server: String,
        settings: Settings,
    ) -> Result<Result<Resource<Session>, String>> {
        let config = tls::Settings::from(settings).config_for_any_name().map_err(wit_error);
        push_resource(self, config.and_then(|config| connection(server, config).map_err(wit_error)))
    }

    async fn exchange(
        &mut self,
        session: Resource<Session>,
        received: Vec<u8>,
        plain: Vec<u8>,
    ) -> Result<Result<(Vec<u8>, Vec<u8>, bool), String>> {
        let tls = self.table().get_mut(&session)?;
        let result = exchange(tls, &received, &plain).map_err(wit_error);
        Ok(result.map(|(decrypted, _)| (decrypted, outgoing(tls), !tls.is_handshaking())))
    }

    async fn drop(&mut self, resource: Resource<Session>) -> Result<()> {
        delete(self, resource)
    }
}
