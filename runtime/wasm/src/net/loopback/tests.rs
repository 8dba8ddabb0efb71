//! The checks of sockets on a pod's loopback address, with the kernel's sockets in place of a guest's.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;

use wasmtime_wasi::sockets::SocketAddrUse::{self, TcpAccept, TcpConnect, TcpListen, UdpReceive, UdpSend};

use crate::net::tests::{address, config, net};
use crate::net::{HostNetwork, PodNet, PodSocket, Transport};

fn permits(socket: &PodSocket, end: SocketAddr, use_: SocketAddrUse) -> bool {
    socket.check(end, use_, |_, _| true)
}

fn listen(net: &Arc<PodNet>, named: SocketAddr) -> (Arc<PodSocket>, TcpListener) {
    let listener = TcpListener::bind(net.stream_bind_address(named).unwrap().unwrap()).unwrap();
    let bound = listener.local_addr().unwrap();
    let socket = PodSocket::new(net.clone());
    socket.record_bind(named, bound, Transport::Tcp);
    assert!(permits(&socket, bound, TcpListen));
    (socket, listener)
}

fn bind_udp(net: &Arc<PodNet>, named: &str) -> (Arc<PodSocket>, UdpSocket) {
    let kernel = UdpSocket::bind(net.datagram_bind_address(address(named)).unwrap()).unwrap();
    let socket = PodSocket::new(net.clone());
    socket.record_bind(address(named), kernel.local_addr().unwrap(), Transport::Udp);
    (socket, kernel)
}

#[test]
fn a_client_is_accepted_once_and_not_after_its_connect_has_failed() {
    let net = Arc::new(net(false));
    let named = address("127.0.0.1:80");
    let (server, _listener) = listen(&net, named);
    let source = address("127.42.0.7:40000");
    assert!(!permits(&server, source, TcpAccept));

    drop(net.expect_client(named, source).unwrap());
    assert!(!permits(&server, source, TcpAccept));

    net.expect_client(named, source).unwrap().confirm();
    assert!(!permits(&server, address("127.42.0.9:40000"), TcpAccept));
    assert!(permits(&server, source, TcpAccept));
    assert!(!permits(&server, source, TcpAccept));
}

#[test]
fn guests_and_grants_see_the_named_port() {
    let net = Arc::new(net(false));
    let named = address("127.0.0.1:80");
    let (_server, listener) = listen(&net, named);
    let hidden = listener.local_addr().unwrap();
    let client = address("127.42.0.7:5");
    assert_eq!(net.socket_target(named, Transport::Tcp), hidden);
    assert_eq!(net.socket_target(address("127.42.0.7:80"), Transport::Tcp), address("127.42.0.7:80"));
    assert_eq!(net.shown_local(hidden, None, Transport::Tcp), named);
    assert_eq!(net.shown_remote(hidden, Some(client), Transport::Tcp), named);
    assert_eq!(net.shown_remote(client, Some(hidden), Transport::Tcp), address("127.0.0.1:5"));
    assert_eq!(net.shown_local(hidden, None, Transport::Udp), hidden);
    assert!(PodSocket::new(net).check(hidden, TcpConnect, |granted, _| granted.port() == 80));
}

#[test]
fn a_port_is_free_when_its_listener_is_closed_although_connections_remain() {
    let net = Arc::new(net(false));
    let named = address("127.0.0.1:80");
    let (_server, listener) = listen(&net, named);
    let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let _accepted = listener.accept().unwrap();
    assert!(net.stream_bind_address(named).is_err());
    assert!(net.record_handler_socket(address("127.42.0.7:80"), address("127.42.0.7:80")).is_err());

    drop(listener);
    let (_server, listener) = listen(&net, named);
    assert_eq!(net.socket_target(named, Transport::Tcp), listener.local_addr().unwrap());
}

#[test]
fn the_two_families_have_ports_of_their_own() {
    let mut config = config(false);
    config.addresses.push("fd42::7".parse().unwrap());
    let net = Arc::new(PodNet::new(&config, Arc::new(HostNetwork::default())));
    let _ipv4 = listen(&net, address("127.0.0.1:80"));
    let named = address("[::1]:80");
    let hidden = address("[fd42::7]:40000");
    assert_eq!(net.stream_bind_address(named).unwrap(), Some(address("[fd42::7]:0")));
    let server = PodSocket::new(net.clone());
    server.record_bind(named, hidden, Transport::Tcp);
    assert!(permits(&server, hidden, TcpListen));
    assert_eq!(net.socket_target(named, Transport::Tcp), hidden);
    assert_eq!(net.shown_local(hidden, None, Transport::Tcp), named);
    assert!(!permits(&server, address("[fd42::7]:5"), TcpAccept));
}

#[test]
fn a_pod_in_the_hosts_network_has_the_machines_loopback_address() {
    let net = Arc::new(net(true));
    let (server, listener) = listen(&net, address("127.0.0.1:0"));
    assert_eq!(listener.local_addr().unwrap().ip().to_string(), "127.0.0.1");
    assert!(permits(&server, address("127.0.0.1:5"), TcpAccept));
    assert!(permits(&bind_udp(&net, "127.0.0.1:0").0, address("127.0.0.1:5"), UdpReceive));
}

#[test]
fn datagrams_are_received_from_the_pods_sockets_but_not_from_their_ports_elsewhere() {
    let net = Arc::new(net(false));
    let (server, receiver) = bind_udp(&net, "127.0.0.1:0");
    let remote = receiver.local_addr().unwrap();
    for named in ["0.0.0.0:0", "127.0.0.1:0", "127.42.0.7:0"] {
        let (client, sender) = bind_udp(&net, named);
        assert!(permits(&client, remote, UdpSend));
        sender.send_to(b"x", remote).unwrap();
        let (_, source) = receiver.recv_from(&mut [0]).unwrap();
        assert!(permits(&server, source, UdpReceive), "{named}");
        assert!(!permits(&server, ([10, 42, 1, 9], source.port()).into(), UdpReceive), "{named}");
        drop((sender, client));
        assert!(permits(&server, source, UdpReceive), "{named}, closed");
    }
}

#[test]
fn a_udp_client_on_the_loopback_address_connects_before_its_server_starts() {
    let net = Arc::new(net(false));
    let (client, kernel) = bind_udp(&net, "127.0.0.1:0");
    let server = address("127.42.0.7:8125");
    client.start_udp_connect();
    assert!(permits(&client, server, UdpSend) && permits(&client, server, UdpReceive));
    client.set_udp_address(kernel.local_addr().ok());
    assert!(!permits(&client, server, UdpReceive));
}
