//! The options for starting clusters and nodes: `dev`, `server`, `agent`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ipnet::IpNet;
use sampan_controllers::Addresses;
use sampan_kubelet::node::data_plan;
use sampan_network::{Cidrs, ProxyMode};
use sampan_store::Level;

use super::values::{InvalidValue, interval, lease_period, milliseconds, octal};
use super::{NodeDataDirArgs, OidcArgs, PodArgs, SnapshotTargetArgs};

/// Options for this machine's node.
#[derive(Args, Debug, Clone)]
pub struct NodeArgs {
    /// Read options from a YAML file whose keys are the option names; the command line takes precedence
    #[arg(short = 'c', long, env = "SAMPAN_CONFIG_FILE", value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub data: NodeDataDirArgs,
    /// Name of this node [default: the host name at the first start]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of this node, or one of each family [default: those of the default routes]
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// A resolv.conf file with the DNS resolvers for names outside the cluster
    #[arg(long, value_name = "FILE", default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// File with mirrors, credentials and CA certificates of image registries, in k3s' format; read again for
    /// each pull [default: registries.yaml in the data directory]
    #[arg(long, value_name = "FILE")]
    pub private_registry: Option<PathBuf>,
    /// Socket of the container runtime that runs Linux containers; none: no Linux containers
    /// [default: containerd's or CRI-O's, if this machine has one]
    #[arg(long, env = "SAMPAN_CONTAINER_RUNTIME_ENDPOINT", value_name = "SOCKET")]
    pub container_runtime_endpoint: Option<String>,
    /// Whether the toolbox image replaces images such as busybox and alpine if no Linux containers can run
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub stand_ins: bool,
    /// Label for this node, set when it registers
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub node_label: Vec<String>,
    /// Taint for this node, set when it registers
    #[arg(long, value_name = "KEY=VALUE:EFFECT", value_delimiter = ',')]
    pub node_taint: Vec<String>,
    /// Where this node creates directories for PersistentVolumeClaims of the storage class local-path
    /// [default: storage in the data directory]
    #[arg(long, value_name = "DIR")]
    pub default_local_storage_path: Option<PathBuf>,
    /// Port of this node for ingresses (HTTP); 0: none [default: 80]
    #[arg(long, value_name = "PORT")]
    pub ingress_http_port: Option<u16>,
    /// Port of this node for ingresses (HTTPS); 0: none [default: 443]
    #[arg(long, value_name = "PORT")]
    pub ingress_https_port: Option<u16>,
    /// Port of this node for scrapers of its metrics (HTTPS); 0: none. If it is in use, a free one is taken
    /// [default: 10250 if this machine serves the API on all addresses or is an agent without a metered link, else none]
    #[arg(long, value_name = "PORT")]
    pub kubelet_port: Option<u16>,
    /// Load balancers that begin their connections to ingresses with a PROXY protocol header
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub ingress_proxy_protocol: Vec<IpNet>,
    /// Proxy mode for services: auto or kernel (the kernel forwards wherever it can), or userspace (always this program)
    #[arg(long, value_name = "MODE", default_value = "auto", value_parser = proxy_mode)]
    pub proxy_mode: ProxyMode,
    /// Lead this node's clients of a Service to a Unix socket of the machine, such as default/firmware=/run/firmware.sock;
    /// repeat it for several
    #[arg(long, value_name = "NAMESPACE/NAME=PATH")]
    pub socket_service: Vec<crate::local_service::LocalService>,
    /// Answer to HOST.local on the local network, by multicast DNS
    #[arg(long)]
    pub mdns: bool,
    /// Maximum number of pods on this node
    #[arg(long, value_name = "COUNT", default_value_t = 250)]
    pub max_pods: u32,
    /// How often this node renews its lease
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = lease_period, hide = true)]
    pub node_status_update_frequency: Duration,
    /// Log level: error, warn, info, debug, or a filter in RUST_LOG syntax
    /// [default: warn for dev, else info]
    #[arg(long, env = "SAMPAN_LOG", value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Use no features that are newer than this version, so that a downgrade to it stays possible
    /// [default: the newest that all machines support]
    #[arg(long, value_name = "VERSION")]
    pub emulated_version: Option<Level>,
    /// The public key with which this machine verifies the binaries of Plans
    #[arg(long, value_name = "FILE", default_value = "/etc/sampan/bundle.pub")]
    pub upgrade_key: PathBuf,
    /// Most bytes of this node's month, such as 500M: at this cap, telemetry and downloads wait. The node's annotation
    /// sampan.dev/data-cap takes precedence [default: none]
    #[arg(long, env = "SAMPAN_DATA_CAP", value_name = "SIZE", value_parser = data_plan::parse_cap)]
    pub data_cap: Option<sampan_meter::Cap>,
    /// Day from 1 to 31 on which this node's month begins, in UTC [default: 1]
    #[arg(long, env = "SAMPAN_DATA_CAP_RESET_DAY", value_name = "DAY", value_parser = data_plan::parse_reset_day)]
    pub data_cap_reset_day: Option<i8>,
    #[command(flatten)]
    pub otlp: super::OtlpArgs,
    #[command(flatten)]
    pub pods: PodArgs,
}

fn proxy_mode(text: &str) -> Result<ProxyMode, InvalidValue> {
    match text {
        "auto" | "kernel" => Ok(ProxyMode::Kernel),
        "userspace" => Ok(ProxyMode::Userspace),
        _ => Err(InvalidValue::ProxyMode),
    }
}

/// Options for a cluster on this machine.
#[derive(Args, Debug, Clone)]
pub struct ClusterArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    /// Address on which the API listens [default: 127.0.0.1 for dev, else 0.0.0.0, or :: with IPv6]
    #[arg(long, value_name = "IP")]
    pub bind_address: Option<IpAddr>,
    /// Port on which the API listens; 0 picks a free port [default: 6443, or a free one for dev with --name or a command]
    #[arg(long, value_name = "PORT")]
    pub https_listen_port: Option<u16>,
    /// Address at which other machines reach the API [default: this node's address]
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// Additional names or addresses in the API's certificate
    #[arg(long, value_name = "NAME")]
    pub tls_san: Vec<String>,
    /// Where to write the administrator's kubeconfig
    /// [default: kubeconfig.yaml in the data directory for dev, else /etc/sampan/sampan.yaml]
    #[arg(short = 'o', long, value_name = "FILE")]
    pub write_kubeconfig: Option<PathBuf>,
    /// File mode of the administrator's kubeconfig, in octal
    #[arg(long, value_name = "MODE", default_value = "600", value_parser = octal)]
    pub write_kubeconfig_mode: u32,
    /// CIDR of pod addresses: IPv4, IPv6, or both, as in 10.42.0.0/16,fd00:42::/56 [default: 10.42.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<Cidrs>,
    /// CIDR of service addresses, in the IP families of --cluster-cidr
    /// [default: 10.43.0.0/16, or the first free of 127.43.0.0/16, 127.45.0.0/16... for dev without root;
    /// fd00:43::/112]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<Cidrs>,
    /// Addresses for services of type LoadBalancer, such as 192.0.2.240-192.0.2.250: each service gets one, which one
    /// node at a time announces on the local network [default: the nodes' own addresses]
    #[arg(long, value_name = "RANGE")]
    pub load_balancer_range: Option<Addresses>,
    /// Run only the control plane here, no node
    #[arg(long)]
    pub disable_agent: bool,
    /// A node that does not renew its lease for this time counts as lost: its pods get no more requests, and after
    /// their tolerations (five minutes) they are replaced on other nodes
    #[arg(long, value_name = "DURATION", default_value = "40s", value_parser = lease_period)]
    pub node_monitor_grace_period: Duration,
    /// A KubeSchedulerConfiguration: profiles with their plugins and weights
    #[arg(long, value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
    /// Serve the dashboard, a web page that shows the cluster, at /ui on the API's port; users sign in with a token
    #[arg(long)]
    pub ui: bool,
    /// File with further bearer tokens, such as a device's first one: a line TOKEN,USER,UID,"GROUP,..." for each
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,
    /// Append an audit record of each API request to a file
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// File with an audit.k8s.io/v1 Policy: which requests are recorded, and with which details [default: all
    /// requests, without bodies]
    #[arg(long, value_name = "FILE", requires = "audit_log_path")]
    pub audit_policy_file: Option<PathBuf>,
    /// File with an EncryptionConfiguration: which objects are encrypted in the database, and with which keys. All
    /// servers need the same keys
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<PathBuf>,
    /// Reload the EncryptionConfiguration when it changes, so that keys are rotated without a restart
    #[arg(long, requires = "encryption_provider_config")]
    pub encryption_provider_config_automatic_reload: bool,
    #[command(flatten)]
    pub oidc: OidcArgs,
    /// Quota of the database's objects, such as 64Mi: at it, writes that grow them are refused [default: about half of
    /// the machine's memory less 16Mi, at most 8Gi]
    #[arg(long, value_name = "SIZE", value_parser = super::pods::size)]
    pub quota_backend_bytes: Option<u64>,
    /// Serve the etcd v3 API on this address: in plaintext on loopback, with mutual TLS elsewhere [default: not
    /// served]
    #[arg(long, value_name = "IP:PORT")]
    pub etcd_listen: Option<SocketAddr>,
    /// How often the etcd API sends progress notifications to watches that request them
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = interval, requires = "etcd_listen")]
    pub etcd_watch_progress_notify_interval: Duration,
    #[command(flatten)]
    pub snapshots: SnapshotTargetArgs,
}

/// `sampan dev`.
#[derive(Args, Debug, Clone)]
pub struct DevArgs {
    /// Manifests, directories of manifests, kustomizations, charts, projects created by `sampan new`, Spin applications,
    /// .wasm files, and - for standard input: modules are built, the manifests are applied, and the addresses of their services are printed
    #[arg(value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    pub paths: Vec<PathBuf>,
    /// Watch the files; when one changes, build and apply again
    #[arg(short, long, requires = "paths")]
    pub watch: bool,
    /// Do not print the logs of the manifests' pods to standard error
    #[arg(long)]
    pub no_logs: bool,
    /// Serve Ingresses, load balancers, node ports and host ports on loopback only, not to other machines
    #[arg(long, conflicts_with_all = ["mdns", "node_ip", "bind_address", "load_balancer_range", "kubelet_port"])]
    pub loopback_only: bool,
    #[command(flatten)]
    pub session: super::SessionArgs,
    #[command(flatten)]
    pub registry: super::RegistryArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Options for joining a cluster.
#[derive(Args, Debug, Clone)]
pub struct JoinArgs {
    /// A server of the cluster to join: https://HOST:6443
    #[arg(short = 's', long, env = "SAMPAN_URL", value_name = "URL")]
    pub server: Option<String>,
    /// The token to join with; needed until the machine has joined
    #[arg(short = 't', long, env = "SAMPAN_TOKEN", value_name = "TOKEN")]
    pub token: Option<String>,
    /// File with the join token
    #[arg(long, env = "SAMPAN_TOKEN_FILE", value_name = "FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
}

/// Options for the database that several servers share.
#[derive(Args, Debug, Clone)]
pub struct ReplicationArgs {
    /// Start a cluster, and print how other machines join it
    #[arg(long, conflicts_with = "server")]
    pub cluster_init: bool,
    /// Continue alone with this server's copy of the database, after the other servers are lost permanently
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Interval of the leader's heartbeats to the other servers (a number alone: milliseconds); twice as long while
    /// the cluster is idle
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = milliseconds)]
    pub heartbeat_interval: Duration,
    /// How long the other servers wait without a heartbeat before they elect a new leader (a number alone:
    /// milliseconds): three to four times this
    #[arg(long, value_name = "DURATION", default_value = "150ms", value_parser = milliseconds)]
    pub election_timeout: Duration,
    /// Prefix length of each node's pod CIDR [default: 24, or what --max-pods needs]
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u8).range(8..=30))]
    pub node_cidr_mask_size: Option<u8>,
    /// A further CIDR of pod addresses, for the nodes that join when those before it are full; repeat it for several.
    /// It replaces the cluster's list [default: that list; in a new cluster without --cluster-cidr, 10.44.0.0/16 to
    /// 10.58.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pub extra_cluster_cidr: Vec<Cidrs>,
}

/// `sampan server`.
#[derive(Args, Debug, Clone)]
pub struct ServerArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    #[command(flatten)]
    pub join: JoinArgs,
    #[command(flatten)]
    pub replication: ReplicationArgs,
    /// A bundle that is installed at the first start, and again after a factory reset
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    pub factory_bundle: Option<PathBuf>,
    /// The public key that verifies the factory's bundle
    #[arg(long, value_name = "FILE", default_value = "/etc/sampan/bundle.pub")]
    pub factory_key: PathBuf,
    /// A file with lines NAME=value for this device. It becomes the Secret device-settings in kube-system if that is missing,
    /// from which Releases take their variables
    #[arg(long, value_name = "FILE")]
    pub device_settings: Option<PathBuf>,
}

/// `sampan agent`.
#[derive(Args, Debug, Clone)]
pub struct AgentArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    #[command(flatten)]
    pub join: JoinArgs,
    /// Append an ID of this machine to the node name when it joins, for devices with the same host name
    #[arg(long)]
    pub with_node_id: bool,
    /// Loopback port of an API with this node's own pods, for the data directory's
    /// kubeconfig.yaml; 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = 6444)]
    pub local_listen_port: u16,
    /// Kind of link to the servers; a metered one saves traffic, and a dead node is noticed later
    #[arg(long, env = "SAMPAN_LINK", value_name = "KIND", value_enum, default_value_t = LinkArg::Unmetered)]
    pub link: LinkArg,
    /// Interval of keep-alives on a metered link, from 5s to 30m [default: adapts to the NAT]
    #[arg(long, env = "SAMPAN_LINK_KEEP_ALIVE", value_name = "DURATION", value_parser = keep_alive)]
    pub link_keep_alive: Option<Duration>,
}

/// The values of `--link`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LinkArg {
    Unmetered,
    Metered,
}

impl AgentArgs {
    pub fn is_metered(&self) -> bool {
        self.link == LinkArg::Metered
    }
}

fn keep_alive(text: &str) -> Result<Duration, InvalidValue> {
    let allowed = Duration::from_secs(5)..=sampan_transport::LONGEST_KEEP_ALIVE;
    Some(interval(text)?)
        .filter(|given| allowed.contains(given))
        .ok_or(InvalidValue::OutOfRange { allowed: "5s to 30m" })
}
