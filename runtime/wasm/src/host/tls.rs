//! `sampan:tls/client`: the client's side of TLS without I/O. The guest carries the bytes over its own socket.

use std::io::{self, ErrorKind, Read as _, Write as _};

use tokio_rustls::rustls::ClientConnection;
use tokio_rustls::rustls::pki_types::ServerName;
use wasmtime::component::Resource;

use super::{Instance, define_resource, give};
use crate::tls::Settings;

/// The most bytes that one call takes in each direction.
const MAX_BYTES: usize = 64 << 10;

fn connection(server: String, settings: &Settings) -> Result<ClientConnection, String> {
    let name = ServerName::try_from(server).map_err(|error| error.to_string())?;
    let mut connection =
        ClientConnection::new(settings.config()?, name).map_err(|error| error.to_string())?;
    // Each call empties the buffers.
    connection.set_buffer_limit(None);
    Ok(connection)
}

/// Returns the decrypted bytes, the bytes for the server, and whether the handshake is complete.
fn exchange(
    tls: &mut ClientConnection,
    mut received: &[u8],
    plain: &[u8],
) -> io::Result<(Vec<u8>, Vec<u8>, bool)> {
    if received.len().max(plain.len()) > MAX_BYTES {
        return Err(io::Error::other(format!("a TLS call accepts at most {MAX_BYTES} bytes")));
    }
    let (mut decrypted, mut outgoing) = (Vec::new(), Vec::new());
    while !received.is_empty() && tls.read_tls(&mut received)? > 0 {
        tls.process_new_packets().map_err(io::Error::other)?;
        match tls.reader().read_to_end(&mut decrypted) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
    if tls.is_handshaking() && !plain.is_empty() {
        return Err(io::Error::other("the handshake is not complete"));
    }
    tls.writer().write_all(plain)?;
    while tls.wants_write() {
        tls.write_tls(&mut outgoing)?;
    }
    Ok((decrypted, outgoing, !tls.is_handshaking()))
}

pub(super) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_resource::<ClientConnection>(instance, "session")?;
    instance.func_wrap("[static]session.open", |mut store, (server, settings): (String, Settings)| {
        Ok((give(store.data_mut(), connection(server, &settings))?,))
    })?;
    instance.func_wrap(
        "[method]session.exchange",
        |mut store, (session, received, plain): (Resource<ClientConnection>, Vec<u8>, Vec<u8>)| {
            let session = store.data_mut().table().get_mut(&session)?;
            Ok((exchange(session, &received, &plain).map_err(|error| error.to_string()),))
        },
    )
}
