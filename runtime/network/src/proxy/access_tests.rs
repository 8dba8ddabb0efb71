//! All combinations of a client, a way, a destination pod, a protocol and a policy on two nodes, against a model of what
//! Kubernetes promises. A connection is followed through the checks of the nodes that it passes, each with the source address
//! that it has there. `.ci/deep access` makes the same connections with real sockets.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::policy::Acceptance;

const OUTSIDE: [u8; 4] = [198, 51, 100, 9];
/// The destination is a pod of node 0 with this address. Its ports are 8080 and 8081.
const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(10, 42, 0, 9)), 8080);
const CLUSTER_IP: [u8; 4] = [127, 43, 9, 99];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Wasm,
    Linux,
}

/// A client, with the number of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    Pod(Kind, u8),
    Machine(u8),
    /// A WebAssembly pod in the host's network.
    HostPod(u8),
    Outside,
}

/// A way, with the number of the node that the client addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientPath {
    PodAddress,
    ClusterIp,
    NodePort(u8),
    Balancer(u8),
    HostPort,
    /// Ingresses and gateways reach their backends in the same way.
    Ingress(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    AllowAll,
    DenyIngress,
    FromClients,
    FromOutside,
    FromNodes,
    OnlyItsPort,
    OnlyAnotherPort,
    OnlyTcp,
    DenyEgress,
    EgressToServer,
}

impl Rule {
    fn spec(self) -> Value {
        let app = |name: &str| json!({"matchLabels": {"app": name}});
        let ingress = |rules: Value| json!({"podSelector": app("server"), "policyTypes": ["Ingress"], "ingress": rules});
        let egress =
            |rules: Value| json!({"podSelector": app("client"), "policyTypes": ["Egress"], "egress": rules});
        let port = |port: u16| json!([{"ports": [{"port": port}, {"port": port, "protocol": "UDP"}]}]);
        match self {
            Self::AllowAll => ingress(json!([{}])),
            Self::DenyIngress => ingress(json!([])),
            Self::FromClients => ingress(json!([{"from": [{"podSelector": app("client")}]}])),
            Self::FromOutside => ingress(json!([{"from": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}])),
            Self::FromNodes => ingress(json!([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}])),
            Self::OnlyItsPort => ingress(port(8080)),
            Self::OnlyAnotherPort => ingress(port(8081)),
            Self::OnlyTcp => ingress(json!([{"ports": [{"protocol": "TCP"}]}])),
            Self::DenyEgress => egress(json!([])),
            Self::EgressToServer => egress(json!([{"to": [{"podSelector": app("server")}]}])),
        }
    }
}

impl Who {
    fn node(self) -> Option<u8> {
        match self {
            Self::Pod(_, node) | Self::Machine(node) | Self::HostPod(node) => Some(node),
            Self::Outside => None,
        }
    }
}

impl ClientPath {
    /// The node whose address the client uses.
    fn node(self) -> Option<u8> {
        match self {
            Self::NodePort(node) | Self::Balancer(node) | Self::Ingress(node) => Some(node),
            Self::HostPort => Some(0),
            Self::PodAddress | Self::ClusterIp => None,
        }
    }
}

/// What Kubernetes promises; `None` where that depends on which address a node uses.
fn model(who: Who, way: ClientPath, kind: Kind, protocol: Protocol, rule: Rule) -> Option<bool> {
    let leaves_cluster =
        way.node().is_some_and(|node| Some(node) != who.node()) || matches!(way, ClientPath::Ingress(_));
    if matches!(who, Who::Pod(..))
        && (rule == Rule::DenyEgress || (rule == Rule::EgressToServer && leaves_cluster))
    {
        return Some(false);
    }
    // An ingress is a client of its own, and a pod has its node's address at another machine.
    let seen = match (who, way) {
        (_, ClientPath::Ingress(node)) | (Who::HostPod(node), _) => Who::Machine(node),
        (Who::Pod(_, node), _) if leaves_cluster => Who::Machine(node),
        _ => who,
    };
    let is_allowed = match rule {
        Rule::AllowAll | Rule::OnlyItsPort | Rule::DenyEgress | Rule::EgressToServer => true,
        Rule::DenyIngress | Rule::OnlyAnotherPort => false,
        Rule::FromClients => matches!(seen, Who::Pod(..)),
        Rule::FromOutside => seen == Who::Outside,
        Rule::FromNodes => matches!(seen, Who::Machine(_)),
        Rule::OnlyTcp => protocol == Protocol::Tcp,
    };
    let is_direct = way == ClientPath::PodAddress;
    match seen {
        // A pod's own node always reaches it, unless it goes by way of another.
        Who::Machine(0) => Some(is_allowed || way.node() != Some(1)),
        Who::Machine(_) if is_direct && rule == Rule::FromNodes => None,
        // The datagrams of a WebAssembly pod have its node's address.
        Who::Pod(Kind::Wasm, 1) if is_direct && protocol == Protocol::Udp && rule == Rule::FromClients => {
            None
        }
        // A WebAssembly pod cannot tell the ports of datagrams apart.
        _ if is_direct && (kind, protocol, rule) == (Kind::Wasm, Protocol::Udp, Rule::OnlyItsPort) => None,
        _ => Some(is_allowed),
    }
}

fn machine(node: u8) -> IpAddr {
    [192, 0, 2, node + 1].into()
}

fn pod_address(kind: Kind, node: u8) -> IpAddr {
    [10, 42, node, if kind == Kind::Wasm { 2 } else { 3 }].into()
}

struct NoPods;

impl LocalPods for NoPods {
    fn hand_over(
        &self,
        _: SocketAddr,
        connection: std::net::TcpStream,
        _: SocketAddr,
    ) -> Result<(), std::net::TcpStream> {
        Err(connection)
    }
}

/// A node that knows the server's service, and opens no sockets for it.
fn node(number: u8) -> Proxy {
    let on_outside_network = [198, 51, 100, number + 1].into();
    let (name, addresses) =
        (format!("node-{number}"), watch::channel(BTreeSet::from([machine(number), on_outside_network])).1);
    let (pods, own_pods) = ("10.42.0.0/16".parse().unwrap(), format!("10.42.{number}.0/24").parse().unwrap());
    let policies = Policies::new(&name, pods, own_pods, addresses.clone());
    policies.set_node_addresses(watch::channel(vec![machine(number)]).1);
    policies.set_ingress_ports(vec![80]);
    let proxy = Proxy::new(ProxyConfig {
        slices: Slices::new(&name),
        node: name,
        pods,
        own_pods,
        services: ServiceRange::set_up("127.43.0.0/16".parse().unwrap(), &crate::SetUp::Routed),
        addresses,
        announced: watch::channel(BTreeSet::new()).1,
        policies,
        descriptors: sampan_resources::limits::descriptors(),
        memory: sampan_http::buffers::Pools::of(sampan_resources::Consumer::Traffic),
        local_pods: Arc::new(NoPods),
        remote: None,
        routed: watch::channel(Routed::default()).1,
        report: Arc::new(|_, _, _| {}),
    })
    .unwrap();
    let ports = |port: u16| {
        ["TCP", "UDP"]
            .map(|protocol| json!({"name": protocol, "protocol": protocol, "port": port, "nodePort": 30_080}))
    };
    let service = json!({"metadata": {"namespace": "ns", "name": "web"},
        "spec": {"type": "LoadBalancer", "clusterIP": IpAddr::from(CLUSTER_IP), "ports": ports(7000)}});
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": ports(8080), "endpoints": [{"addresses": [SERVER.ip()], "nodeName": "node-0"}],
    });
    proxy.0.table.write().put_service(Arc::new(serde_json::from_value(service).unwrap()));
    let slices = [Arc::new(serde_json::from_value(slice).unwrap())];
    proxy.0.table.write().set_slices(&ObjectKey::new("ns", "web"), &slices);
    proxy
}

fn apply(node: &Proxy, rule: Rule) {
    let pod = |name: String, app: &str, node: u8, address: IpAddr, ports: Value| {
        json!({"metadata": {"namespace": "ns", "name": name, "labels": {"app": app}}, "status": {"podIP": address},
            "spec": {"nodeName": format!("node-{node}"), "containers": [{"name": "c", "ports": ports}]}})
    };
    let host_ports =
        ["TCP", "UDP"].map(|protocol| json!({"containerPort": 8080, "hostPort": 8081, "protocol": protocol}));
    let clients = [Kind::Wasm, Kind::Linux].into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]);
    let clients = clients.map(|(kind, node)| {
        pod(format!("{kind:?}{node}"), "client", node, pod_address(kind, node), json!([]))
    });
    let pods = clients.chain([pod("server".into(), "server", 0, SERVER.ip(), json!(host_ports))]).collect();
    node.0
        .config
        .policies
        .set(json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": rule.spec()}), pods);
}

/// One connection on its way through the nodes.
struct Connection<'a> {
    nodes: &'a [Proxy; 2],
    who: Who,
    way: ClientPath,
    kind: Kind,
    protocol: Protocol,
}

impl Connection<'_> {
    fn node(&self, number: u8) -> &Proxy {
        &self.nodes[usize::from(number)]
    }

    fn destination(&self) -> SocketAddr {
        match self.way {
            ClientPath::PodAddress => SERVER,
            ClientPath::ClusterIp => (CLUSTER_IP, 7000).into(),
            ClientPath::NodePort(node) => (machine(node), 30_080).into(),
            ClientPath::Balancer(node) => (machine(node), 7000).into(),
            ClientPath::HostPort => (machine(0), 8081).into(),
            ClientPath::Ingress(node) => (machine(node), 80).into(),
        }
    }

    /// The source address, where the connection first arrives.
    fn source(&self) -> IpAddr {
        let Some(node) = self.who.node() else { return OUTSIDE.into() };
        match (self.who, self.way.node()) {
            (Who::Pod(Kind::Linux, _), entered) if entered.is_none_or(|entered| entered == node) => {
                pod_address(Kind::Linux, node)
            }
            (Who::Pod(Kind::Wasm, _), None) if self.protocol == Protocol::Tcp => {
                pod_address(Kind::Wasm, node)
            }
            (_, None) => [10, 42, node, 1].into(),
            (_, Some(_)) => machine(node),
        }
    }

    fn leaves(&self) -> bool {
        let (to, protocol) = (self.destination(), self.protocol);
        match self.who {
            Who::Pod(Kind::Wasm, node) => {
                let (proxy, pod) = (self.node(node), ObjectKey::new("ns", format!("Wasm{node}")));
                if self.way == ClientPath::ClusterIp {
                    return protocol == Protocol::Tcp || proxy.may_send(&pod, to);
                }
                proxy.0.config.policies.may_connect(&pod, to, protocol) && proxy.may_enter(&pod, to, protocol)
            }
            Who::Pod(Kind::Linux, node) => {
                let (policies, from) = (&self.node(node).0.config.policies, pod_address(Kind::Linux, node));
                self.way == ClientPath::ClusterIp
                    || policies.may_travel(from, to.ip(), Some(protocol), Some(to.port()))
            }
            Who::HostPod(node) => self.node(node).may_reach_from_host(to, protocol),
            Who::Machine(_) | Who::Outside => true,
        }
    }

    fn is_forwarded(&self, node: u8, at: FrontendKind) -> bool {
        let (inner, frontend) = (&self.node(node).0, Frontend { protocol: self.protocol, at });
        let port = inner.table.read().find(&frontend).cloned().unwrap();
        let is_own = || matches!(self.who, Who::Pod(Kind::Wasm, own) | Who::HostPod(own) if own == node);
        let client = inner.identify_by(self.source(), &frontend, &port, is_own);
        port.endpoints(Via::Cluster)
            .iter()
            .any(|to| client.may_pass(&inner.config.policies, to, self.protocol))
    }

    fn arrives(&self) -> bool {
        let (policies, from, protocol) = (&self.node(0).0.config.policies, self.source(), self.protocol);
        let accepts =
            |ports: &[u16]| policies.may_accept(&ObjectKey::new("ns", "server"), from, protocol, ports);
        match (self.way, self.kind) {
            (ClientPath::PodAddress, Kind::Linux) => {
                policies.may_travel(from, SERVER.ip(), Some(protocol), Some(8080))
            }
            (ClientPath::PodAddress, Kind::Wasm) => match accepts(&[8080, 8081]) {
                Acceptance::DependsOnPort => {
                    protocol == Protocol::Tcp && accepts(&[8080]) == Acceptance::Allowed
                }
                acceptance => acceptance == Acceptance::Allowed,
            },
            (ClientPath::HostPort, Kind::Linux) => {
                policies.may_pass(from, &Endpoint { address: SERVER, locality: Locality::Here }, protocol)
            }
            (ClientPath::HostPort, Kind::Wasm) => accepts(&[8080]) == Acceptance::Allowed,
            (ClientPath::ClusterIp, _) => {
                self.is_forwarded(self.who.node().unwrap(), FrontendKind::Cluster(self.destination()))
            }
            (ClientPath::NodePort(node), _) => self.is_forwarded(node, FrontendKind::Node(30_080)),
            (ClientPath::Balancer(node), _) => self.is_forwarded(node, FrontendKind::Balancer(7000)),
            (ClientPath::Ingress(node), _) => {
                let port = self
                    .node(node)
                    .backend(&ObjectKey::new("ns", "web"), &PortRef::Name("TCP".into()))
                    .unwrap();
                port.endpoints(Via::Shortcut).iter().any(|to| self.node(node).machine_may_reach(to, protocol))
            }
        }
    }
}

#[tokio::test]
async fn policies_hold_for_every_client_by_every_way() {
    use Rule::*;
    let nodes = [node(0), node(1)];
    let of_node = |node| {
        [Who::Pod(Kind::Wasm, node), Who::Pod(Kind::Linux, node), Who::Machine(node), Who::HostPod(node)]
    };
    let clients = [&of_node(0)[..], &of_node(1), &[Who::Outside]].concat();
    let by_node = |node| [ClientPath::NodePort(node), ClientPath::Balancer(node), ClientPath::Ingress(node)];
    let ways = [
        &[ClientPath::PodAddress, ClientPath::ClusterIp, ClientPath::HostPort][..],
        &by_node(0),
        &by_node(1),
    ]
    .concat();
    let targets =
        [Kind::Wasm, Kind::Linux].map(|kind| [(kind, Protocol::Tcp), (kind, Protocol::Udp)]).concat();
    let (mut wrong, mut judged) = (Vec::new(), [0, 0]);
    for rule in [
        AllowAll,
        DenyIngress,
        FromClients,
        FromOutside,
        FromNodes,
        OnlyItsPort,
        OnlyAnotherPort,
        OnlyTcp,
        DenyEgress,
        EgressToServer,
    ] {
        nodes.iter().for_each(|node| apply(node, rule));
        for (&who, &way) in clients.iter().flat_map(|who| ways.iter().map(move |way| (who, way))) {
            for &(kind, protocol) in &targets {
                let exists = (who, way) != (Who::Outside, ClientPath::ClusterIp)
                    && (protocol == Protocol::Tcp || !matches!(way, ClientPath::Ingress(_)));
                let Some(expected) = model(who, way, kind, protocol, rule).filter(|_| exists) else {
                    continue;
                };
                judged[usize::from(expected)] += 1;
                let connection = Connection { nodes: &nodes, who, way, kind, protocol };
                if (connection.leaves() && connection.arrives()) != expected {
                    wrong.push(format!(
                        "{rule:?}: {who:?} by {way:?} to {kind:?}/{protocol}: expected {expected}"
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(judged.iter().all(|count| *count > 500), "{judged:?}");
}

#[tokio::test]
async fn a_connection_of_the_ingress_ends_when_a_policy_forbids_it() {
    let (proxy, (near, _far)) = (node(1), tokio::io::duplex(1));
    let mut stream = proxy.until_forbidden(
        Box::new(near),
        &Endpoint { address: SERVER, locality: Locality::Node("node-0".into()) },
    );
    let reading = tokio::spawn(async move { stream.read_u8().await });
    tokio::task::yield_now().await;
    apply(&proxy, Rule::DenyIngress);
    assert!(reading.await.unwrap().unwrap_err().to_string().contains("network policy"));
}
