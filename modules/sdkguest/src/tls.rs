//! A TLS server that serves all its connections in one loop.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use sampan_guest::net::{ClientCertificates, ServerTls, TlsAcceptor, TlsSession};
use sampan_guest::shutdown;

use crate::{Outcome, shown};

/// Responds to each line with the client's common name, the application protocol and the line's length. The line
/// `reload` reads the files again. `clients` is `ignored`, `optional` or `required`.
pub fn serve(port: &str, secret: &str, clients: &str) -> Outcome {
    let (mut tls, authorities) = (ServerTls::from_secret(secret.as_ref()), Path::new(secret).join("ca.crt"));
    tls.alpn = vec!["mqtt".to_owned()];
    tls.client_certificates = match clients {
        "required" => ClientCertificates::Required(authorities),
        "optional" => ClientCertificates::Optional(authorities),
        _ => ClientCertificates::Ignored,
    };
    let (mut acceptor, listener) = (TlsAcceptor::new(tls)?, TcpListener::bind(("0.0.0.0", port.parse()?))?);
    listener.set_nonblocking(true)?;
    println!("listening");
    let mut connections = Vec::new();
    while !shutdown::within(Duration::from_millis(2)) {
        while let Ok((stream, _)) = listener.accept() {
            stream.set_nonblocking(true)?;
            connections.push((stream, acceptor.accept()?, Vec::new()));
        }
        connections.retain_mut(|(stream, session, line)| {
            let served =
                respond(stream, session, line, &mut acceptor).inspect_err(|error| println!("{error}"));
            stream.write_all(&session.take_output()).is_ok() && served.unwrap_or(false)
        });
    }
    shown(())
}

/// Returns whether the connection stays open.
fn respond(
    stream: &mut TcpStream,
    session: &mut TlsSession,
    line: &mut Vec<u8>,
    acceptor: &mut TlsAcceptor,
) -> std::io::Result<bool> {
    let mut bytes = vec![0; 100_000];
    match stream.read(&mut bytes) {
        Ok(0) => return Ok(false),
        Ok(length) => bytes.truncate(length),
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
        Err(error) => return Err(error),
    }
    line.extend(session.receive(&bytes)?);
    if line == b"reload\n" {
        println!("reloaded: {}", acceptor.reload().is_ok());
    }
    if line.ends_with(b"\n") {
        let response = format!("{:?} {:?} {}", session.peer_common_name(), session.alpn(), line.len());
        session.send(response.as_bytes())?;
        session.close();
        return Ok(false);
    }
    Ok(!session.is_closed())
}
