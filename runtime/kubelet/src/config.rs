//! The configuration of the node agent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Taint;
use sampan_client::ApiLink;
use sampan_cri::{ContainerRuntime, ImageService};
use sampan_network::PodNetwork;
use sampan_network::dns::NodeDns;
use tokio::sync::watch;

use crate::devices::Grant;
use crate::eviction::Eviction;
use crate::node::reserved::Reserved;
use crate::services::Services;
use crate::static_pods;

/// The node's capacity where it is configured instead of read from the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Thousandths of a core.
    pub cpu_millis: Option<u64>,
    /// Bytes of memory.
    pub memory_bytes: Option<u64>,
    /// Bytes of disk.
    pub ephemeral_storage_bytes: Option<u64>,
}

/// Where containers' logs are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogStorage {
    /// In the data directory.
    #[default]
    Disk,
    /// In a tmpfs, until the machine restarts.
    Memory,
}

/// When unused images are removed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ImageCollection {
    /// Removal begins when more than this part of the disk is used,
    pub high: f64,
    /// and ends when no more than this part is used.
    pub low: f64,
    /// Images are kept for at least this long after their pull.
    pub min_age: Duration,
}

/// Kubernetes' defaults.
impl Default for ImageCollection {
    fn default() -> Self {
        Self { high: 0.85, low: 0.80, min_age: Duration::from_secs(120) }
    }
}

/// The periods of the agent's regular tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Periods {
    /// Renews the node's lease.
    pub lease: Duration,
    /// Checks the node's conditions.
    pub node_check: Duration,
    /// Writes the node's status even if nothing changed.
    pub node_report: Duration,
    /// Reads objects again that pods refer to and that are not watched.
    pub objects: Duration,
    /// Measures the disk usage of pods that have limits for it.
    pub volume_usage: Duration,
    /// Removes unused images if the disk is full.
    pub images: Duration,
    /// A pull or compilation that takes longer than this gets an event; the next follows after twice this time.
    pub image_progress: Duration,
}

impl Default for Periods {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(10),
            node_check: Duration::from_secs(10),
            node_report: Duration::from_secs(300),
            objects: Duration::from_secs(60),
            volume_usage: Duration::from_secs(10),
            images: Duration::from_secs(300),
            image_progress: Duration::from_secs(3),
        }
    }
}

/// How far this machine's clock is behind the servers' clocks (negative: ahead); `None` if they
/// agree, or if no server's time is known yet.
pub type ClockSkew = Arc<dyn Fn() -> SignedDuration + Send + Sync>;

/// A sentence about the parts of the process that are stuck, if there are any.
pub type Stall = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// When the node's client certificate expires, if it has one.
pub type CertificateExpiry = Arc<dyn Fn() -> Option<std::time::SystemTime> + Send + Sync>;

/// Called once in each period of the lease, with that period, as a sign that the kubelet works. Returns whether a server
/// renews the lease for the node; otherwise the kubelet does.
pub type LeaseDelegate = Arc<dyn Fn(Duration) -> bool + Send + Sync>;

/// The bytes that the node has sent to servers and received from them, if it has connections to servers.
pub type LinkTraffic = Arc<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// The configuration of the node agent.
#[derive(Clone)]
pub struct Config {
    /// The node's name.
    pub node_name: String,
    /// Labels to give the node.
    pub node_labels: BTreeMap<String, String>,
    /// Annotations to give the node.
    pub node_annotations: BTreeMap<String, String>,
    /// Taints to register the node with.
    pub node_taints: Vec<Taint>,
    /// The folder for pods' data.
    pub data_dir: PathBuf,
    /// The folder for claims' folders; they outlive pods and the agent.
    pub storage_dir: PathBuf,
    /// Where containers' files go while the disk of `data_dir` is full or read-only.
    pub overflow: Option<Arc<crate::disk::Overflow>>,
    /// The node's journal, in [`crate::paths::Paths::journal`]. The WebAssembly runtime shares it.
    pub journal: Arc<sampan_store::journal::Journal>,
    /// Further directories that may fill that disk, each with its name in reports.
    pub other_directories: Vec<(&'static str, PathBuf)>,
    /// Further directories that are kept for the user: their role, their parent, and the prefix of their names.
    pub kept_directories: Vec<(sampan_volumes::directory::Role, PathBuf, &'static str)>,
    /// Where containers' logs are kept.
    pub log_storage: LogStorage,
    /// Whether traffic to the servers costs money: the node then has the label `sampan.dev/link=metered`.
    pub metered: bool,
    /// The client of the API server.
    pub client: kube::Client,
    /// Whether `client` can reach the API server, if that can change: when the connection is restored, failed
    /// writes are retried at once.
    pub link: Option<watch::Receiver<ApiLink>>,
    /// The difference between this machine's clock and the servers', if it is measured: the node then has the
    /// condition `ClockSkew`.
    pub clock_skew: Option<ClockSkew>,
    /// Reports what is stuck, if that is watched: the node is then not ready.
    pub stall: Option<Stall>,
    /// Names the damaged files that could not be repaired, each with what is lost and the cure.
    pub damage: Option<Arc<dyn Fn() -> Vec<String> + Send + Sync>>,
    /// Tells whether a compiler has worked in a page file since the last call.
    pub has_compiler_paged: Option<fn() -> bool>,
    /// The number of requests that this node has answered for ingresses.
    pub ingress: sampan_ingress::Counts,
    /// The network policies, which must know a pod before it starts.
    pub policies: Option<sampan_network::Policies>,
    /// The HTTP handlers of this process, which probes reach without a connection.
    pub local_pods: Option<Arc<dyn sampan_network::LocalPods>>,
    /// The container runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The image service.
    pub images: Arc<dyn ImageService>,
    /// The node's pod network.
    pub network: Arc<PodNetwork>,
    /// The DNS settings for pods.
    pub dns: NodeDns,
    /// The largest number of pods on the node.
    pub max_pods: u32,
    /// The node's configured capacity.
    pub capacity: Capacity,
    /// The part of the capacity that is not for pods.
    pub reserved: Reserved,
    /// The devices that pods may ask for without a device plugin.
    pub devices: Vec<Grant>,
    /// The folder in which device plugins register; `None`: the node accepts none.
    pub device_plugin_dir: Option<PathBuf>,
    /// The eviction thresholds.
    pub eviction: Eviction,
    /// The folder of images; the disk that contains it is watched too.
    pub image_dir: PathBuf,
    /// Static pods from manifests on this machine.
    pub static_pods: Option<static_pods::Source>,
    /// The pods that the node may have to start without a server.
    pub standby: Option<crate::standby::Standby>,
    /// When unused images are removed.
    pub image_collection: ImageCollection,
    /// The periods of regular tasks.
    pub periods: Periods,
    /// The services of the cluster.
    pub services: Services,
    /// Host and port of the API server, for the environment of pods as long as the `kubernetes` service
    /// does not exist.
    pub api_service: Option<(String, u16)>,
    /// The kubelet port, for scrapers of metrics; 0: any free one. It is opened only with a certificate.
    pub server_port: Option<u16>,
    /// The certificate of that port.
    pub server_certificate: Option<Arc<dyn rustls::server::ResolvesServerCert>>,
    /// The expiry of the node's client certificate, for metrics.
    pub certificate_expiry: Option<CertificateExpiry>,
    /// Lets a server renew the node's lease.
    pub lease_delegate: Option<LeaseDelegate>,
    /// The traffic of the node's link, for metrics.
    pub link_traffic: Option<LinkTraffic>,
    /// The count of the node's month, which the kubelet reports, and to which it passes the annotated cap.
    pub meter: sampan_meter::Meter,
    /// The time limit for all pods together to end when the node stops.
    pub shutdown_grace: Duration,
    /// The part of that time that is reserved for critical pods; they end last.
    pub shutdown_grace_critical: Duration,
    /// `gitVersion` of this program.
    pub version: String,
    /// Whether the toolbox image replaces images such as `busybox` that cannot run here.
    pub stand_ins: bool,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("node_name", &self.node_name)
            .field("data_dir", &self.data_dir)
            .field("max_pods", &self.max_pods)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// A configuration with defaults for all optional settings.
    pub fn new(
        node_name: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        client: kube::Client,
        runtime: Arc<dyn ContainerRuntime>,
        images: Arc<dyn ImageService>,
        network: Arc<PodNetwork>,
    ) -> Self {
        let data_dir = data_dir.into();
        Self {
            node_name: node_name.into(),
            node_labels: BTreeMap::new(),
            node_annotations: BTreeMap::new(),
            node_taints: Vec::new(),
            image_dir: data_dir.clone(),
            storage_dir: data_dir.join("storage"),
            overflow: None,
            journal: crate::paths::Paths::journal(&data_dir),
            other_directories: Vec::new(),
            kept_directories: Vec::new(),
            log_storage: LogStorage::default(),
            data_dir,
            client,
            metered: false,
            link: None,
            clock_skew: None,
            stall: None,
            damage: None,
            has_compiler_paged: None,
            ingress: sampan_ingress::Counts::default(),
            policies: None,
            local_pods: None,
            runtime,
            images,
            network,
            dns: NodeDns::default(),
            max_pods: 110,
            capacity: Capacity::default(),
            reserved: Reserved::default(),
            devices: Vec::new(),
            device_plugin_dir: None,
            eviction: Eviction::default(),
            static_pods: None,
            standby: None,
            image_collection: ImageCollection::default(),
            periods: Periods::default(),
            services: Services::default(),
            api_service: None,
            server_port: None,
            server_certificate: None,
            certificate_expiry: None,
            lease_delegate: None,
            link_traffic: None,
            meter: sampan_meter::Meter::default(),
            shutdown_grace: Duration::from_secs(30),
            shutdown_grace_critical: Duration::from_secs(10),
            version: sampan_api::version::GIT_VERSION.to_owned(),
            stand_ins: true,
        }
    }
}
