//! `sampan:tls`: both sides of TLS without I/O. The guest carries the bytes over its own socket. Sessions are allocated
//! during the guest's calls, so they are in its container's account.

mod client;
pub(crate) mod server;

use std::io::{self, ErrorKind, Write as _};

use tokio_rustls::rustls::ConnectionCommon;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "
            import sampan:tls/client@0.1.0;
            import sampan:tls/server@0.1.0;
        ",
        imports: { default: async | trappable },
        with: {
            "sampan:tls/client.session": tokio_rustls::rustls::ClientConnection,
            "sampan:tls/server.acceptor": crate::interfaces::tls::server::Acceptor,
            "sampan:tls/server.session": tokio_rustls::rustls::ServerConnection,
        },
    });
}

/// The most bytes that one call takes in each direction.
const MAX_BYTES: usize = 64 << 10;

/// Decrypts what was received, and encrypts `plain`. Returns the decrypted bytes, and whether the peer has ended its data.
fn exchange<Side>(
    tls: &mut ConnectionCommon<Side>,
    mut received: &[u8],
    plain: &[u8],
) -> io::Result<(Vec<u8>, bool)> {
    if received.len().max(plain.len()) > MAX_BYTES {
        return Err(io::Error::other(format!("a TLS call accepts at most {MAX_BYTES} bytes")));
    }
    let mut decrypted = Vec::new();
    while !received.is_empty() && tls.read_tls(&mut received)? > 0 {
        tls.process_new_packets().map_err(io::Error::other)?;
        match io::copy(&mut tls.reader(), &mut decrypted) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
    // This also repeats the error of a session that has failed before.
    let is_closed = tls.process_new_packets().map_err(io::Error::other)?.peer_has_closed();
    if tls.is_handshaking() && !plain.is_empty() {
        return Err(io::Error::other("the handshake is not complete"));
    }
    tls.writer().write_all(plain)?;
    Ok((decrypted, is_closed))
}

/// Takes the bytes for the peer.
fn outgoing<Side>(tls: &mut ConnectionCommon<Side>) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Writing to memory does not fail.
    while tls.wants_write() && tls.write_tls(&mut bytes).is_ok() {}
    bytes
}
