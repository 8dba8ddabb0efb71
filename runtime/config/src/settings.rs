//! Converts the command line to settings: adds defaults and validates everything before any component starts.
//!
//! Settings are plain data. Making them reads files and starts nothing, so `sampan install` and `sampan upgrade` use them
//! to check the options of a service that runs in another process.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Taint;
use sampan_apiserver::{OidcSettings, StaticTokens};
use sampan_controllers::Addresses;
use sampan_ingress::Ports;
use sampan_network::{Cidrs, Family, ProxyMode};
use sampan_scheduler::Profiles;
use sampan_store::Level;
use sampan_wasm::CustomInterfaces;
use sampan_wasm::artifact::Compiler;

use crate::args::{AgentArgs, ClusterArgs, JoinArgs, NodeArgs, ServerArgs, SnapshotTargetArgs};
use crate::local_service::LocalService;
use crate::node_name;
use crate::pod_settings::PodSettings;
use crate::registries::RegistriesFile;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::{DASHBOARD, ETCD, LINUX_CONTAINERS};
use sampan_base::mode::Mode;

/// The kubelet port of a server whose API listens on all addresses, and of an agent whose link is not metered.
const KUBELET_PORT: u16 = 10250;
/// The defaults of `--https-listen-port` and `--cluster-cidr`.
pub const API_PORT: u16 = 6443;
const CLUSTER_CIDR: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 16);

/// The settings of this machine's node.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The data directory, as an absolute path.
    pub data_dir: PathBuf,
    /// The folder for claims' folders.
    pub storage_dir: PathBuf,
    /// The node's name. An agent may get an ID appended when it joins.
    pub name: String,
    /// The addresses of `--node-ip`; empty: those of the default routes.
    pub ips: Vec<IpAddr>,
    /// Whether it serves nothing to other machines.
    pub is_loopback_only: bool,
    /// Whether its pods reach the machine's own services by a name.
    pub opens_host: bool,
    /// The address of the machine's loopback, if the node runs in namespaces of its own.
    pub outer_loopback: Option<Ipv4Addr>,
    /// Whether a Linux image that was imported is never pulled, as a WebAssembly image is not.
    pub keeps_imports: bool,
    /// How long an image must have run as baseline code before it is optimised.
    pub optimise_after: Duration,
    /// The file with the DNS resolvers for names outside the cluster.
    pub resolv_conf: PathBuf,
    /// The file with the settings of image registries; it may be missing if no option names it.
    pub registries: RegistriesFile,
    /// The labels with which the node registers.
    pub labels: BTreeMap<String, String>,
    /// The taints with which the node registers.
    pub taints: Vec<Taint>,
    /// The ports for ingresses.
    pub ingress: Ports,
    /// The port for scrapers of metrics; `None` or 0: there is none.
    pub kubelet_port: Option<u16>,
    /// The load balancers that send PROXY protocol headers to these ports.
    pub proxy_protocol: Vec<IpNet>,
    /// Whether the kernel or this program forwards connections to services.
    pub proxy_mode: ProxyMode,
    /// The Services that programs of this machine serve.
    pub local_services: Vec<LocalService>,
    /// Whether it answers to `HOST.local`.
    pub mdns: bool,
    /// The interfaces of the program that embeds sampan.
    pub interfaces: CustomInterfaces,
    /// The configured number of pods; the machine's limits may lower it.
    pub max_pods: u32,
    /// The socket of the runtime for Linux containers; `None`: the one that is found on the machine.
    pub container_runtime: Option<String>,
    /// Whether Linux containers continue to run when this program ends.
    pub keeps_pods: bool,
    /// Whether the toolbox image replaces images of small Linux programs.
    pub stand_ins: bool,
    /// How often the node renews its lease.
    pub heartbeat: Duration,
    /// Whether traffic to the servers costs money.
    pub metered: bool,
    /// The data plan in the flags.
    pub data_plan: sampan_meter::Plan,
    /// A level, or a filter in the syntax of `RUST_LOG`.
    pub log_level: String,
    /// The limits of the OTLP export.
    pub otlp: crate::args::OtlpArgs,
    /// The newest level of the cluster that this machine may use.
    pub level: Level,
    /// The settings for pods.
    pub pods: PodSettings,
    /// The program that compiles WebAssembly.
    pub compiler: Compiler,
    /// The public key that verifies the binaries of Plans.
    pub upgrade_key: PathBuf,
}

impl NodeSettings {
    fn new(mode: Mode, args: NodeArgs) -> Result<Self, CommandError> {
        if args.container_runtime_endpoint.as_deref().is_some_and(|endpoint| endpoint != "none") {
            LINUX_CONTAINERS.require("--container-runtime-endpoint")?;
            sampan_base::system::require_linux("--container-runtime-endpoint")?;
        }
        match mode {
            Mode::Dev => {}
            Mode::Server => sampan_base::system::require_linux("'sampan server'")?,
            Mode::Agent => sampan_base::system::require_linux("'sampan agent'")?,
        }
        let level = if mode == Mode::Dev { "warn" } else { "info" };
        let data_dir = data_dir::choose(mode, args.data.data_dir)?;
        Ok(Self {
            registries: RegistriesFile::new(args.private_registry, &data_dir),
            upgrade_key: args.upgrade_key,
            pods: PodSettings::new(mode, args.pods, &data_dir)?,
            storage_dir: args.default_local_storage_path.unwrap_or_else(|| data_dir.join("storage")),
            name: node_name::choose(args.node_name.as_deref(), &data_dir)?,
            data_dir,
            compiler: Compiler::this_program(),
            ips: node_ips(args.node_ip)?,
            is_loopback_only: false,
            opens_host: false,
            outer_loopback: None,
            keeps_imports: mode == Mode::Dev,
            optimise_after: Duration::ZERO,
            resolv_conf: args.resolv_conf,
            labels: labels(&args.node_label)?,
            taints: taints(&args.node_taint)?,
            ingress: Ports {
                http: args.ingress_http_port.unwrap_or(80),
                https: args.ingress_https_port.unwrap_or(443),
            },
            kubelet_port: args.kubelet_port,
            proxy_protocol: args.ingress_proxy_protocol,
            proxy_mode: args.proxy_mode,
            local_services: args.socket_service,
            mdns: args.mdns,
            interfaces: CustomInterfaces::default(),
            max_pods: args.max_pods,
            container_runtime: args.container_runtime_endpoint,
            keeps_pods: mode != Mode::Dev,
            stand_ins: args.stand_ins,
            heartbeat: args.node_status_update_frequency,
            metered: false,
            data_plan: sampan_meter::Plan { cap: args.data_cap, reset_day: args.data_cap_reset_day },
            log_level: args.log_level.unwrap_or_else(|| level.to_owned()),
            otlp: args.otlp,
            level: args.emulated_version.unwrap_or(Level::NEWEST),
        })
    }

    /// Makes the node serve nothing to other machines.
    pub fn keep_on_loopback(&mut self) {
        self.is_loopback_only = true;
        self.ips = vec![Ipv4Addr::LOCALHOST.into()];
    }

    /// The node's address.
    pub fn address(&self) -> IpAddr {
        self.ips.first().copied().unwrap_or_else(sampan_network::node_address::primary)
    }
}

/// The cluster that a machine must join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The URL of one of its servers.
    pub url: String,
    /// The token; needed until the machine has joined.
    pub token: Option<String>,
}

impl Join {
    fn new(args: JoinArgs) -> Result<Option<Self>, CommandError> {
        let token = match (args.token, &args.token_file) {
            (Some(token), _) => Some(token),
            (None, Some(file)) => Some(read_secret(file, "--token-file")?),
            (None, None) => None,
        };
        let Some(url) = args.server else {
            return match token {
                Some(_) => Err(CommandError::new(
                    "a token without a cluster to join: name one of its servers with --server https://HOST:6443",
                )),
                None => Ok(None),
            };
        };
        let plain = url.trim_end_matches('/');
        let host = plain.strip_prefix("https://").filter(|host| !host.is_empty() && !host.contains('/'));
        match host {
            Some(_) => Ok(Some(Self { url: plain.to_owned(), token })),
            None => Err(CommandError::new(format!("--server {url:?}: must be https://HOST:PORT"))),
        }
    }
}

/// The settings of the database that several servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// Whether the first start prints how other machines join.
    pub cluster_init: bool,
    /// Whether this server continues alone with its copy of the database.
    pub force_new_cluster: bool,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest election timeout; the longest is twice as long.
    pub election: Duration,
}

/// The bundle with which a new cluster begins.
#[derive(Clone, Debug)]
pub struct FactoryBundle {
    /// Its file, which is outside the data directory.
    pub file: PathBuf,
    /// The file with the public keys that verify it.
    pub key: PathBuf,
}

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `Dev` or `Server`.
    pub mode: Mode,
    /// The name under which the dashboard shows the cluster.
    pub title: String,
    /// The settings of this machine's node.
    pub node: NodeSettings,
    /// The address on which the API listens.
    pub bind_address: IpAddr,
    /// The API's port; 0: a free one.
    pub port: u16,
    /// The API's address for other machines; `None`: the one on which it listens, else the node's.
    pub advertise_address: Option<IpAddr>,
    /// Further names and addresses in the API's certificate.
    pub tls_san: Vec<String>,
    /// Where the administrator's kubeconfig is written.
    pub kubeconfig: PathBuf,
    /// The permissions of that file.
    pub kubeconfig_mode: u32,
    /// The range of pod addresses for a new cluster. An existing cluster has its ranges in the store.
    pub cluster_cidr: Cidrs,
    /// Whether `--cluster-cidr` was given.
    pub cluster_cidr_is_given: bool,
    /// The further ranges of pod addresses, if any were given.
    pub extra_cluster_cidrs: Vec<Cidrs>,
    /// The range of service addresses for a new cluster.
    pub service_cidr: Cidrs,
    /// Whether `--service-cidr` was given.
    pub service_cidr_is_given: bool,
    /// The prefix length of each node's pod CIDR; `None`: it follows from the number of pods.
    pub node_prefix: Option<u8>,
    /// The addresses for services of type LoadBalancer.
    pub load_balancers: Addresses,
    /// Whether this server also runs a node.
    pub agent: bool,
    /// A node that does not renew its lease for so long counts as lost.
    pub node_grace: Duration,
    /// The scheduler's profiles.
    pub scheduler: Profiles,
    /// The file of audit records; `None`: there are none.
    pub audit_log: Option<PathBuf>,
    /// Whether the API server also serves the dashboard.
    pub ui: bool,
    /// The file that says which requests are audited.
    pub audit_policy: Option<PathBuf>,
    /// The file that says which objects the API server encrypts.
    pub encryption: Option<sampan_apiserver::EncryptionSettings>,
    /// The OpenID Connect issuer whose tokens are accepted.
    pub oidc: Option<OidcSettings>,
    /// The tokens of `--token-auth-file`.
    pub static_tokens: StaticTokens,
    /// The bundle for the first start.
    pub factory: Option<FactoryBundle>,
    /// The file with this device's own values of variables.
    pub device_settings: Option<PathBuf>,
    /// The quota of the database's objects in bytes; `None`: it follows from the machine's memory.
    pub quota: Option<u64>,
    /// The address of the etcd API; `None`: it is not served.
    pub etcd_listen: Option<SocketAddr>,
    /// How often the etcd API sends progress notifications.
    pub etcd_progress_interval: Duration,
    /// The schedule and the locations of snapshots.
    pub snapshots: SnapshotTargetArgs,
    /// The cluster to join; `None` for the first server, and for one that has joined and needs no URL.
    pub join: Option<Join>,
    /// `None` for `sampan dev`, which has no other servers.
    pub replication: Option<Replication>,
}

impl Settings {
    /// `sampan dev`.
    pub fn dev(args: ClusterArgs) -> Result<Self, CommandError> {
        Self::new(Mode::Dev, args)
    }

    /// `sampan server`.
    pub fn server(args: ServerArgs) -> Result<Self, CommandError> {
        let ServerArgs { cluster, join, replication, factory_bundle, factory_key, device_settings } = args;
        let mut settings = Self::new(Mode::Server, cluster)?;
        settings.device_settings = device_settings;
        settings.factory = factory_bundle.map(|file| FactoryBundle { file, key: factory_key });
        let is_inside = |path: &PathBuf| {
            std::path::absolute(path).is_ok_and(|path| path.starts_with(&settings.node.data_dir))
        };
        if settings.factory.iter().any(|factory| is_inside(&factory.file) || is_inside(&factory.key)) {
            return Err(CommandError::new(
                "--factory-bundle and its key must be outside the data directory, which a factory reset empties",
            ));
        }
        settings.join = Join::new(join)?;
        settings.node_prefix = replication.node_cidr_mask_size;
        settings.extra_cluster_cidrs = replication.extra_cluster_cidr;
        if replication.heartbeat_interval * 3 > replication.election_timeout * 2 {
            return Err(CommandError::new(
                "--election-timeout must be at least one and a half times --heartbeat-interval, or servers replace a \
                 healthy leader",
            ));
        }
        settings.replication = Some(Replication {
            cluster_init: replication.cluster_init,
            force_new_cluster: replication.force_new_cluster,
            heartbeat: replication.heartbeat_interval,
            election: replication.election_timeout,
        });
        Ok(settings)
    }

    /// Adds the defaults of a mode and validates the options.
    fn new(mode: Mode, args: ClusterArgs) -> Result<Self, CommandError> {
        if args.ui {
            DASHBOARD.require("--ui")?;
        }
        if args.etcd_listen.is_some() {
            ETCD.require("--etcd-listen")?;
        }
        let mut node = NodeSettings::new(mode, args.node)?;
        if args.bind_address.map_or(mode == Mode::Server, |address| address.is_unspecified()) {
            node.kubelet_port.get_or_insert(KUBELET_PORT);
        }
        let cluster_cidr = args.cluster_cidr.unwrap_or(CLUSTER_CIDR.into());
        let family = if cluster_cidr.has_ipv6() { Family::V6 } else { Family::of(node.address()) };
        let (loopback, kubeconfig) = match mode {
            Mode::Dev => (Ipv4Addr::LOCALHOST.into(), node.data_dir.join("kubeconfig.yaml")),
            Mode::Server | Mode::Agent => (family.unspecified(), PathBuf::from(crate::installed::KUBECONFIG)),
        };
        let service_cidr = service_ranges(mode, cluster_cidr, args.service_cidr)?;
        if args.node_monitor_grace_period < node.heartbeat * 2 {
            return Err(CommandError::new(format!(
                "--node-monitor-grace-period must be at least {:?}: nodes renew their leases every {:?}",
                node.heartbeat * 2,
                node.heartbeat
            )));
        }
        Ok(Self {
            mode,
            title: node.name.clone(),
            node,
            bind_address: args.bind_address.unwrap_or(loopback),
            port: args.https_listen_port.unwrap_or(API_PORT),
            advertise_address: args.advertise_address,
            tls_san: args.tls_san,
            kubeconfig: args.write_kubeconfig.unwrap_or(kubeconfig),
            kubeconfig_mode: args.write_kubeconfig_mode,
            cluster_cidr,
            cluster_cidr_is_given: args.cluster_cidr.is_some(),
            extra_cluster_cidrs: Vec::new(),
            service_cidr,
            service_cidr_is_given: args.service_cidr.is_some(),
            node_prefix: None,
            load_balancers: args.load_balancer_range.unwrap_or_default(),
            agent: !args.disable_agent,
            node_grace: args.node_monitor_grace_period,
            scheduler: args.scheduler_config.as_deref().map(profiles).transpose()?.unwrap_or_default(),
            audit_log: args.audit_log_path,
            ui: args.ui,
            audit_policy: args.audit_policy_file,
            encryption: args.encryption_provider_config.map(|file| sampan_apiserver::EncryptionSettings {
                file,
                reload: args.encryption_provider_config_automatic_reload.then_some(Duration::from_secs(5)),
            }),
            oidc: args.oidc.settings(),
            static_tokens: args
                .token_auth_file
                .as_deref()
                .map(static_tokens)
                .transpose()?
                .unwrap_or_default(),
            factory: None,
            device_settings: None,
            quota: args.quota_backend_bytes,
            etcd_listen: args.etcd_listen,
            etcd_progress_interval: args.etcd_watch_progress_notify_interval,
            snapshots: args.snapshots,
            join: None,
            replication: None,
        })
    }
}

/// The settings of `sampan agent`.
#[derive(Clone, Debug)]
pub struct AgentSettings {
    /// The settings of this machine's node.
    pub node: NodeSettings,
    /// `None` if the machine has joined and needs no URL.
    pub join: Option<Join>,
    /// How the node's name is made unique when it joins.
    pub unique_name: sampan_join::UniqueName,
    /// The loopback port of the API with this node's own pods.
    pub local_port: u16,
    /// The interval of keep-alives on a metered link; `None`: it adapts to the NAT.
    pub keep_alive: Option<Duration>,
}

impl AgentSettings {
    /// Adds the defaults of an agent and validates the options.
    pub fn new(args: AgentArgs) -> Result<Self, CommandError> {
        let unique_name = node_name::unique(args.node.node_name.as_deref(), args.with_node_id);
        let metered = args.is_metered();
        if args.link_keep_alive.is_some() && !metered {
            return Err(CommandError::new("--link-keep-alive needs --link metered"));
        }
        let mut node = NodeSettings { metered, ..NodeSettings::new(Mode::Agent, args.node)? };
        // Anyone who reaches the port can make the node ask a server about a token, which a data plan would pay for.
        if !metered {
            node.kubelet_port.get_or_insert(KUBELET_PORT);
        }
        Ok(Self {
            keep_alive: args.link_keep_alive,
            node,
            join: Join::new(args.join)?,
            unique_name,
            local_port: args.local_listen_port,
        })
    }
}

fn static_tokens(file: &Path) -> Result<StaticTokens, CommandError> {
    let text = read_secret(file, "--token-auth-file")?;
    text.parse().with_context(|| format!("--token-auth-file {}", file.display()))
}

/// Reads a secret from a file, without the line feed that editors add at the end.
pub(crate) fn read_secret(file: &Path, option: &str) -> Result<String, CommandError> {
    let text = sampan_util::text::read(file)
        .with_context(|| format!("{option} {} cannot be read", file.display()))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(CommandError::new(format!("{option} {} is empty", file.display()))),
        secret => Ok(secret.to_owned()),
    }
}

/// The scheduler's profiles from a file.
fn profiles(file: &Path) -> Result<Profiles, CommandError> {
    let config = crate::config_file::load_one(file)?;
    Profiles::from_config(&config).with_context(|| format!("--scheduler-config {}", file.display()))
}

/// The default range of services: for `sampan dev` without root they are loopback addresses, which every user's
/// processes can reach.
fn service_range(mode: Mode, routes: Result<(), sampan_network::CannotRoute>) -> Ipv4Net {
    let first = if mode == Mode::Dev && routes.is_err() { 127 } else { 10 };
    Ipv4Net::new_assert(Ipv4Addr::new(first, 43, 0, 0), 16)
}

/// The ranges of services: the given ones if they suit those of the pods, or the default of each family.
fn service_ranges(mode: Mode, pods: Cidrs, given: Option<Cidrs>) -> Result<Cidrs, CommandError> {
    let services = given.unwrap_or_else(|| {
        pods.map(|range| match range {
            IpNet::V4(_) => service_range(mode, sampan_network::can_route()).into(),
            IpNet::V6(_) => Ipv6Net::new_assert(Ipv6Addr::new(0xfd00, 0x43, 0, 0, 0, 0, 0, 0), 112).into(),
        })
    });
    let wrong = if pods.overlaps(services) {
        "overlap; choose disjoint ranges"
    } else if !pods.families().eq(services.families()) {
        "must have the same address families, in the same order"
    } else {
        return Ok(services);
    };
    Err(CommandError::new(format!("--cluster-cidr {pods} and --service-cidr {services} {wrong}")))
}

fn node_ips(given: Vec<IpAddr>) -> Result<Vec<IpAddr>, CommandError> {
    match *given {
        [] | [_] => Ok(given),
        [one, other] if one.is_ipv4() != other.is_ipv4() => Ok(given),
        _ => Err(CommandError::new("--node-ip takes one address, or one IPv4 and one IPv6 address")),
    }
}

fn labels(given: &[String]) -> Result<BTreeMap<String, String>, CommandError> {
    given
        .iter()
        .map(|text| {
            let (key, value) = text.split_once('=').unwrap_or((text, ""));
            let mut mistakes = sampan_api::names::is_qualified_name(key);
            mistakes.extend(sampan_api::names::is_label_value(value));
            match mistakes.first() {
                None => Ok((key.to_owned(), value.to_owned())),
                Some(mistake) => Err(CommandError::new(format!("--node-label {text:?}: {mistake}"))),
            }
        })
        .collect()
}

fn taints(given: &[String]) -> Result<Vec<Taint>, CommandError> {
    given
        .iter()
        .map(|text| {
            let wrong = |what: &str| CommandError::new(format!("--node-taint {text:?}: {what}"));
            let (pair, effect) =
                text.rsplit_once(':').ok_or_else(|| wrong("must be KEY=VALUE:EFFECT or KEY:EFFECT"))?;
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let mut mistakes = sampan_api::names::is_qualified_name(key);
            mistakes.extend(sampan_api::names::is_label_value(value));
            if let Some(mistake) = mistakes.first() {
                return Err(wrong(mistake));
            }
            if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
                return Err(wrong("the effect must be NoSchedule, PreferNoSchedule or NoExecute"));
            }
            Ok(Taint {
                key: key.to_owned(),
                value: (!value.is_empty()).then(|| value.to_owned()),
                effect: effect.to_owned(),
                time_added: None,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_has_the_kubelet_port_unless_its_link_is_metered() {
        for (flags, expected) in [
            ("", Some(10250)),
            ("--kubelet-port 0", Some(0)),
            ("--link metered", None),
            ("--link metered --kubelet-port 9100", Some(9100)),
        ] {
            let line = format!("sampan agent --node-name a --node-ip 127.0.0.1 {flags}");
            let cli: crate::args::Cli = clap::Parser::parse_from(line.split_whitespace());
            let crate::args::Command::Agent(args) = cli.command else { panic!("{line}") };
            assert_eq!(AgentSettings::new(args).unwrap().node.kubelet_port, expected, "{line}");
        }
    }

    #[test]
    fn taints_and_labels_are_checked() {
        let one = |text: &str| taints(&[text.to_owned()]);
        assert_eq!(one("a=b:NoSchedule").unwrap()[0].value.as_deref(), Some("b"));
        assert_eq!(one("a:NoExecute").unwrap()[0].value, None);
        for wrong in ["a", "a=b:Sometimes", "a b:NoSchedule", ":NoSchedule"] {
            assert!(one(wrong).is_err(), "{wrong}");
        }
        assert!(labels(&["a/b/c=d".to_owned()]).is_err());
        assert_eq!(labels(&["a=b".to_owned()]).unwrap()["a"], "b");
    }

    #[test]
    fn services_are_at_loopback_addresses_only_on_a_laptop_without_root() {
        let denied = || Err(sampan_network::CannotRoute::NotPermitted);
        for (mode, routes, range) in [
            (Mode::Dev, denied(), "127.43.0.0/16"),
            (Mode::Dev, Ok(()), "10.43.0.0/16"),
            (Mode::Server, denied(), "10.43.0.0/16"),
        ] {
            assert_eq!(service_range(mode, routes).to_string(), range);
        }
    }

    #[test]
    fn the_ranges_of_services_suit_those_of_pods() {
        for (pods, given, expected) in [
            ("fd42::/56,10.42.0.0/16", "", "fd00:43::/112,10.43.0.0/16"),
            ("10.0.0.0/8", "", "overlap"),
            ("10.42.0.0/16,fd42::/56", "10.43.0.0/16", "same address families"),
        ] {
            let found = service_ranges(Mode::Server, pods.parse().unwrap(), given.parse().ok());
            let found = found.map_or_else(|error| error.to_string(), |ranges| ranges.to_string());
            assert!(found.contains(expected), "{found}");
        }
    }
}
