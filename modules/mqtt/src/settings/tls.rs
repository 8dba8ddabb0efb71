//! The certificates of listeners and bridges, which the node checks when they are loaded.

use std::io;
use std::path::{Path, PathBuf};

use sampan_guest::net::{ClientCertificates, ServerTls, Tls, TlsAcceptor, TlsSession};

use crate::config::{Bridge, Listener};
use crate::files::Files;

pub struct ListenerTls {
    pub acceptor: TlsAcceptor,
    /// A checksum of the CAs by which its clients are admitted.
    pub trust: Option<u32>,
}

pub struct BridgeTls {
    tls: Tls,
    checks_name: bool,
    /// A checksum of its files.
    pub version: u32,
}

/// A certificate and its key are valid only together, so their last valid versions are kept together.
pub(super) fn listener_part(listener: &Listener) -> String {
    part_name("listener", [&listener.tls.certificate, &listener.tls.key, &listener.tls.ca])
}

pub(super) fn bridge_part(bridge: &Bridge) -> String {
    part_name("bridge", [&bridge.tls.certificate, &bridge.tls.key, &bridge.tls.ca])
}

fn part_name(kind: &str, files: [&Option<PathBuf>; 3]) -> String {
    files.into_iter().flatten().fold(kind.to_owned(), |name, file| format!("{name} {}", file.display()))
}

impl ListenerTls {
    pub(super) fn load(
        listener: &Listener,
        files: &mut Files,
        scratch: &Path,
    ) -> Result<Option<Self>, String> {
        let Some((certificate, key)) = listener.tls.certificate.as_ref().zip(listener.tls.key.as_ref())
        else {
            return Ok(None);
        };
        files.mark_private(key);
        let mut tls = ServerTls::new(files.locate(certificate, scratch)?, files.locate(key, scratch)?);
        tls.tls13_only = listener.tls.tls13_only;
        let mut named = format!("certfile {}, keyfile {}", certificate.display(), key.display());
        let mut trust = None;
        if listener.tls.require_certificate
            && let Some(ca) = &listener.tls.ca
        {
            trust = Some(crc32fast::hash(&files.bytes(ca)?));
            tls.client_certificates = ClientCertificates::Required(files.locate(ca, scratch)?);
            named += &format!(", cafile {}", ca.display());
        }
        let acceptor = TlsAcceptor::new(tls).map_err(|error| format!("{named}: {error}"))?;
        Ok(Some(Self { acceptor, trust }))
    }
}

impl BridgeTls {
    /// With the files as the configuration names them. Each connection reads them again.
    pub(super) fn unchecked(bridge: &Bridge) -> Self {
        let own = &bridge.tls;
        let identity = own.certificate.clone().zip(own.key.clone());
        let tls = Tls { authorities: own.ca.clone(), identity, alpn: own.alpn.clone() };
        Self { tls, checks_name: !own.accepts_any_name(), version: 0 }
    }

    pub(super) fn load(bridge: &Bridge, files: &mut Files, scratch: &Path) -> Result<Option<Self>, String> {
        if !bridge.tls.is_on() {
            return Ok(None);
        }
        if let Some(key) = &bridge.tls.key {
            files.mark_private(key);
        }
        let mut loaded = Self::unchecked(bridge);
        let identity = loaded.tls.identity.iter_mut().flat_map(|(certificate, key)| [certificate, key]);
        let mut named = Vec::new();
        let mut checksum = crc32fast::Hasher::new();
        for file in loaded.tls.authorities.iter_mut().chain(identity) {
            named.push(file.display().to_string());
            checksum.update(&files.bytes(file)?);
            *file = files.locate(file, scratch)?;
        }
        loaded.version = checksum.finalize();
        if !named.is_empty() {
            // Opening a session checks the files, and sends nothing.
            let session = loaded.connect("localhost", 0);
            session.map_err(|error| format!("connection {}: {}: {error}", bridge.name, named.join(", ")))?;
        }
        Ok(Some(loaded))
    }

    pub fn connect(&self, host: &str, port: u16) -> io::Result<TlsSession> {
        let mut tls = self.tls.clone();
        tls.alpn = tls.alpn.or_else(|| sampan_mqtt_wire::default_alpn(host, port).map(str::to_owned));
        if self.checks_name { tls.connect(host) } else { tls.connect_to_any_name(host) }
    }
}
