//! The ports of 127.0.0.1 at which the machine's programs reach services, on a system that lacks the services' addresses.
//! A file records them, so that a port of a service keeps its local port over restarts.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_client::ObjectKey;
use sampan_util::kept;

use crate::service::PortName;

/// These are below the node ports, and below those that kernels allocate themselves.
const PORTS: Range<u16> = 20_000..30_000;

/// See the module's description. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LocalPorts(Arc<Mutex<Recorded>>);

#[derive(Debug)]
struct Recorded {
    file: PathBuf,
    /// By `namespace/service:port`.
    ports: BTreeMap<String, u16>,
}

impl LocalPorts {
    /// A missing or damaged file records nothing.
    pub(crate) fn new(file: PathBuf) -> Self {
        let ports = kept::read_json(&file).unwrap_or_default();
        Self(Arc::new(Mutex::new(Recorded { file, ports })))
    }

    /// The local address of a service's port, which the first call allocates. `None` if no port is free.
    pub fn address(&self, name: &PortName) -> Option<SocketAddr> {
        let key = format!("{}/{}:{}", name.namespace, name.service, name.port);
        let mut recorded = self.0.lock();
        if !recorded.ports.contains_key(&key) {
            // From a random start, so that a cluster hardly takes the ports of another one that is stopped.
            let start = getrandom::u32().unwrap_or_default() as usize % PORTS.len();
            let mut ports = PORTS.cycle().skip(start).take(PORTS.len());
            let port =
                ports.find(|port| !recorded.ports.values().any(|used| used == port) && is_free(*port))?;
            recorded.ports.insert(key.clone(), port);
            recorded.write();
        }
        recorded.ports.get(&key).map(|port| (Ipv4Addr::LOCALHOST, *port).into())
    }

    /// Releases the ports of a deleted service.
    pub(crate) fn release(&self, service: &ObjectKey) {
        let prefix = format!("{}/{}:", service.namespace, service.name);
        let mut recorded = self.0.lock();
        if recorded.ports.extract_if(.., |key, _| key.starts_with(&prefix)).count() > 0 {
            recorded.write();
        }
    }
}

impl Recorded {
    fn write(&self) {
        let written = || {
            self.file.parent().map_or(Ok(()), sampan_util::file::make_private_dir)?;
            kept::write_json(&self.file, &self.ports)
        };
        if let Err(error) = written() {
            tracing::warn!(%error, "failed to record the services' local ports: they may change at the next start");
        }
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_of_a_service_keeps_its_local_port_until_the_service_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let start = || LocalPorts::new(directory.path().join("agent/ports.json"));
        let names = [("web", ""), ("web", "admin"), ("web-2", "")].map(|(service, port)| PortName {
            namespace: "default".into(),
            service: service.into(),
            port: port.into(),
        });
        let all = |ports: LocalPorts| names.each_ref().map(|name| ports.address(name).unwrap());
        let first = all(start());
        assert!(first[0] != first[1] && first[1] != first[2] && first[0] != first[2], "{first:?}");
        assert_eq!(all(start()), first);
        start().release(&ObjectKey::new("default", "web"));
        assert_eq!(start().0.lock().ports, BTreeMap::from([("default/web-2:".to_owned(), first[2].port())]));
    }
}
