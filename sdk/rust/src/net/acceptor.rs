//! TLS for a program's listeners, by the node's `sampan:tls/server`.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::session::{Side, TlsSession, failure};
use super::tls::read;
use crate::host::sampan::tls::server;
use crate::host::{self, Deadline};

/// A new connection reads the files again if they were read longer ago.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Whether clients are asked for a certificate. The file has the CAs that may have signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// They are not.
    Ignored,
    /// A client may present none, but not an invalid one.
    Optional(PathBuf),
    /// A client must present a valid one.
    Required(PathBuf),
}

/// The TLS settings of a listener. The files are PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerTls {
    /// The file with the server's certificate, followed by its intermediate CAs.
    pub chain: PathBuf,
    /// The file with its key.
    pub key: PathBuf,
    /// [`ClientCertificates::Ignored`].
    pub client_certificates: ClientCertificates,
    /// The application protocols, best first; none. If there are any, a client that announces only others is refused.
    pub alpn: Vec<String>,
    /// Whether TLS 1.2 is refused; `false`.
    pub tls13_only: bool,
}

/// Makes the sessions of a listener; it works only in a pod. A renewed Secret needs no restart: new connections use it.
pub struct TlsAcceptor {
    tls: ServerTls,
    acceptor: server::Acceptor,
    hasher: RandomState,
    /// The hash of the files as they were last read.
    seen: u64,
    fresh: Deadline,
}

impl ServerTls {
    /// The defaults that the fields name.
    pub fn new(chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let (chain, key, client_certificates) = (chain.into(), key.into(), ClientCertificates::Ignored);
        Self { chain, key, client_certificates, alpn: Vec::new(), tls13_only: false }
    }

    /// The settings for a mounted Secret with `tls.crt` and `tls.key`.
    pub fn from_secret(directory: &Path) -> Self {
        Self::new(directory.join("tls.crt"), directory.join("tls.key"))
    }

    /// The content of the files, and its hash.
    fn read(&self, hasher: &RandomState) -> io::Result<(server::Settings, u64)> {
        let (chain, key) = (read(&self.chain)?, read(&self.key)?);
        let client_certificates = match &self.client_certificates {
            ClientCertificates::Ignored => server::ClientCertificates::Ignored,
            ClientCertificates::Optional(file) => server::ClientCertificates::Optional(read(file)?),
            ClientCertificates::Required(file) => server::ClientCertificates::Required(read(file)?),
        };
        let authorities = match &client_certificates {
            server::ClientCertificates::Ignored => None,
            server::ClientCertificates::Optional(pem) | server::ClientCertificates::Required(pem) => {
                Some(pem)
            }
        };
        let hash = hasher.hash_one((&chain, &key, authorities));
        let (alpn, tls13_only) = (self.alpn.clone(), self.tls13_only);
        Ok((server::Settings { chain, key, client_certificates, alpn, tls13_only }, hash))
    }
}

impl TlsAcceptor {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// When a file cannot be read or is invalid, or the key belongs to another certificate.
    pub fn new(tls: ServerTls) -> io::Result<Self> {
        host::require()?;
        let hasher = RandomState::new();
        let (settings, seen) = tls.read(&hasher)?;
        let acceptor = server::Acceptor::open(&settings).map_err(failure)?;
        Ok(Self { tls, acceptor, hasher, seen, fresh: Deadline::after(MAX_AGE) })
    }

    /// The session for a connection that the program has accepted. If the files have become invalid, it logs a warning
    /// and uses their last valid content.
    ///
    /// # Errors
    /// When the node cannot begin a session.
    pub fn accept(&mut self) -> io::Result<TlsSession> {
        if self.fresh.passed()
            && let Err(error) = self.reload()
        {
            log::warn!(
                "failed to reload the listener's certificates, so the former ones stay in use: {error}"
            );
        }
        TlsSession::new(Side::Server(self.acceptor.accept().map_err(failure)?))
    }

    /// Takes up changed files now.
    ///
    /// # Errors
    /// As [`TlsAcceptor::new`], once for each invalid content. The former settings then stay in use.
    pub fn reload(&mut self) -> io::Result<()> {
        self.fresh = Deadline::after(MAX_AGE);
        let (settings, hash) = self.tls.read(&self.hasher)?;
        if std::mem::replace(&mut self.seen, hash) != hash {
            self.acceptor = server::Acceptor::open(&settings).map_err(failure)?;
        }
        Ok(())
    }
}
