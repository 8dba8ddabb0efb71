//! Ingresses: requests from outside reach services by their hosts and paths, through any node.
//!
//! A pure table ([`Routes`]) says which rule a request is for; it is rebuilt when an ingress or a class changes.
//! Below it lies a thin proxy: sockets on the machine's own addresses ([`listen`]), clients' connections
//! ([`serve`]), one request at a time ([`respond`]), and connections to endpoints, which are kept for a while
//! ([`dial`], [`pool`]). Endpoints come from the table of services that the service proxy has. Without an ingress
//! nothing listens. Gateways of Gateway API are served in the same way, from a table that a controller makes
//! ([`gateway`]).
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod access;
#[cfg(test)]
mod access_tests;
mod backend_tls;
mod body;
mod canary;
mod certificates;
mod counts;
mod default_certificate;
mod dial;
mod gateway;
mod headers;
mod host;
mod limits;
mod listen;
mod memory;
mod path;
mod pool;
mod proxy_protocol;
mod respond;
mod routes;
mod secrets;
mod serve;
mod settings;
#[cfg(test)]
mod socket_tests;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Api;
use parking_lot::Mutex;
use sampan_api::gateway::{ENTRY, TABLE, Table};
use sampan_api::ingress::Class;
use sampan_client::{Change, Informer, ObjectKey, Reader, SharedInformers};
use sampan_resources::Connections;
use sampan_trace::{Tracer, Tracing};
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use backend_tls::BackendTls;
pub use counts::Counts;
pub use default_certificate::DefaultCertificate;
pub use limits::Limits;
pub use routes::ACME_THUMBPRINT;
pub use routes::{Backend, Route, Routes};
pub use settings::{BackendProtocol, Redirect, Settings};

use access::Https;
use certificates::Certificates;
use dial::Dialer;
use limits::Limiter;
use listen::Listeners;
use memory::Clients;
use sampan_network::Proxy;
use sampan_network::dns::Resolver;
use secrets::Secrets;
use serve::Kind;

/// The pause before a port that could not be opened is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Receives messages for users about an ingress or, without one, about the node: a reason in one word, and a sentence.
pub type Report = dyn Fn(Option<&ObjectKey>, &str, String) + Send + Sync;

/// The ports for clients; 0 disables one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The port for HTTP.
    pub http: u16,
    /// The port for HTTPS.
    pub https: u16,
}

impl Ports {
    /// The key and the value of a Node's annotation with the ports that this process opens for these.
    #[must_use]
    pub fn annotation(self) -> (String, String) {
        let opened = |port: u16| match std::net::UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, port)) {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied && port < 1024 => {
                port + sampan_network::proxy::UNPRIVILEGED
            }
            _ => port,
        };
        (
            "sampan.dev/ingress-ports".to_owned(),
            format!("http={},https={}", opened(self.http), opened(self.https)),
        )
    }
}

/// The configuration of the ingress proxy.
pub struct IngressConfig {
    /// Its ports.
    pub ports: Ports,
    /// The load balancers whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    /// The machine's own addresses.
    pub addresses: watch::Receiver<BTreeSet<IpAddr>>,
    /// The service proxy, which knows the endpoints of services and how to reach them.
    pub proxy: Proxy,
    /// Looks up the hosts of `ExternalName` services.
    pub names: Arc<Resolver>,
    /// The client for the secrets that ingresses name.
    pub client: kube::Client,
    /// The certificate for hosts without a secret.
    pub default_certificate: DefaultCertificate,
    /// The counts of responses.
    pub counts: Counts,
    /// The settings for the spans of requests, if they are exported.
    pub tracing: Option<Tracing>,
    /// Receives messages for users.
    pub report: Arc<Report>,
}

struct Inner {
    ports: Ports,
    proxy_protocol: Vec<IpNet>,
    certificates: Arc<Certificates>,
    tls: TlsAcceptor,
    dialer: Dialer,
    names: Arc<Resolver>,
    counts: Counts,
    tracer: Option<Tracer>,
    limiter: Limiter,
    report: Arc<Report>,
    /// The port for HTTPS, once it is open.
    tls_port: AtomicU16,
    stopping: CancellationToken,
    /// Ends the connections that outlast the stop. They run on threads that they would keep alive.
    stopped: CancellationToken,
    /// The tasks of clients' connections.
    connections: TaskTracker,
    /// The connections of clients; during a request they count against its service.
    clients: Clients,
}

impl Inner {
    fn opened(&self, kind: Kind, port: u16) {
        if kind == Kind::Tls {
            self.tls_port.store(port, Relaxed);
        }
    }

    fn https(&self) -> Https {
        match (self.ports.https, self.tls_port.load(Relaxed)) {
            (0, _) => Https::Off,
            (_, 0) => Https::Unavailable,
            (_, port) => Https::At(port),
        }
    }
}

/// The reverse proxy that serves ingresses and gateways on a node.
pub struct IngressProxy {
    inner: Arc<Inner>,
    addresses: watch::Receiver<BTreeSet<IpAddr>>,
    default_certificate: DefaultCertificate,
    ingresses: Reader<Ingress>,
    classes: Reader<IngressClass>,
    changed: Arc<Notify>,
    /// The table of the Gateway API's rules and certificates.
    table: Arc<Mutex<Table>>,
    client: kube::Client,
    secrets: Secrets,
    /// The messages that were reported already.
    reported: Vec<(ObjectKey, String)>,
}

impl IngressProxy {
    /// A proxy that gets ingresses and classes from `informers`.
    ///
    /// # Errors
    /// When TLS cannot be configured.
    pub fn new(config: IngressConfig, informers: &mut SharedInformers) -> Result<Self, rustls::Error> {
        let certificates = Arc::new(Certificates::default());
        let tls = certificates::server_config(Arc::clone(&certificates))?;
        let inner = Inner {
            ports: config.ports,
            proxy_protocol: config.proxy_protocol,
            certificates: Arc::clone(&certificates),
            tls: TlsAcceptor::from(Arc::new(tls)),
            clients: Clients::new(Connections::new(config.proxy.new_share()), config.proxy.new_allowance()),
            dialer: Dialer::new(config.proxy),
            names: config.names,
            counts: config.counts,
            tracer: config.tracing.map(|tracing| Tracer::new(tracing, Vec::new())),
            limiter: Limiter::default(),
            report: Arc::clone(&config.report),
            tls_port: AtomicU16::new(0),
            stopping: CancellationToken::new(),
            stopped: CancellationToken::new(),
            connections: TaskTracker::new(),
        };
        let changed = Arc::new(Notify::new());
        let (by_ingress, by_class) = (Arc::clone(&changed), Arc::clone(&changed));
        informers.on_change::<Ingress>(move |_| by_ingress.notify_one());
        informers.on_change::<IngressClass>(move |_| by_class.notify_one());
        Ok(Self {
            inner: Arc::new(inner),
            addresses: config.addresses,
            default_certificate: config.default_certificate,
            ingresses: informers.reader(),
            classes: informers.reader(),
            changed,
            table: Arc::default(),
            client: config.client.clone(),
            secrets: Secrets::new(config.client, certificates, config.report),
            reported: Vec::new(),
        })
    }

    /// Serves until `shutdown`; requests in progress may then end.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let _stopped = self.inner.stopped.clone().drop_guard();
        sampan_util::spawn(self.follow_gateways().run(shutdown.clone()));
        // With only some of the ingresses, an open rule could get the requests of a restricted one.
        shutdown
            .run_until_cancelled(async { self.ingresses.synced().await && self.classes.synced().await })
            .await;
        let mut listeners = Listeners::default();
        let mut serves = false;
        loop {
            tokio::select! {
                () = shutdown.cancelled() => break,
                () = self.changed.notified() => serves = self.rebuild_routes(),
                Ok(()) = self.addresses.changed() => {}
                () = tokio::time::sleep(RETRY_DELAY), if listeners.any_failed() => {}
            }
            if serves {
                let addresses = self.addresses.borrow_and_update().clone();
                self.update_default_certificate(addresses.clone()).await;
                listeners.reconcile(&self.inner, &addresses);
            } else {
                listeners.clear();
            }
        }
        drop(listeners);
        self.inner.stopping.cancel();
        self.inner.connections.close();
        self.inner.connections.wait().await;
    }

    async fn update_default_certificate(&mut self, addresses: BTreeSet<IpAddr>) {
        if self.inner.ports.https == 0 {
            return;
        }
        let settings = self.default_certificate.clone();
        let certificates = Arc::clone(&self.inner.certificates);
        let update = move || {
            let served = certificates.fallback.read().clone();
            if let Some(certificate) = settings.get(served.as_deref(), &addresses) {
                *certificates.fallback.write() = Some(Arc::new(certificate));
            }
        };
        drop(tokio::task::spawn_blocking(update).await);
    }

    /// Watches the ConfigMap in which the controller publishes the table for gateways.
    fn follow_gateways(&self) -> Informer<ConfigMap> {
        let (namespace, name) = TABLE;
        let only = &format!("metadata.name={name}");
        let mut informer = Informer::new(Api::namespaced(self.client.clone(), namespace), only);
        let (table, changed) = (Arc::clone(&self.table), Arc::clone(&self.changed));
        informer.on_change(move |change: &Change<ConfigMap>| {
            let text = match change {
                Change::Deleted(_) => None,
                change => change.object().data.as_ref().and_then(|data| data.get(ENTRY).cloned()),
            };
            match serde_json::from_str(text.as_deref().unwrap_or(r#"{"rules":[],"certificates":[]}"#)) {
                Ok(read) => *table.lock() = read,
                // A newer release wrote the table: the last one that could be read stays in use.
                Err(error) => return tracing::warn!(%error, "failed to parse the gateway routing table; keeping the previous one"),
            }
            changed.notify_one();
        });
        informer
    }

    /// Rebuilds the table of routes; returns whether there is anything to serve.
    fn rebuild_routes(&mut self) -> bool {
        let classes: Vec<Class> = self.classes.list().iter().map(|class| view(class)).collect();
        let routes = Routes::new(&self.ingresses.list(), &classes);
        let routes = Arc::new(routes.with_gateways(self.table.lock().clone()));
        let secrets = routes.secrets().cloned().collect();
        let serves = !routes.is_empty();
        for (ingress, text) in routes.errors.iter().filter(|complaint| !self.reported.contains(complaint)) {
            (self.inner.report)(Some(ingress), "NotUnderstood", text.clone());
        }
        self.reported.clone_from(&routes.errors);
        *self.inner.certificates.routes.write() = routes;
        self.secrets.set_watched(&secrets);
        serves
    }
}

fn view(class: &IngressClass) -> Class {
    let (meta, spec) = (&class.metadata, class.spec.as_ref());
    let controller = spec.and_then(|spec| spec.controller.as_deref());
    Class::new(meta.name.as_deref(), meta.annotations.as_ref(), controller)
}
