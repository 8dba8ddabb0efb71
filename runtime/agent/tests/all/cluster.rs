//! Test servers (each an API server over a shared store or one of its own), test nodes, and functions that wait.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Secret, ServiceAccount};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::PrivateKeyDer;
use sampan_agent::{Agent, AgentConfig, Link, LinkConfig, NodeRouter, Timing};
use sampan_apiserver::{ApiServer, Config, UserInfo};
use sampan_pki::{Pki, ServingNames};
use sampan_store::{MemoryStore, Storage};
use sampan_transport::{
    Clock, Connection, Credentials, Endpoint, EndpointConfig, Identity, KeyId, PeerTime, Purpose, Role, Skew,
    Stream, Target, TransportError, server_tls_config,
};
use sampan_tunnel::{ServerInfo, Servers, ServersView, TunnelServer};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Far longer than any test takes, even on a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The authority that signs machines' certificates.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        Self(
            CertifiedIssuer::self_signed(
                params,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            )
            .unwrap(),
        )
    }

    fn credentials(&self, role: Role, name: &str, key: &KeyPair) -> Credentials {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, role.organization());
        params.distinguished_name.push(DnType::CommonName, format!("{}{name}", role.prefix()));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let certificate = params.signed_by(key, &self.0).unwrap();
        Credentials {
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            roots: vec![self.0.der().clone()],
        }
    }
}

/// The system's clock with a skew that the test sets.
pub struct TestClock(pub Option<Skew>);

impl Clock for TestClock {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }
    fn floor(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
    fn observe(&self, _: &PeerTime) {}
    fn clock_skew(&self) -> Option<Skew> {
        self.0
    }
}

fn endpoint(credentials: Credentials, listen: SocketAddr) -> Endpoint {
    let identity = Identity::new(credentials).unwrap();
    let mut config = EndpointConfig::new(listen, identity, [7; 64], Arc::new(TestClock(None)));
    config.handshake_timeout = Duration::from_secs(5);
    config.keep_alive = Duration::from_millis(300);
    config.idle_timeout = Duration::from_millis(1500);
    Endpoint::bind(config).unwrap()
}

/// A server's view of the other servers.
pub struct Peers {
    view: watch::Sender<ServersView>,
    /// The endpoint of the server whose view this is.
    own: Mutex<Option<Endpoint>>,
}

#[async_trait]
impl Servers for Peers {
    fn view(&self) -> watch::Receiver<ServersView> {
        self.view.subscribe()
    }

    async fn open(&self, server: &ServerInfo, purpose: Purpose) -> Result<Stream, TransportError> {
        let endpoint = self.own.lock().clone().unwrap();
        let target = Target {
            addresses: server.addresses.clone(),
            role: Role::Server,
            key: Some(server.key),
            allow_tcp: true,
        };
        let connection = endpoint.connect(&target).await?;
        let stream = connection.open(purpose).await?;
        // The handle is leaked, so that the connection outlives the test.
        std::mem::forget(connection);
        Ok(stream)
    }
}

pub struct TestServer {
    pub name: String,
    pub key: KeyId,
    pub api: ApiServer,
    pub tunnels: TunnelServer,
    pub endpoint: Endpoint,
    pub peers: Arc<Peers>,
    credentials: Credentials,
    task: JoinHandle<()>,
}

impl TestServer {
    pub async fn start(authority: &Authority, name: &str, storage: Arc<dyn Storage>) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let credentials = authority.credentials(Role::Server, name, &key);
        let key = KeyId::of_spki(&key.subject_public_key_info());
        let peers = Arc::new(Peers { view: watch::Sender::default(), own: Mutex::default() });
        let tunnels = TunnelServer::new(key, peers.clone());
        let pki = Arc::new(Pki::in_memory(ServingNames::new([], [])).unwrap());
        let mut config = Config::new(storage, pki, "127.0.0.1:6443");
        config.nodes = Some(Arc::new(tunnels.clone()));
        let api = ApiServer::new(config).await.unwrap();
        tunnels.attach(api.clone());
        let endpoint = endpoint(credentials.clone(), "127.0.0.1:0".parse().unwrap());
        *peers.own.lock() = Some(endpoint.clone());
        let task = tokio::spawn(accept(endpoint.clone(), tunnels.clone()));
        Self { name: name.into(), key, api, tunnels, endpoint, peers, credentials, task }
    }

    pub fn address(&self) -> String {
        self.endpoint.local_address().to_string()
    }

    pub fn info(&self) -> ServerInfo {
        ServerInfo { name: self.name.clone(), key: self.key, addresses: vec![self.address()] }
    }

    pub fn admin(&self) -> kube::Client {
        kube::Client::new(self.api.service(UserInfo::admin("admin")), "default")
    }

    /// Removes the server from the network.
    pub async fn vanish(&mut self) {
        self.task.abort();
        self.endpoint.close("the server is going down").await;
    }

    /// Returns the server to the network at the same address.
    pub async fn reappear(&mut self) {
        let listen = self.endpoint.local_address();
        // This drops the last handle of the old socket.
        let placeholder = endpoint(self.credentials.clone(), "127.0.0.1:0".parse().unwrap());
        *self.peers.own.lock() = Some(placeholder.clone());
        self.endpoint = placeholder;
        let begun = Instant::now();
        let endpoint = loop {
            let identity = Identity::new(self.credentials.clone()).unwrap();
            let config = EndpointConfig::new(listen, identity, [7; 64], Arc::new(TestClock(None)));
            match Endpoint::bind(config) {
                Ok(endpoint) => break endpoint,
                Err(error) => assert!(begun.elapsed() < TEST_TIMEOUT, "{error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        *self.peers.own.lock() = Some(endpoint.clone());
        self.task = tokio::spawn(accept(endpoint.clone(), self.tunnels.clone()));
        self.endpoint = endpoint;
    }

    /// A TCP listener for the server, on a port whose UDP packets are dropped.
    pub async fn listen_tcp(&self) -> String {
        let (listener, swallows) = loop {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = std::net::UdpSocket::bind(listener.local_addr().unwrap()) {
                break (listener, udp);
            }
        };
        let address = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(server_tls_config(self.endpoint.identity()).unwrap()));
        let endpoint = self.endpoint.clone();
        tokio::spawn(async move {
            let _swallows = swallows;
            while let Ok((socket, remote)) = listener.accept().await {
                let Ok(tls) = acceptor.accept(socket).await else { continue };
                let chain = tls.get_ref().1.peer_certificates().unwrap().to_vec();
                endpoint.adopt(tls, chain, remote).unwrap();
            }
        });
        address.to_string()
    }
}

/// The accept loop of a server.
async fn accept(endpoint: Endpoint, tunnels: TunnelServer) {
    while let Some(connection) = endpoint.accept().await {
        let tunnels = tunnels.clone();
        tokio::spawn(async move {
            match connection.peer().role {
                Role::Node => tunnels.serve(connection).await,
                Role::Server => serve_peer(connection, tunnels).await,
            }
        });
    }
}

async fn serve_peer(connection: Connection, tunnels: TunnelServer) {
    while let Ok((purpose, stream)) = connection.accept().await {
        let (tunnels, connection) = (tunnels.clone(), connection.clone());
        match purpose {
            Purpose::Relay => drop(tokio::spawn(async move { tunnels.serve_relay(stream).await })),
            Purpose::Pod => drop(tokio::spawn(async move { tunnels.serve_pod(stream, connection).await })),
            _ => {}
        }
    }
}

/// Sets the list of servers and the leader.
pub fn set_servers(servers: &[&TestServer], leader: Option<&TestServer>) {
    let view = ServersView {
        servers: servers.iter().map(|server| server.info()).collect(),
        leader: leader.map(|leader| leader.key),
    };
    for server in servers {
        server.peers.view.send_replace(view.clone());
    }
}

/// Several servers over one store.
pub async fn servers<const N: usize>(authority: &Authority, names: [&str; N]) -> [TestServer; N] {
    let storage: Arc<dyn Storage> = Arc::new(MemoryStore::new());
    let mut all = Vec::new();
    for name in names {
        all.push(TestServer::start(authority, name, storage.clone()).await);
    }
    all.try_into().map_err(|_| "as many as names").unwrap()
}

pub const FAST: Timing = Timing {
    retry: Duration::from_millis(50),
    retry_max: Duration::from_millis(400),
    move_spread: Duration::from_millis(50),
    quic_again: Duration::from_millis(100),
    drain: Duration::from_secs(2),
};

pub fn node_endpoint(authority: &Authority, name: &str) -> Endpoint {
    let [endpoint] = node_endpoints(authority, name);
    endpoint
}

/// Endpoints with one key, each on its own socket.
pub fn node_endpoints<const N: usize>(authority: &Authority, name: &str) -> [Endpoint; N] {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let address = "127.0.0.1:0".parse().unwrap();
    std::array::from_fn(|_| endpoint(authority.credentials(Role::Node, name, &key), address))
}

pub fn metered_endpoint(authority: &Authority, name: &str) -> Endpoint {
    metered_endpoint_with(authority, name, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
}

pub fn metered_endpoint_with(authority: &Authority, name: &str, key: &KeyPair) -> Endpoint {
    let credentials = authority.credentials(Role::Node, name, key);
    let (listen, identity) = ("127.0.0.1:0".parse().unwrap(), Identity::new(credentials).unwrap());
    let mut config = EndpointConfig::new(listen, identity, [7; 64], Arc::new(TestClock(None)));
    config.set_metered(None);
    Endpoint::bind(config).unwrap()
}

/// A node's link with its directory and router.
pub struct TestLink {
    pub link: Link,
    pub router: NodeRouter,
    pub endpoint: Endpoint,
    pub dir: tempfile::TempDir,
    _stop: tokio_util::sync::DropGuard,
}

impl TestLink {
    pub fn start(authority: &Authority, name: &str, seeds: Vec<String>) -> Self {
        let (dir, endpoint) = (tempfile::tempdir().unwrap(), node_endpoint(authority, name));
        let (router, stop) = (NodeRouter::new(name), CancellationToken::new());
        let config = LinkConfig {
            endpoint: endpoint.clone(),
            seeds,
            directory: dir.path().to_owned(),
            router: router.clone(),
            timing: FAST,
        };
        let (link, _) = Link::start(config, stop.clone()).unwrap();
        Self { link, router, endpoint, dir, _stop: stop.drop_guard() }
    }

    /// Waits until the link is connected to this server.
    pub async fn at(&self, server: &TestServer) {
        let mut state = self.link.state();
        let there = state.wait_for(|s| s.connected.as_ref().is_some_and(|c| c.key == server.key));
        tokio::time::timeout(TEST_TIMEOUT, there).await.expect("it connects").unwrap();
    }
}

/// An agent with a directory that outlives it.
pub async fn agent(authority: &Authority, dir: &Path, servers: Vec<String>) -> Agent {
    let mut config = AgentConfig::new("n1", dir, node_endpoint(authority, "n1"), servers);
    config.timing = FAST;
    config.first_wait = Duration::from_millis(300);
    Agent::start(config).await.unwrap()
}

pub fn from<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Creates the objects that a pod in the namespace `default` on the node `n1` needs.
pub async fn furnish(client: &kube::Client) {
    let post = PostParams::default();
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), "default");
    accounts.create(&post, &from(json!({"metadata": {"name": "default"}}))).await.unwrap();
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "default");
    for (name, data) in [("kube-root-ca.crt", json!({"ca.crt": "x"})), ("files", json!({"f": "plain text"}))]
    {
        maps.create(&post, &from(json!({"metadata": {"name": name}, "data": data}))).await.unwrap();
    }
    let secrets: Api<Secret> = Api::namespaced(client.clone(), "default");
    let secret = json!({"metadata": {"name": "keys"}, "stringData": {"k": "a well kept secret"}});
    secrets.create(&post, &from(secret)).await.unwrap();
}

/// Creates a pod that mounts a secret and a config map.
pub async fn pod(client: &kube::Client, name: &str, command: &[&str]) -> Pod {
    let pod = json!({"metadata": {"name": name}, "spec": {
        "nodeName": "n1",
        "volumes": [
            {"name": "keys", "secret": {"secretName": "keys"}},
            {"name": "files", "configMap": {"name": "files"}},
            {"name": "optional", "configMap": {"name": "optional", "optional": true}}
        ],
        "containers": [{
            "name": "a", "image": "there:1", "command": command,
            "volumeMounts": [{"name": "keys", "mountPath": "/k"}, {"name": "files", "mountPath": "/f"}]
        }]
    }});
    Api::<Pod>::namespaced(client.clone(), "default")
        .create(&PostParams::default(), &from(pod))
        .await
        .unwrap()
}

pub async fn node(client: &kube::Client, name: &str) -> Node {
    let node = from(json!({"metadata": {"name": name}}));
    Api::all(client.clone()).create(&PostParams::default(), &node).await.unwrap()
}

pub async fn namespace_uid(client: &kube::Client, name: &str) -> Option<String> {
    Api::<Namespace>::all(client.clone()).get(name).await.unwrap().metadata.uid
}

/// Waits until `look` returns something.
pub async fn eventually<T, Fut>(what: &str, mut look: impl FnMut() -> Fut) -> T
where
    Fut: Future<Output = Option<T>>,
{
    let begun = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(begun.elapsed() < TEST_TIMEOUT, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
