//! Shares the ports of 127.0.0.1 between the namespace and the machine.
//!
//! A port at which the namespace listens is opened on the machine too; a privileged one as 10,000 plus its number. TCP
//! connections to all other ports lead to the machine. The kernel reports no new listeners, so its tables are polled.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sampan_network::proxy::UNPRIVILEGED;
use sampan_network::service::Protocol;
use tokio::sync::Mutex;

use super::port_api::PortApi;
use super::{GATEWAY, INTERFACE};
use sampan_base::error::{CommandError, WithContext};

const POLL: Duration = Duration::from_millis(500);
/// The states of a listening TCP socket and of an unconnected UDP socket in the kernel's tables.
const LISTENING: &str = "0A";
const UNCONNECTED: &str = "07";

type Listener = (Protocol, u16);

/// See the module's description. Clones share the ports.
#[derive(Clone, Debug)]
pub struct SharedPorts {
    api: PortApi,
    /// The namespace's listeners; `None` for one whose port on the machine is in use.
    listeners: Arc<Mutex<HashMap<Listener, Option<Forward>>>>,
}

/// A port of the machine that leads into the namespace, until this is dropped.
#[derive(Debug)]
pub(crate) struct Forward {
    api: PortApi,
    /// `None` once it is closed.
    id: Option<u64>,
    pub(crate) address: SocketAddr,
}

impl Forward {
    /// Returns when the port is free again.
    pub(crate) async fn close(mut self) {
        if let Some(id) = self.id.take() {
            self.api.remove(id).await;
        }
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let api = self.api.clone();
        // Without a runtime the process is ending, and rootlesskit with it.
        if tokio::runtime::Handle::try_current().is_ok() {
            sampan_util::spawn(async move { api.remove(id).await });
        }
    }
}

impl SharedPorts {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { api: PortApi(socket), listeners: Arc::default() }
    }

    /// Follows the namespace's listeners. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.refresh().await;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Opens the ports that listen by now, and checks that the machine reaches the API at its URL.
    pub(crate) async fn require_api(&self, url: &str) -> Result<(), CommandError> {
        let address = url.trim_start_matches("https://").parse::<SocketAddr>();
        let address = address.with_context(|| format!("invalid address of the API: {url}"))?;
        if self.has_same_port(address.port()).await {
            return Ok(());
        }
        Err(CommandError::new(format!(
            "the API cannot listen on {address}; choose another port with --https-listen-port, or another cluster with --name"
        )))
    }

    /// Whether the machine reaches a TCP listener of the namespace at the same port.
    pub(crate) async fn has_same_port(&self, port: u16) -> bool {
        let address = (Ipv4Addr::LOCALHOST, port).into();
        self.on_machine(Protocol::Tcp, address).await == Some(address)
    }

    /// The machine's address for a listener of the namespace; `None` if it has none.
    pub(crate) async fn on_machine(&self, protocol: Protocol, address: SocketAddr) -> Option<SocketAddr> {
        if address.ip() != Ipv4Addr::LOCALHOST {
            return None;
        }
        self.refresh().await;
        Some(self.listeners.lock().await.get(&(protocol, address.port()))?.as_ref()?.address)
    }

    /// Forwards a port of the machine to any address of the namespace.
    pub(crate) async fn forward(
        &self,
        protocol: Protocol,
        port: u16,
        target: SocketAddr,
    ) -> std::io::Result<Forward> {
        let id = self.api.add(protocol, port, target).await?;
        Ok(Forward { api: self.api.clone(), id: Some(id), address: (Ipv4Addr::LOCALHOST, port).into() })
    }

    async fn refresh(&self) {
        let mut known = self.listeners.lock().await;
        let Ok(present) = tokio::task::spawn_blocking(listeners).await else { return };
        if known.len() != present.len() || present.iter().any(|listener| !known.contains_key(listener)) {
            lead_out(&present);
        }
        known.retain(|listener, _| present.contains(listener));

        for listener in present {
            let is_new = match known.get(&listener) {
                Some(Some(_)) => continue,
                Some(None) => false,
                None => true,
            };
            let opened = self.open(listener).await;
            if let (Err(error), true) = (&opened, is_new) {
                let (protocol, port) = listener;
                tracing::warn!(%error, "the cluster's port {port}/{protocol} cannot be opened on this machine; retrying");
            }
            known.insert(listener, opened.ok());
        }
    }

    async fn open(&self, (protocol, port): Listener) -> std::io::Result<Forward> {
        let target = (Ipv4Addr::LOCALHOST, port).into();
        match self.forward(protocol, port, target).await {
            Err(_) if port < 1024 => self.forward(protocol, port + UNPRIVILEGED, target).await,
            forward => forward,
        }
    }
}

/// Leads the connections to all ports but these to the machine.
fn lead_out(own: &HashSet<Listener>) {
    let is_tcp = |(protocol, port): &Listener| (*protocol == Protocol::Tcp).then_some(*port);
    let ports: Vec<u16> = own.iter().filter_map(is_tcp).collect();
    if let Err(error) = sampan_network::outer_loopback::forward(INTERFACE, GATEWAY, &ports) {
        tracing::warn!(%error, "failed to set up nftables: the cluster cannot reach the machine's programs at 127.0.0.1");
    }
}

/// The namespace's sockets that receive at 127.0.0.1.
fn listeners() -> HashSet<Listener> {
    let rows = |table: &str| {
        let file = File::open(format!("/proc/net/{table}")).ok();
        let lines = file.into_iter().flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
        lines.skip(1).filter_map(|line| Row::parse(&line))
    };
    let mut found = HashSet::new();
    for table in ["tcp", "tcp6"] {
        // The listeners come first, and the connections may be many.
        for row in rows(table).take_while(|row| row.state == LISTENING) {
            if row.is_localhost || row.is_wildcard {
                found.insert((Protocol::Tcp, row.port));
            }
        }
    }
    // A UDP socket on the wildcard address may be a client's.
    for row in rows("udp").filter(|row| row.state == UNCONNECTED && row.is_localhost) {
        found.insert((Protocol::Udp, row.port));
    }
    found
}

/// A socket in one of the kernel's tables.
#[derive(Debug, PartialEq, Eq)]
struct Row {
    is_localhost: bool,
    is_wildcard: bool,
    port: u16,
    state: String,
}

impl Row {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let (ip, port) = fields.nth(1)?.split_once(':')?;
        // The address is printed as a number in the machine's byte order.
        let localhost = format!("{:08X}", u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets()));
        Some(Self {
            is_localhost: ip == localhost,
            is_wildcard: ip.bytes().all(|digit| digit == b'0'),
            port: u16::from_str_radix(port, 16).ok()?,
            state: fields.nth(1)?.to_owned(),
        })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn only_servers_at_localhost_are_shared() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        let found = listeners();
        assert!(found.contains(&(Protocol::Tcp, server.local_addr().unwrap().port())));
        assert!(found.contains(&(Protocol::Udp, datagrams.local_addr().unwrap().port())));
        assert!(!found.contains(&(Protocol::Udp, client.local_addr().unwrap().port())));

        let pod = Row::parse("0: 07002A0A:1F90 00000000:0000 0A 00000000:00000000").unwrap();
        assert_eq!(
            pod,
            Row { is_localhost: false, is_wildcard: false, port: 8080, state: LISTENING.to_owned() }
        );
    }
}
