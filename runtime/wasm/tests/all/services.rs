//! Pods choose the endpoints of services themselves.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use sampan_cri::{DnsConfig, PodRef};
use sampan_images::Flavor;
use sampan_wasm::{PodConnectivity, ResolveError};

use super::node::{Node, container};
use super::text;

/// The service's address, on which nothing listens.
const SERVICE: [u8; 4] = [127, 43, 6, 1];
/// An address outside the cluster. It is a loopback address, so that the tests need no route.
const OUTSIDE: [u8; 4] = [127, 1, 6, 1];

/// A cluster with one service and one endpoint.
struct Cluster(SocketAddr);

#[async_trait::async_trait]
impl PodConnectivity for Cluster {
    async fn resolve(&self, _: &PodRef, _: &DnsConfig, _: &str) -> Result<Vec<IpAddr>, ResolveError> {
        Err(ResolveError::Unresolvable)
    }

    fn endpoint(&self, _: &PodRef, _: Option<IpAddr>, remote: SocketAddr) -> Option<SocketAddr> {
        (remote == SocketAddr::from((SERVICE, 80))).then_some(self.0)
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        address.is_loopback() && address != IpAddr::from(OUTSIDE)
    }

    fn may_connect(&self, _: &PodRef, _: SocketAddr, _: sampan_wasm::Transport) -> bool {
        true
    }

    fn may_accept(&self, _: &PodRef, _: SocketAddr, _: sampan_wasm::Transport, _: &[u16]) -> bool {
        true
    }
}

async fn connects(node: &Node, address: [u8; 4], port: u16) -> i32 {
    let image = node.image(Flavor::CommandP2, &text::connects_tcp_p2(address, port));
    node.pod("127.42.6.77").await.run(container(&image)).await.1.code
}

#[tokio::test]
async fn a_service_is_the_pod_that_answers_for_it_and_may_be_the_pod_itself() {
    for pod in ["127.42.6.90", "127.42.6.77"] {
        let listener = TcpListener::bind((pod, 0)).unwrap();
        let endpoint = listener.local_addr().unwrap();
        let node = Node::with(|config| config.network = Arc::new(Cluster(endpoint)));
        assert_eq!(connects(&node, SERVICE, 80).await, 77, "{pod}");
        assert_eq!(listener.accept().unwrap().1.ip().to_string(), "127.42.6.77");
    }
}

#[tokio::test]
async fn connections_to_the_outside_leave_from_the_machines_address() {
    let outside = TcpListener::bind(SocketAddr::from((OUTSIDE, 0))).unwrap();
    let address = outside.local_addr().unwrap();
    // A connection of the machine itself shows which source address the kernel chooses.
    let _reference = TcpStream::connect(address).unwrap();
    let IpAddr::V4(own) = outside.accept().unwrap().1.ip() else { panic!("the source address is not IPv4") };
    let node = Node::with(|config| config.network = Arc::new(Cluster(([0, 0, 0, 0], 0).into())));
    assert_eq!(connects(&node, OUTSIDE, address.port()).await, i32::from(own.octets()[3]));
    assert_eq!(outside.accept().unwrap().1.ip(), own);
}
