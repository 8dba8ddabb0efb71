//! Services and endpoint slices as a node keeps them. Every node has all of the cluster's, so these have only what
//! proxy, DNS and kubelet read.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec, ServiceStatus};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::{Metadata, Resource};
use sampan_api::ingress::BALANCER_NODE;
use sampan_api::{from_zero, sites};
use sampan_client::ObjectKey;
use serde::Deserialize;

/// The default timeout of session affinity.
const AFFINITY: Duration = Duration::from_secs(10_800);
/// The values of `appProtocol` that mean HTTP/2 without TLS.
const HTTP2: [&str; 3] = ["kubernetes.io/h2c", "h2c", "grpc"];
/// The label of services that another proxy handles.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
/// The label of a slice with its service's name.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label and its value on the slices that the servers compute from pods.
const MANAGED: (&str, &str) = ("endpointslice.kubernetes.io/managed-by", "endpointslice-controller.k8s.io");
/// What the annotations about topology hints begin with.
const TOPOLOGY: &str = "service.kubernetes.io/topology-";

static DEFAULT_OPTIONS: LazyLock<Options> = LazyLock::new(Options::default);

/// A Service.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Service")]
pub struct CachedService {
    /// Namespace, name and version.
    pub metadata: ObjectMeta,
    /// Its cluster addresses, the primary one first; none if it is headless.
    pub addresses: Box<[IpAddr]>,
    /// Its ports.
    pub ports: Box<[CachedPort]>,
    /// The labels by which it selects its pods. A map would take several times the memory.
    selector: Box<[(Box<str>, Box<str>)]>,
    /// `None` if all have their defaults.
    options: Option<Box<Options>>,
}

/// The fields of a Service that most leave at their defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Options {
    pub(crate) is_headless: bool,
    pub(crate) publishes_not_ready: bool,
    /// The host, if the type is `ExternalName`.
    pub(crate) external_name: Option<String>,
    pub(crate) has_other_proxy: bool,
    pub(crate) from_zero: bool,
    /// Whether it is declared shared with all sites.
    pub(crate) is_shared: bool,
    /// Whether the nodes' own addresses are its load balancer.
    pub(crate) is_balancer: bool,
    /// The node that announces the addresses in `balancers`.
    pub(crate) balancer_node: Option<String>,
    /// The other addresses of its load balancer that nodes must serve.
    pub(crate) balancers: Vec<IpAddr>,
    pub(crate) external_ips: Vec<IpAddr>,
    /// The clients that the load balancer allows; an invalid range matches none.
    pub(crate) clients: Option<Vec<IpNet>>,
    /// `healthCheckNodePort`; 0: none.
    pub(crate) health_port: u16,
    /// Whether `internalTrafficPolicy` is `Local`.
    pub(crate) is_local_inside: bool,
    /// Whether `externalTrafficPolicy` is `Local`.
    pub(crate) is_local_outside: bool,
    pub(crate) traffic_distribution: Option<String>,
    /// Its annotations about topology hints.
    topology: BTreeMap<String, String>,
    /// `ipFamilies`, unless that is IPv4 alone.
    families: Option<Vec<String>>,
    /// The timeout of session affinity.
    pub(crate) affinity: Option<Duration>,
}

/// A port of a Service or of a slice.
#[derive(Clone, Debug)]
pub struct CachedPort {
    /// Its name; may be empty.
    pub name: Box<str>,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: &'static str,
    /// Its number; 0 if a slice names none.
    pub number: u16,
    /// Its node port; 0: none.
    pub(crate) on_nodes: u16,
    pub(crate) speaks_http2: bool,
    /// A Service's `targetPort`.
    target: Option<IntOrString>,
}

/// An EndpointSlice.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "EndpointSlice")]
pub struct CachedSlice {
    /// Namespace, name and version.
    pub metadata: ObjectMeta,
    /// The name of its Service.
    pub(crate) service: Option<Box<str>>,
    /// Whether the servers compute it from pods.
    pub(crate) is_managed: bool,
    pub(crate) ports: Box<[CachedPort]>,
    /// Its endpoints.
    pub endpoints: Box<[CachedEndpoint]>,
}

/// An endpoint of a slice. Missing conditions have their defaults.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Endpoint")]
pub struct CachedEndpoint {
    pub(crate) addresses: Box<[IpAddr]>,
    pub(crate) hostname: Option<Box<str>>,
    pub(crate) node_name: Option<Box<str>>,
    pub(crate) zone: Option<Box<str>>,
    pub(crate) hints: Option<Box<EndpointHints>>,
    /// The UID of its pod.
    pub uid: Option<Box<str>>,
    /// Whether it takes new connections.
    pub ready: bool,
    /// Whether it would, even if it terminates.
    pub serving: bool,
    /// Whether its pod is being deleted.
    pub terminating: bool,
}

impl CachedService {
    /// Whether its endpoints can be fetched when the first client comes. Datagrams cannot be held, and health checks need
    /// the endpoints without a client.
    pub(crate) fn clients_can_wait(&self) -> bool {
        self.addresses.is_empty()
            || (self.options().health_port == 0 && self.ports.iter().all(|port| port.protocol == "TCP"))
    }

    pub(crate) fn options(&self) -> &Options {
        self.options.as_deref().unwrap_or(&DEFAULT_OPTIONS)
    }

    /// Whether it is declared shared with all sites.
    pub fn is_shared(&self) -> bool {
        self.options().is_shared
    }

    /// `spec.selector`.
    pub fn selector(&self) -> BTreeMap<String, String> {
        self.selector.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    /// A Service with the fields from which its endpoints are computed.
    pub fn to_service(&self) -> Service {
        let options = self.options();
        let port = |port: &CachedPort| ServicePort {
            name: Some(port.name.to_string()),
            protocol: Some(port.protocol.to_owned()),
            port: port.number.into(),
            target_port: port.target.clone(),
            ..ServicePort::default()
        };
        let spec = ServiceSpec {
            type_: options.external_name.as_ref().map(|_| "ExternalName".to_owned()),
            selector: Some(self.selector()),
            ports: Some(self.ports.iter().map(port).collect()),
            cluster_ip: self.addresses.first().map(ToString::to_string),
            ip_families: options.families.clone(),
            publish_not_ready_addresses: Some(options.publishes_not_ready),
            traffic_distribution: options.traffic_distribution.clone(),
            ..ServiceSpec::default()
        };
        let metadata = ObjectMeta { annotations: Some(options.topology.clone()), ..self.metadata.clone() };
        Service { metadata, spec: Some(spec), status: None }
    }
}

impl CachedSlice {
    /// The key of its Service.
    pub(super) fn service_key(&self) -> Option<ObjectKey> {
        Some(ObjectKey::new(self.metadata.namespace.as_deref().unwrap_or_default(), self.service.as_deref()?))
    }

    /// A copy with other endpoints.
    pub(super) fn with_endpoints(&self, endpoints: Box<[CachedEndpoint]>) -> Arc<Self> {
        Arc::new(Self {
            metadata: self.metadata.clone(),
            service: self.service.clone(),
            is_managed: self.is_managed,
            ports: self.ports.clone(),
            endpoints,
        })
    }
}

impl CachedEndpoint {
    /// The name of its node; empty if it has none.
    pub(crate) fn node(&self) -> &str {
        self.node_name.as_deref().unwrap_or_default()
    }
}

impl From<Service> for CachedService {
    fn from(service: Service) -> Self {
        let spec = service.spec.unwrap_or_default();
        let options = Options::new(&service.metadata, &spec, service.status);
        let listed = spec.cluster_ips.as_deref().filter(|all| !all.is_empty());
        let ports = spec.ports.iter().flatten().map(|port| CachedPort {
            on_nodes: number(port.node_port),
            speaks_http2: port.app_protocol.as_deref().is_some_and(|named| HTTP2.contains(&named)),
            target: port.target_port.clone(),
            ..CachedPort::new(port.name.as_deref(), port.protocol.as_deref(), Some(port.port))
        });
        let selector = spec.selector.iter().flatten();
        Self {
            selector: selector.map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect(),
            addresses: parsed(listed.unwrap_or(spec.cluster_ip.as_slice())).as_slice().into(),
            ports: ports.collect(),
            options: (options != *DEFAULT_OPTIONS).then(|| Box::new(options)),
            metadata: identity(service.metadata),
        }
    }
}

impl Options {
    fn new(metadata: &ObjectMeta, spec: &ServiceSpec, status: Option<ServiceStatus>) -> Self {
        let is = |field: &Option<String>, value: &str| field.as_deref() == Some(value);
        let entry = |map: &Option<BTreeMap<String, String>>, key: &str| map.as_ref()?.get(key).cloned();
        let balancer_node = entry(&metadata.annotations, BALANCER_NODE);
        // With a `loadBalancerClass`, another program is the load balancer. A service with a load balancer address of
        // its own is reached from outside only at that address.
        let is_balancer =
            is(&spec.type_, "LoadBalancer") && spec.load_balancer_class.is_none() && balancer_node.is_none();
        let balancers = status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
        let balancers = balancers.iter().filter(|one| !is_balancer && !is(&one.ip_mode, "Proxy"));
        let ranges = spec.load_balancer_source_ranges.as_ref().filter(|ranges| !ranges.is_empty());
        let seconds =
            || spec.session_affinity_config.as_ref()?.client_ip.as_ref()?.timeout_seconds?.try_into().ok();
        let mut topology = metadata.annotations.clone().unwrap_or_default();
        topology.retain(|name, _| name.starts_with(TOPOLOGY));
        Self {
            is_headless: is(&spec.cluster_ip, "None"),
            publishes_not_ready: spec.publish_not_ready_addresses == Some(true),
            external_name: is(&spec.type_, "ExternalName")
                .then(|| spec.external_name.clone().unwrap_or_default()),
            has_other_proxy: entry(&metadata.labels, OTHER_PROXY).is_some(),
            from_zero: entry(&metadata.annotations, from_zero::ANNOTATION).is_some(),
            is_shared: sites::is_shared(metadata.labels.as_ref()),
            is_balancer,
            balancer_node,
            balancers: parsed(balancers.filter_map(|one| one.ip.as_ref())),
            external_ips: parsed(spec.external_ips.iter().flatten()),
            clients: ranges
                .map(|ranges| ranges.iter().filter_map(|range| range.trim().parse().ok()).collect()),
            health_port: number(spec.health_check_node_port),
            is_local_inside: is(&spec.internal_traffic_policy, "Local"),
            is_local_outside: is(&spec.external_traffic_policy, "Local"),
            traffic_distribution: spec.traffic_distribution.clone(),
            topology,
            families: spec.ip_families.clone().filter(|families| *families != ["IPv4"]),
            affinity: is(&spec.session_affinity, "ClientIP")
                .then(|| seconds().map_or(AFFINITY, Duration::from_secs)),
        }
    }
}

impl CachedPort {
    fn new(name: Option<&str>, protocol: Option<&str>, port: Option<i32>) -> Self {
        let protocol = ["UDP", "SCTP"].into_iter().find(|known| Some(*known) == protocol).unwrap_or("TCP");
        Self {
            name: name.unwrap_or_default().into(),
            protocol,
            number: number(port),
            on_nodes: 0,
            speaks_http2: false,
            target: None,
        }
    }
}

impl From<EndpointSlice> for CachedSlice {
    fn from(slice: EndpointSlice) -> Self {
        let ports = slice.ports.as_deref().unwrap_or_default().iter();
        let label = |name: &str| Some(slice.metadata.labels.as_ref()?.get(name)?.as_str());
        Self {
            service: label(SERVICE_NAME).map(Into::into),
            is_managed: label(MANAGED.0) == Some(MANAGED.1),
            ports: ports
                .map(|port| CachedPort::new(port.name.as_deref(), port.protocol.as_deref(), port.port))
                .collect(),
            endpoints: slice.endpoints.into_iter().map(Into::into).collect(),
            metadata: identity(slice.metadata),
        }
    }
}

impl From<Endpoint> for CachedEndpoint {
    fn from(endpoint: Endpoint) -> Self {
        let conditions = endpoint.conditions.unwrap_or_default();
        let ready = conditions.ready.unwrap_or(true);
        Self {
            addresses: parsed(&endpoint.addresses).as_slice().into(),
            hostname: endpoint.hostname.map(Into::into),
            node_name: endpoint.node_name.map(Into::into),
            zone: endpoint.zone.map(Into::into),
            hints: endpoint.hints.map(Box::new),
            uid: endpoint.target_ref.and_then(|target| target.uid).map(Into::into),
            ready,
            serving: conditions.serving.unwrap_or(ready),
            terminating: conditions.terminating == Some(true),
        }
    }
}

fn identity(metadata: ObjectMeta) -> ObjectMeta {
    let ObjectMeta { namespace, name, resource_version, .. } = metadata;
    ObjectMeta { namespace, name, resource_version, ..ObjectMeta::default() }
}

fn number(port: Option<i32>) -> u16 {
    port.and_then(|port| port.try_into().ok()).unwrap_or_default()
}

/// The texts that are addresses; `None` and host names are not.
fn parsed<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<IpAddr> {
    texts.into_iter().filter_map(|text| text.parse().ok()).collect()
}

/// Lets informers watch a kind of the API as the cached type.
macro_rules! watched_as {
    ($cached:ty, $kind:ty) => {
        impl Resource for $cached {
            const API_VERSION: &'static str = <$kind>::API_VERSION;
            const GROUP: &'static str = <$kind>::GROUP;
            const KIND: &'static str = <$kind>::KIND;
            const VERSION: &'static str = <$kind>::VERSION;
            const URL_PATH_SEGMENT: &'static str = <$kind>::URL_PATH_SEGMENT;
            type Scope = <$kind as Resource>::Scope;
        }

        impl Metadata for $cached {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

watched_as!(CachedService, Service);
watched_as!(CachedSlice, EndpointSlice);
