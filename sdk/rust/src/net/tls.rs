//! TLS on a connection, by the node's `sampan:tls`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Dial, Link};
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

struct Encrypted {
    link: Box<dyn Link>,
    session: Session,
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

    /// Begins to connect, like [`super::dial`]; the connection is ready after its handshake.
    pub(crate) fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dial> {
        let mut session = Some(self.session(super::split(address)?.0)?);
        let (mut dial, mut connected) = (super::dial(address, timeout)?, None::<Encrypted>);
        Ok(Box::new(move |time| {
            let received = match &mut connected {
                Some(connection) => connection.link.receive(time)?,
                None => {
                    let Some(link) = dial(time)? else { return Ok(None) };
                    connected = session.take().map(|session| Encrypted {
                        link,
                        session,
                        decrypted: Vec::new(),
                        timeout,
                    });
                    Vec::new()
                }
            };
            let complete = connected.as_mut().ok_or_else(host::closed)?.exchange(&received, &[], timeout)?;
            Ok(connected.take_if(|_| complete).map(|connection| Box::new(connection) as Box<dyn Link>))
        }))
    }

    fn session(&self, server: &str) -> io::Result<Session> {
        host::require()?;
        let read = |file: &PathBuf| std::fs::read(file).map_err(|error| named(file, &error));
        let identity = match &self.identity {
            Some((chain, key)) => Some((read(chain)?, read(key)?)),
            None => None,
        };
        let authorities = self.authorities.as_ref().map(read).transpose()?;
        Session::open(server, &Settings { authorities, identity, alpn: self.alpn.clone(), insecure: false })
            .map_err(failure)
    }
}

impl Encrypted {
    /// Returns whether the handshake is complete.
    fn exchange(&mut self, received: &[u8], plain: &[u8], timeout: Duration) -> io::Result<bool> {
        let (decrypted, outgoing, complete) = self.session.exchange(received, plain).map_err(failure)?;
        self.decrypted.extend(decrypted);
        if !outgoing.is_empty() {
            self.link.send(&outgoing, timeout)?;
        }
        Ok(complete)
    }
}

impl Link for Encrypted {
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        bytes.chunks(RECORD).try_for_each(|part| self.exchange(&[], part, timeout).map(drop))
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        let deadline = Deadline::after(timeout);
        while self.decrypted.is_empty() {
            let received = self.link.receive(deadline.left())?;
            if received.is_empty() {
                break;
            }
            self.exchange(&received, &[], self.timeout)?;
        }
        Ok(std::mem::take(&mut self.decrypted))
    }
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn failure(why: String) -> io::Error {
    io::Error::other(format!("TLS: {why}"))
}
