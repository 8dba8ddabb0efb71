//! The DNS configuration of a pod: `dnsPolicy` and `dnsConfig`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use sampan_cri::DnsConfig;

use super::machine::ResolvConf;
use super::{CLUSTER_DOMAIN, Machine, PORT};

/// The node's DNS settings for pods.
#[derive(Clone, Debug)]
pub struct NodeDns {
    /// The address of the cluster's DNS; `None`: pods use the machine's resolvers.
    pub server: Option<IpAddr>,
    /// The domain of the cluster's names.
    pub domain: String,
    /// The machine's own resolvers.
    pub machine: Arc<Machine>,
}

impl Default for NodeDns {
    fn default() -> Self {
        Self { server: None, domain: CLUSTER_DOMAIN.to_owned(), machine: Arc::default() }
    }
}

impl NodeDns {
    /// The DNS configuration of a pod with the address `own`.
    pub fn of_pod(&self, pod: &Pod, own: IpAddr) -> DnsConfig {
        let default = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        decide(spec, namespace, own, self, &self.machine.resolv_conf())
    }

    /// The addresses at which a pod's programs reach the machine's resolvers.
    pub fn machine_servers(&self, pod: &Pod) -> Vec<IpAddr> {
        machine_servers(pod.spec.as_ref().unwrap_or(&PodSpec::default()), self, &self.machine.resolv_conf())
    }
}

/// The cluster's DNS, which forwards to the machine's resolvers, replaces those that the pod cannot use: one at a
/// loopback address (systemd-resolved, dnsmasq), on one of the machine's links, or at another port. It also stands in while the
/// machine has none yet.
fn machine_servers(spec: &PodSpec, node: &NodeDns, host: &ResolvConf) -> Vec<IpAddr> {
    let host_network = spec.host_network.unwrap_or(false);
    let usable = |server: &SocketAddr| {
        let is_local = server.ip().is_loopback() || server.ip().is_unspecified();
        let needs_interface = matches!(server, SocketAddr::V6(server) if server.scope_id() != 0);
        let is_usable = server.port() == PORT && !needs_interface && (host_network || !is_local);
        if is_usable { Some(server.ip()) } else { node.server }
    };
    let mut servers = Vec::new();
    add(&mut servers, host.servers.iter().filter_map(usable));
    if servers.is_empty() && !host_network {
        servers.extend(node.server);
    }
    servers
}

fn decide(spec: &PodSpec, namespace: &str, own: IpAddr, node: &NodeDns, host: &ResolvConf) -> DnsConfig {
    let host_network = spec.host_network.unwrap_or(false);
    let domain = &node.domain;
    let mut config = match (spec.dns_policy.as_deref().unwrap_or("ClusterFirst"), node.server) {
        ("None", _) => DnsConfig::default(),
        ("ClusterFirst", Some(server)) if !host_network => cluster(server, namespace, domain, host),
        ("ClusterFirstWithHostNet", Some(server)) => cluster(server, namespace, domain, host),
        // `servers` stays empty: the machine's resolvers may change while the pod runs.
        _ => {
            DnsConfig { servers: Vec::new(), searches: host.searches.clone(), options: host.options.clone() }
        }
    };
    let Some(given) = &spec.dns_config else { return config };
    let servers = given.nameservers.iter().flatten().filter_map(|text| text.parse().ok());
    // The loopback address of a pod is its own address.
    let servers = servers.map(|ip: IpAddr| if ip == Ipv4Addr::LOCALHOST && !host_network { own } else { ip });
    let mut servers = servers.peekable();
    let inherits = config.servers.is_empty() && spec.dns_policy.as_deref() != Some("None");
    if inherits && servers.peek().is_some() && !host.servers.is_empty() {
        config.servers = machine_servers(spec, node, host);
    }
    add(&mut config.servers, servers);
    add(&mut config.searches, given.searches.iter().flatten().cloned());
    for option in given.options.iter().flatten() {
        let Some(name) = option.name.as_deref() else { continue };
        config.options.retain(|known| known.split(':').next() != Some(name));
        config.options.push(match &option.value {
            Some(value) => format!("{name}:{value}"),
            None => name.to_owned(),
        });
    }
    config
}

fn cluster(server: IpAddr, namespace: &str, domain: &str, host: &ResolvConf) -> DnsConfig {
    let mut searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()];
    add(&mut searches, host.searches.iter().cloned());
    DnsConfig { servers: vec![server], searches, options: vec!["ndots:5".to_owned()] }
}

fn add<T: PartialEq>(to: &mut Vec<T>, more: impl Iterator<Item = T>) {
    for one in more {
        if !to.contains(&one) {
            to.push(one);
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;
    use serde_json::json;

    use super::*;

    fn decided(spec: serde_json::Value) -> String {
        let mut spec = spec;
        spec["containers"] = json!([]);
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let node = NodeDns { server: Some("10.43.0.10".parse().unwrap()), ..NodeDns::default() };
        let host = ResolvConf {
            servers: vec!["192.0.2.1:53".parse().unwrap()],
            searches: vec!["home.example".into()],
            options: vec!["edns0".into()],
        };
        let config = decide(&spec, "shop", "10.42.0.7".parse().unwrap(), &node, &host);
        let servers: Vec<_> = config.servers.iter().map(ToString::to_string).collect();
        format!("{} | {} | {}", servers.join(" "), config.searches.join(" "), config.options.join(" "))
    }

    #[test]
    fn the_clusters_dns_replaces_resolvers_that_a_pod_cannot_reach() {
        let node = NodeDns { server: Some("10.43.0.10".parse().unwrap()), ..NodeDns::default() };
        let host = |servers: &str| ResolvConf {
            servers: servers.split_whitespace().map(|server| server.parse().unwrap()).collect(),
            ..ResolvConf::default()
        };
        let text =
            |servers: Vec<IpAddr>| servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        for (servers, host_network, expected) in [
            ("192.0.2.1:53", false, "192.0.2.1"),
            ("127.0.0.53:53", false, "10.43.0.10"),
            ("127.0.0.53:53", true, "127.0.0.53"),
            ("127.0.0.1:53 [::1]:53 0.0.0.0:53 192.0.2.1:53", false, "10.43.0.10 192.0.2.1"),
            ("192.0.2.1:5353", true, "10.43.0.10"),
            ("", false, "10.43.0.10"),
            ("", true, ""),
        ] {
            let spec = PodSpec { host_network: Some(host_network), ..PodSpec::default() };
            assert_eq!(text(machine_servers(&spec, &node, &host(servers))), expected, "{servers}");
        }
        let spec =
            json!({"containers": [], "dnsPolicy": "Default", "dnsConfig": {"nameservers": ["192.0.2.7"]}});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let config = decide(&spec, "shop", "10.42.0.7".parse().unwrap(), &node, &host("127.0.0.53:53"));
        assert_eq!(text(config.servers), "10.43.0.10 192.0.2.7");
    }

    #[test]
    fn policy_and_configuration_decide_together() {
        let cluster =
            "10.43.0.10 | shop.svc.cluster.local svc.cluster.local cluster.local home.example | ndots:5";
        let host = " | home.example | edns0";
        for (spec, expected) in [
            (json!({}), cluster),
            (json!({"dnsPolicy": "ClusterFirst"}), cluster),
            (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), host),
            (json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), cluster),
            (json!({"dnsPolicy": "Default"}), host),
            (
                json!({"dnsPolicy": "Default", "dnsConfig": {"nameservers": ["192.0.2.7"]}}),
                "192.0.2.1 192.0.2.7 | home.example | edns0",
            ),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.7", "127.0.0.1"],
                    "searches": ["x.example"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}),
                "192.0.2.7 10.42.0.7 | x.example | ndots:2 edns0",
            ),
            (
                json!({"dnsConfig": {"searches": ["home.example", "x.example"], "options": [{"name": "ndots", "value": "1"}]}}),
                "10.43.0.10 | shop.svc.cluster.local svc.cluster.local cluster.local home.example x.example | ndots:1",
            ),
        ] {
            assert_eq!(decided(spec.clone()), expected, "{spec}");
        }
    }
}
