//! Gives a port of 127.0.0.1 to each address that this machine's programs cannot open: one with a port that browsers refuse,
//! or one in the namespaces of `--linux`. The port is recorded: a saved address must not lead to another database next time.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use sampan_http::buffers::Pools;
use sampan_http::buffers::copy::copy_bidirectional;
use sampan_http::buffers::relayed::Relayed;
use sampan_network::LocalPorts;
use sampan_network::service::{PortName, Protocol};
use sampan_resources::Consumer;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::rootless::{Forward, SharedPorts};

/// The unprivileged ones among the Fetch standard's bad ports. The last one replaces port 80 without root.
const REFUSED_PORTS: [u16; 19] = [
    1719, 1720, 1723, 2049, 3659, 4045, 4190, 5060, 5061, 6000, 6566, 6665, 6666, 6667, 6668, 6669, 6679,
    6697, 10_080,
];
/// How many ports are tried, from the recorded one on, while other programs have them.
const MAX_TRIED_PORTS: usize = 100;
/// The first of these if none is recorded.
const FIRST_PORT: u16 = 20_000;
/// The most connections of one relay; further ones wait.
const MAX_CONNECTIONS: usize = 256;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn is_refused(port: u16) -> bool {
    REFUSED_PORTS.contains(&port)
}

/// Who is to open an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Browser,
    Other(Protocol),
}

type Target = (Protocol, SocketAddr);

/// The relays, by the addresses to which they forward.
#[derive(Debug, Default)]
pub(super) struct Relays {
    shared_ports: Option<SharedPorts>,
    record: Option<LocalPorts>,
    open: HashMap<Target, Relay>,
    /// The targets that were asked for since the last [`Relays::close_unused`].
    used: HashSet<Target>,
}

#[derive(Debug)]
enum Relay {
    /// The set ends its one task when it is dropped.
    Own {
        address: SocketAddr,
        task: JoinSet<()>,
    },
    Rootlesskit(Forward),
}

impl Relay {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Own { address, .. } => *address,
            Self::Rootlesskit(forward) => forward.address,
        }
    }
}

impl Relays {
    pub(super) fn new(shared_ports: Option<SharedPorts>, record: LocalPorts) -> Self {
        Self { shared_ports, record: Some(record), ..Self::default() }
    }

    /// The address at which a client on this machine reaches one of the node; `None` if no port is free.
    pub(super) async fn address(
        &mut self,
        client: Client,
        name: &PortName,
        address: SocketAddr,
    ) -> Option<SocketAddr> {
        let protocol = match client {
            Client::Browser => Protocol::Tcp,
            Client::Other(protocol) => protocol,
        };
        let direct = match &self.shared_ports {
            Some(ports) => ports.on_machine(protocol, address).await,
            None => Some(address),
        };
        if let Some(direct) = direct.filter(|direct| client != Client::Browser || !is_refused(direct.port()))
        {
            return Some(direct);
        }

        let target = (protocol, address);
        self.used.insert(target);
        if !self.open.contains_key(&target) {
            let recorded = self.record.as_ref().and_then(|record| record.address(name)).map(|it| it.port());
            // A Service that was created again has another address, and its former relay still has the port.
            self.close_at(recorded).await;
            let relay = self.at_free_port(target, recorded.unwrap_or(FIRST_PORT)).await?;
            self.open.insert(target, relay);
        }
        self.open.get(&target).map(Relay::address)
    }

    async fn close_at(&mut self, port: Option<u16>) {
        let relays: Vec<_> = self.open.extract_if(|_, relay| Some(relay.address().port()) == port).collect();
        for (_, relay) in relays {
            match relay {
                Relay::Own { mut task, .. } => task.shutdown().await,
                Relay::Rootlesskit(forward) => forward.close().await,
            }
        }
    }

    async fn at_free_port(&self, (protocol, target): Target, first: u16) -> Option<Relay> {
        for port in (first..u16::MAX).take(MAX_TRIED_PORTS) {
            if let Some(ports) = &self.shared_ports {
                if let Ok(forward) = ports.forward(protocol, port, target).await {
                    return Some(Relay::Rootlesskit(forward));
                }
                continue;
            }
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if let Ok(listener) = TcpListener::bind(address).await {
                let mut task = JoinSet::new();
                task.spawn(forward(listener, target));
                return Some(Relay::Own { address, task });
            }
        }
        None
    }

    /// Closes the relays that were not asked for since the last call.
    pub(super) fn close_unused(&mut self) {
        let used = std::mem::take(&mut self.used);
        self.open.retain(|target, _| used.contains(target));
    }
}

async fn forward(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.spawn(async move {
            let mut client = Relayed::client(client);
            let mut service = Relayed::server(TcpStream::connect(target).await?);
            copy_bidirectional(&mut client, &mut service, &Pools::of(Consumer::Traffic).allowance()).await
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn port_name(service: &str) -> PortName {
        PortName { namespace: "default".into(), service: service.into(), port: String::new() }
    }

    #[tokio::test]
    async fn a_service_keeps_its_port_in_any_order_and_with_a_new_address() {
        let directory = tempfile::tempdir().unwrap();
        let ranges = sampan_network::LoopbackRanges::new(directory.path().join("loopback.json"));
        let mut ports = HashMap::new();
        for services in [[("a", 1), ("b", 2), ("a", 3)], [("b", 2), ("a", 1), ("b", 4)]] {
            let mut relays = Relays::new(None, ranges.port_record());
            for (service, host) in services {
                let target = SocketAddr::from(([127, 43, 0, host], 10_080));
                let address = relays.address(Client::Browser, &port_name(service), target).await.unwrap();
                assert_eq!(*ports.entry(service).or_insert(address), address, "{service}");
            }
            for address in ports.values() {
                relays.close_at(Some(address.port())).await;
            }
        }
        assert_ne!(ports["a"], ports["b"]);
    }

    #[tokio::test]
    async fn a_relay_keeps_its_address_and_forwards_more_connections_than_it_holds() {
        let service = TcpListener::bind("127.0.0.1:6679").await.unwrap();
        let (mut relays, target) = (Relays::default(), service.local_addr().unwrap());
        let name = &port_name("web");
        assert_eq!(relays.address(Client::Other(Protocol::Tcp), name, target).await, Some(target));
        let address = relays.address(Client::Browser, name, target).await.unwrap();
        assert!(!is_refused(address.port()));
        assert_eq!(relays.address(Client::Browser, name, target).await, Some(address));
        for _ in 0..=MAX_CONNECTIONS {
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_u8(1).await.unwrap();
            let (mut server, _) = service.accept().await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 1);
            server.write_u8(2).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 2);
        }
    }
}
