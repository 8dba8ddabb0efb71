//! TLS on a connection, by the node's `sampan:tls`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::session::{Side, TlsSession, own_failure};
use super::{Dial, Link, Pollable};
use crate::host::sampan::tls::client::{Session, Settings};
use crate::host::{self, Deadline};

/// The largest record of TLS.
const RECORD: usize = 16 << 10;

/// The settings of TLS, which works only in a pod. The files are PEM, and are read for each connection, so that a
/// renewed Secret needs no restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The file with the trusted authorities; `None`: those of the node's machine.
    pub authorities: Option<PathBuf>,
    /// The files with the client's certificate chain and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The application protocol, for servers that serve several on one port.
    pub alpn: Option<String>,
}

/// The settings of one connection, for a program that has its certificates in memory. They are PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientTls {
    /// The trusted authorities; `None`: those of the container's variables, or of the node's machine.
    pub authorities: Option<Vec<u8>>,
    /// The client's certificate chain and its key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The application protocol, for servers that serve several on one port.
    pub alpn: Option<String>,
    /// Whether any certificate of the server is accepted, so that anybody on the way can read the connection.
    pub is_insecure: bool,
}

impl ClientTls {
    /// As [`Tls::connect`].
    ///
    /// # Errors
    /// When a certificate, the key or the name is invalid.
    pub fn connect(self, server: &str) -> io::Result<TlsSession> {
        host::require()?;
        let Self { authorities, identity, alpn, is_insecure } = self;
        let settings = Settings { authorities, identity, alpn, insecure: is_insecure };
        TlsSession::new(Side::Client(Session::open(server, &settings).map_err(own_failure)?))
    }
}

struct Encrypted {
    link: Box<dyn Link>,
    session: TlsSession,
    decrypted: Vec<u8>,
    /// The time limit for sending the protocol's own messages.
    timeout: Duration,
}

impl Tls {
    /// The settings for a mounted Secret with `ca.crt`, with `tls.crt` and `tls.key`, or with all three.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn from_secret(directory: &Path) -> io::Result<Self> {
        directory.read_dir().map_err(|error| named(directory, &error))?;
        let file = |name| Some(directory.join(name)).filter(|file| file.exists());
        let identity = file("tls.crt").map(|chain| (chain, directory.join("tls.key")));
        Ok(Self { authorities: file("ca.crt"), identity, alpn: None })
    }

    /// The session for a connection that the program opens itself, without waiting. `server` is the name or address
    /// that the server's certificate must have.
    ///
    /// # Errors
    /// When a file cannot be read or is invalid.
    pub fn connect(&self, server: &str) -> io::Result<TlsSession> {
        let session = Session::open(server, &self.settings()?).map_err(own_failure)?;
        TlsSession::new(Side::Client(session))
    }

    /// As [`Tls::connect`], but the server's certificate may have any name, if one of [`Tls::authorities`] has signed it.
    ///
    /// # Errors
    /// As [`Tls::connect`], and without `authorities`: a public CA signs for everybody.
    pub fn connect_to_any_name(&self, server: &str) -> io::Result<TlsSession> {
        let session = Session::open_for_any_name(server, &self.settings()?).map_err(own_failure)?;
        TlsSession::new(Side::Client(session))
    }

    fn settings(&self) -> io::Result<Settings> {
        host::require()?;
        let identity = match &self.identity {
            Some((chain, key)) => Some((read(chain)?, read(key)?)),
            None => None,
        };
        let authorities = self.authorities.as_deref().map(read).transpose()?;
        Ok(Settings { authorities, identity, alpn: self.alpn.clone(), insecure: false })
    }

    /// Begins to connect, like [`super::dial`]; the connection is ready after its handshake.
    pub(crate) fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dial> {
        let mut session = Some(self.connect(super::split(address)?.0)?);
        let (mut dial, mut connected) = (super::dial(address, timeout)?, None::<Encrypted>);
        Ok(Box::new(move |time, others| {
            let received = match &mut connected {
                Some(connection) => connection.link.receive_with(time, others)?,
                None => {
                    let Some(link) = dial(time, others)? else { return Ok(None) };
                    connected = session.take().map(|session| Encrypted {
                        link,
                        session,
                        decrypted: Vec::new(),
                        timeout,
                    });
                    Vec::new()
                }
            };
            connected.as_mut().ok_or_else(host::closed)?.decrypt(&received)?;
            let established = connected.take_if(|connection| connection.session.is_established());
            Ok(established.map(|connection| Box::new(connection) as Box<dyn Link>))
        }))
    }
}

impl Encrypted {
    fn decrypt(&mut self, received: &[u8]) -> io::Result<()> {
        self.decrypted.extend(self.session.receive(received)?);
        self.flush(self.timeout)
    }

    fn flush(&mut self, timeout: Duration) -> io::Result<()> {
        let output = self.session.take_output();
        if output.is_empty() { Ok(()) } else { self.link.send(&output, timeout) }
    }
}

impl Link for Encrypted {
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        bytes.chunks(RECORD).try_for_each(|part| self.session.send(part).and_then(|()| self.flush(timeout)))
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        self.receive_with(timeout, &[])
    }

    fn receive_with(&mut self, timeout: Duration, others: &[&Pollable]) -> io::Result<Vec<u8>> {
        let deadline = Deadline::after(timeout);
        while self.decrypted.is_empty() {
            let received = self.link.receive_with(deadline.left(), others)?;
            if received.is_empty() {
                break;
            }
            self.decrypt(&received)?;
        }
        Ok(std::mem::take(&mut self.decrypted))
    }
}

/// Reads a file; an error names it.
pub(super) fn read(file: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(file).map_err(|error| named(file, &error))
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
