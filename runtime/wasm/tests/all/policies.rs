//! Network policies hold at host ports, for the client's address and the container's port.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sampan_cri::{DnsConfig, PodRef};
use sampan_images::Flavor;
use sampan_wasm::{PodConnectivity, ResolveError, Transport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

use super::http::{COUNTS, serving};
use super::node::Node;
use super::text;

const NODE: [u8; 4] = [127, 42, 38, 100];
const LATER: [u8; 4] = [127, 42, 38, 101];
const CLIENT: [u8; 4] = [127, 42, 38, 200];

/// Allows `CLIENT` only one port, and all other clients everything.
struct OnePort(watch::Receiver<u16>);

#[async_trait::async_trait]
impl PodConnectivity for OnePort {
    async fn resolve(&self, _: &PodRef, _: &DnsConfig, _: &str) -> Result<Vec<IpAddr>, ResolveError> {
        Err(ResolveError::Unresolvable)
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        address.is_loopback()
    }

    fn may_connect(&self, _: &PodRef, _: SocketAddr, _: Transport) -> bool {
        true
    }

    fn may_accept(&self, _: &PodRef, remote: SocketAddr, _: Transport, ports: &[u16]) -> bool {
        remote.ip() != IpAddr::from(CLIENT) || ports == [*self.0.borrow()]
    }

    async fn until_client_forbidden(&self, _: &PodRef, _: SocketAddr, port: u16) {
        drop(self.0.clone().wait_for(|allowed| *allowed != port).await);
    }
}

/// A connection of `CLIENT` on which a response has begun.
async fn served(to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((CLIENT, 0).into())?;
    let mut stream = socket.connect(to).await?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await?;
    stream.read_u8().await?;
    Ok(stream)
}

#[tokio::test]
async fn a_client_reaches_only_the_allowed_port_of_handlers_and_commands() {
    let (allowed, policy) = watch::channel(0);
    let (addresses, host_addresses) = watch::channel(vec![NODE.into()]);
    let node = Node::with(|config| {
        config.host_addresses = host_addresses;
        config.network = Arc::new(OnePort(policy));
    });
    let pod = node.pod("127.42.38.10").await;
    let mut handler = serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081]);
    handler.ports[0].host_port = Some(18_091);
    pod.start(handler).await;
    let mut command = serving(&node.testguest(), &[18_082]);
    (command.name, command.log_path) = ("echo".into(), "echo/0.log".into());
    command.args = vec!["tcp-echo".into(), "0.0.0.0:18082".into()];
    command.ports[0].host_port = Some(18_092);
    node.logged(&pod.start(command).await, "listening on 127.42.38.10:18082").await;

    addresses.send_replace(vec![NODE.into(), LATER.into()]);
    for host_port in [18_091, 18_092] {
        while TcpStream::connect(SocketAddr::from((LATER, host_port))).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    for (address, port, host_port) in
        [(NODE, 18_081, 18_091), (NODE, 18_082, 18_092), (LATER, 18_081, 18_091), (LATER, 18_082, 18_092)]
    {
        let (direct, by_node) = (([127, 42, 38, 10], port).into(), (address, host_port).into());
        allowed.send_replace(host_port);
        assert!(served(direct).await.is_err() && served(by_node).await.is_err(), "{port}");
        allowed.send_replace(port);
        let mut open = served(by_node).await.unwrap();
        allowed.send_replace(0);
        // This returns only if the node closes the connection.
        drop(open.read_to_end(&mut Vec::new()).await);
        allowed.send_replace(port);
        served(direct).await.unwrap();
    }
}
