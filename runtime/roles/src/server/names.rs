//! The names and addresses of this server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use sampan_network::{Family, node_address};
use sampan_pki::ServingNames;

use sampan_config::settings::Settings;

/// The address for clients on this machine.
pub(crate) fn local_address(settings: &Settings) -> IpAddr {
    if settings.bind_address.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { settings.bind_address }
}

/// The address for other machines.
pub(crate) fn advertised(settings: &Settings) -> IpAddr {
    if let Some(address) = settings.advertise_address {
        return address;
    }
    if settings.bind_address.is_unspecified() { settings.node.address() } else { settings.bind_address }
}

/// The API's URL for clients on this machine.
pub(crate) fn url(settings: &Settings, port: u16) -> String {
    format!("https://{}", SocketAddr::new(local_address(settings), port))
}

/// The addresses for other machines, best first: `host:port` each.
pub(crate) fn for_machines(settings: &Settings, port: u16) -> Vec<String> {
    vec![SocketAddr::new(advertised(settings), port).to_string()]
}

/// The names and addresses in the API's certificate.
pub(crate) fn serving(settings: &Settings) -> ServingNames {
    let mut names = vec![settings.node.name.clone()];
    names.extend(settings.node.mdns.then(sampan_config::node_name::multicast));
    let mut addresses = vec![advertised(settings), local_address(settings), settings.node.address()];
    // The first address of the service range belongs to the service `kubernetes`.
    addresses.extend(settings.service_cidr.at(1));
    addresses.extend(&settings.node.ips);
    if settings.cluster_cidr.has_ipv6() {
        addresses.extend(node_address::of_family(Family::V6));
    }
    for given in &settings.tls_san {
        match given.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(given.clone()),
        }
    }
    ServingNames::new(names, addresses)
}
