//! The translation of the addresses that guests name, and the checks of them.

use super::*;

pub(super) fn net(host_network: bool) -> PodNet {
    net_in(Arc::new(HostNetwork::default()), host_network)
}

fn net_in(network: Arc<dyn PodConnectivity>, host_network: bool) -> PodNet {
    PodNet::new(&config(host_network), network)
}

pub(super) fn config(host_network: bool) -> SandboxConfig {
    SandboxConfig {
        pod: PodRef { namespace: "default".into(), name: "web".into(), uid: "1".into() },
        attempt: 0,
        hostname: "web".into(),
        addresses: vec!["127.42.0.7".parse().unwrap()],
        host_network,
        log_directory: "/tmp".into(),
        host_aliases: vec![("192.0.2.1".parse().unwrap(), vec!["db".into()])],
        dns: DnsConfig::default(),
        linux: Default::default(),
    }
}

pub(super) fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn binds_land_on_the_pods_own_address_or_nowhere() {
    let cases = [
        ("0.0.0.0:80", Some("127.42.0.7:80")),
        ("127.0.0.1:80", Some("127.42.0.7:80")),
        ("127.42.0.7:80", Some("127.42.0.7:80")),
        ("127.42.0.8:80", None),
        ("192.168.1.1:80", None),
        ("[::]:80", None),
    ];
    for (wanted, expected) in cases {
        assert_eq!(net(false).bind_address(address(wanted)), expected.map(address), "{wanted}");
        assert_eq!(net(true).bind_address(address(wanted)), Some(address(wanted)));
    }
}

#[test]
fn the_loopback_address_is_the_pod_itself() {
    assert_eq!(net(false).connect_address(address("127.0.0.1:80")), address("127.42.0.7:80"));
    assert_eq!(net(false).connect_address(address("127.42.0.9:80")), address("127.42.0.9:80"));
    for spelling in ["0.0.0.0:80", "[::ffff:0.0.0.0]:80", "[::ffff:127.0.0.1]:80"] {
        assert_eq!(net(false).connection_target(address(spelling)), address("127.42.0.7:80"), "{spelling}");
    }
    assert_eq!(net(false).connection_target(address("[::ffff:10.42.1.9]:80")), address("10.42.1.9:80"));
    assert_eq!(net(true).connect_address(address("127.0.0.1:80")), address("127.0.0.1:80"));
    for (remote, source) in [
        ("127.42.0.9:80", Some("127.42.0.7:0")),
        ("127.43.0.1:443", Some("127.42.0.7:0")),
        ("10.42.1.9:80", None),
        ("1.1.1.1:53", None),
        ("192.168.1.1:80", None),
    ] {
        assert_eq!(net(false).source_address(address(remote)), source.map(address), "{remote}");
        assert_eq!(net(true).source_address(address(remote)), None);
    }
}

#[test]
fn a_datagram_client_begins_with_its_pods_address_if_there_is_one() {
    for (wanted, expected) in [
        ("0.0.0.0:0", Some("127.42.0.7:0")),
        ("0.0.0.0:53", Some("127.42.0.7:53")),
        ("127.0.0.1:0", Some("127.42.0.7:0")),
        ("[::]:0", Some("[::]:0")),
        ("[::]:53", None),
    ] {
        assert_eq!(net(false).datagram_bind_address(address(wanted)), expected.map(address), "{wanted}");
    }
}

#[test]
fn the_nodes_own_loopback_services_are_out_of_reach() {
    use SocketAddrUse::{TcpAccept, TcpBind, TcpConnect, TcpListen, UdpSend};
    let cases = [
        ("127.42.0.7:80", TcpBind, true),
        ("0.0.0.0:80", TcpBind, false),
        ("0.0.0.0:0", TcpBind, true),
        ("0.0.0.0:0", TcpListen, false),
        ("127.42.0.9:80", TcpConnect, true),
        ("127.0.0.53:53", UdpSend, false),
        ("127.0.0.1:22", TcpConnect, false),
        ("[::1]:22", TcpConnect, false),
        ("[::]:22", TcpConnect, false),
        ("0.0.0.0:22", TcpConnect, false),
        ("[::ffff:0.0.0.0]:53", UdpSend, false),
        ("93.184.216.34:80", TcpConnect, true),
        ("127.42.0.9:1234", TcpAccept, true),
    ];
    for (remote, use_, expected) in cases {
        assert_eq!(net(false).permits(address(remote), use_), expected, "{remote} {use_:?}");
        assert!(net(true).permits(address(remote), use_));
    }
}

/// A privileged node: its sockets have ports that are 1,000 higher, and `::1` has a stand-in.
#[derive(Default)]
struct Privileged {
    masquerades: AtomicBool,
}

#[async_trait]
impl PodConnectivity for Privileged {
    async fn resolve(&self, _: &PodRef, _: &DnsConfig, _: &str) -> Result<Vec<IpAddr>, ResolveError> {
        Err(ResolveError::Unresolvable)
    }

    fn public_address(&self, bound: SocketAddr) -> SocketAddr {
        SocketAddr::new(bound.ip(), bound.port() - 1000)
    }

    fn loopback_stand_in(&self, _: IpAddr) -> Option<IpAddr> {
        "fd00::7".parse().ok()
    }

    fn masquerade(&self) {
        self.masquerades.store(true, Relaxed);
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        HostNetwork::default().is_cluster(address)
    }

    fn may_connect(&self, pod: &PodRef, remote: SocketAddr, by: Transport) -> bool {
        HostNetwork::default().may_connect(pod, remote, by)
    }

    fn may_accept(&self, _: &PodRef, _: SocketAddr, _: Transport, _: &[u16]) -> bool {
        true
    }
}

#[test]
fn a_pod_without_an_ipv6_address_has_an_ipv6_loopback_address_of_its_own() {
    let net = net_in(Arc::new(Privileged::default()), false);
    let named = address("[::1]:80");
    let stand_in = address("[fd00::7]:80");
    assert_eq!(net.bind_address(named), Some(stand_in));
    assert_eq!(net.socket_target(named, Transport::Tcp), stand_in);
    assert_eq!(net.source_address(stand_in), Some(address("[fd00::7]:0")));
    assert!(
        net.permits(stand_in, SocketAddrUse::TcpListen) && !net.permits(named, SocketAddrUse::TcpConnect)
    );
    assert_eq!(
        (
            net.shown_local(address("[fd00::7]:1080"), None, Transport::Tcp),
            net.shown_remote(stand_in, None, Transport::Tcp)
        ),
        (named, named)
    );
    assert_eq!(net.bind_address(address("[::]:80")), None);
}

#[test]
fn masquerading_begins_with_the_first_datagram_that_needs_it() {
    let network = Arc::new(Privileged::default());
    let net = net_in(network.clone(), false);
    let sends =
        |to: &str| net.permits(address(to), SocketAddrUse::UdpSend) && network.masquerades.load(Relaxed);
    assert!(!sends("192.0.2.1:47808"));
    let own = address("127.42.0.7:48808");
    net.after_bind(address("0.0.0.0:48808"), own, own, Transport::Udp, &ports::Owner::default());
    assert!(!sends("127.42.0.9:47808") && sends("192.0.2.1:47808"));
}

#[tokio::test]
async fn literals_and_own_names_need_no_resolver() {
    let net = net(false);
    for (name, expected) in [
        ("10.1.2.3", "10.1.2.3"),
        ("localhost", "127.0.0.1"),
        ("web", "127.42.0.7"),
        ("WEB.", "127.42.0.7"),
        ("db", "192.0.2.1"),
    ] {
        assert_eq!(net.resolve(name).await.unwrap(), [expected.parse::<IpAddr>().unwrap()], "{name}");
    }
    for name in ["", "a b", "http://x"] {
        assert!(matches!(net.resolve(name).await, Err(ResolveError::Invalid)), "{name}");
    }
}

#[tokio::test]
async fn a_pod_with_a_subdomain_knows_its_full_and_its_short_name() {
    let full_name = "web.members.default.svc.cluster.local";
    for hostname in ["web", full_name] {
        let mut config = config(false);
        config.hostname = hostname.into();
        config.linux.full_name = Some(full_name.into());
        let net = PodNet::new(&config, Arc::new(Privileged::default()));
        for name in ["web", full_name, "WEB.members.default.svc.cluster.local."] {
            assert_eq!(net.resolve(name).await, Ok(config.addresses.clone()), "{hostname}: {name}");
        }
        assert_eq!(
            net.resolve("db.members.default.svc.cluster.local").await,
            Err(ResolveError::Unresolvable)
        );
    }
}
