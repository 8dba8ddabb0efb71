//! The records of the cluster's names, from services and endpoint slices, by Kubernetes'
//! specification of DNS-based service discovery. Pure.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use ipnet::IpNet;
use sampan_client::{ObjectKey, Reader};

use crate::service::{CachedEndpoint, CachedPort, CachedService, CachedSlice, Slices};

/// The TTL of records in seconds; it is short because endpoints change often.
const TTL: u32 = 5;
/// The version of that specification.
const VERSION: &str = "1.1.0";

/// The objects from which the records are built.
pub trait Objects: Send + Sync {
    /// One service.
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<CachedService>>;
    /// The services for which `wanted` returns true.
    fn services(&self, wanted: &dyn Fn(&CachedService) -> bool) -> Vec<Arc<CachedService>>;
    /// The endpoint slices for which `wanted` returns true.
    fn slices(&self, wanted: &dyn Fn(&CachedSlice) -> bool) -> Vec<Arc<CachedSlice>>;
    /// The endpoint slices of a namespace.
    fn slices_in(&self, namespace: &str) -> Vec<Arc<CachedSlice>> {
        self.slices(&|slice| slice.metadata.namespace.as_deref() == Some(namespace))
    }
    /// Whether all objects have been listed.
    fn complete(&self) -> bool;
}

/// The objects as the node watches them.
#[derive(Clone, Debug)]
pub struct WatchedObjects {
    /// All services.
    pub services: Reader<CachedService>,
    /// All endpoint slices.
    pub slices: Slices,
    /// The servers' part of them, which says whether they have been listed.
    pub watched_slices: Reader<CachedSlice>,
}

impl Objects for WatchedObjects {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<CachedService>> {
        self.services.get(&ObjectKey::new(namespace, name))
    }

    fn services(&self, wanted: &dyn Fn(&CachedService) -> bool) -> Vec<Arc<CachedService>> {
        self.services.list_where(wanted)
    }

    fn slices(&self, wanted: &dyn Fn(&CachedSlice) -> bool) -> Vec<Arc<CachedSlice>> {
        self.slices.list_where(wanted)
    }

    fn slices_in(&self, namespace: &str) -> Vec<Arc<CachedSlice>> {
        self.slices.in_namespace(namespace)
    }

    fn complete(&self) -> bool {
        self.services.is_synced() && self.watched_slices.is_synced()
    }
}

/// The result of a query to the zone.
#[derive(Clone, Debug, PartialEq)]
pub enum LookupResult {
    /// The name has records of the requested type.
    Records {
        /// The records.
        answers: Vec<Record>,
        /// Records that the client will need next.
        extra: Vec<Record>,
    },
    /// It is an alias of another name.
    Alias {
        /// The alias record.
        record: Box<Record>,
        /// The other name.
        target: Name,
    },
    /// The name exists, but has no records of this type.
    NoData,
    /// The name does not exist.
    NoName,
    /// The name does not belong to the zone.
    OutOfZone,
}

/// The cluster's zone.
#[derive(Clone, Debug)]
pub struct Zone {
    domain: Name,
    server: Option<IpAddr>,
    ranges: Vec<IpNet>,
    serial: u32,
}

/// An address behind a service.
struct Endpoint {
    address: IpAddr,
    /// The pod's host name, if it has one in this service; otherwise a label made from its address.
    label: String,
    slice: Arc<CachedSlice>,
}

impl Zone {
    /// The zone `domain`, served at `server`. It also has the reverse names of addresses in `ranges`.
    /// `None`: `domain` is no valid name.
    pub fn new(domain: &str, server: Option<IpAddr>, ranges: Vec<IpNet>, serial: u32) -> Option<Self> {
        let domain = absolute(domain.split('.').filter(|label| !label.is_empty()))?;
        Some(Self { domain, server, ranges, serial })
    }

    /// The SOA record for negative responses.
    pub fn soa(&self) -> Record {
        let server = self.server_name();
        let admin = self.below(&["hostmaster"]);
        let ttl = i32::try_from(TTL).unwrap_or(i32::MAX);
        let soa = SOA::new(server, admin, self.serial, 7200, 1800, 86_400.max(ttl), TTL);
        Record::from_rdata(self.domain.clone(), TTL, RData::SOA(soa))
    }

    /// Whether `name` belongs to the zone.
    pub fn has(&self, name: &Name) -> bool {
        self.domain.zone_of(name)
            || reversed(name).is_some_and(|ip| self.ranges.iter().any(|range| range.contains(&ip)))
    }

    /// The result of a query for records of the type `kind` of `name`.
    pub fn answer(&self, objects: &dyn Objects, name: &Name, kind: RecordType) -> LookupResult {
        if !self.has(name) {
            return LookupResult::OutOfZone;
        }
        if let Some(ip) = reversed(name) {
            return self.reverse(objects, name, kind, ip);
        }
        let inner = usize::from(self.domain.num_labels());
        let labels: Vec<String> = name
            .iter()
            .rev()
            .skip(inner)
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase())
            .collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match labels.as_slice() {
            [] => {
                let server = RData::NS(NS(self.server_name()));
                let extra = self.server.map(|ip| record(&self.server_name(), data(ip)));
                match kind {
                    RecordType::SOA => found(vec![self.soa()], kind, Vec::new()),
                    _ => found(vec![record(name, server)], kind, extra.into_iter().collect()),
                }
            }
            ["dns-version"] => {
                let version = TXT::try_from(VERSION.to_owned()).map(RData::TXT);
                found(version.map(|version| record(name, version)).into_iter().collect(), kind, Vec::new())
            }
            ["dns", "ns"] => addresses(name, kind, self.server),
            ["dns" | "svc" | "pod"] | ["pod", _] => LookupResult::NoData,
            ["pod", _, address] => match dashed(address) {
                Some(ip) => addresses(name, kind, Some(ip)),
                None => LookupResult::NoName,
            },
            ["svc", namespace] => {
                let inside =
                    |service: &CachedService| service.metadata.namespace.as_deref() == Some(*namespace);
                if objects.services(&inside).is_empty() { LookupResult::NoName } else { LookupResult::NoData }
            }
            ["svc", namespace, service, rest @ ..] => match objects.service(namespace, service) {
                Some(service) => self.service(objects, &service, name, kind, rest),
                None => LookupResult::NoName,
            },
            _ => LookupResult::NoName,
        }
    }

    /// The records of a service and of the names below it; `rest` has the remaining labels from right to left.
    fn service(
        &self,
        objects: &dyn Objects,
        service: &CachedService,
        name: &Name,
        kind: RecordType,
        rest: &[&str],
    ) -> LookupResult {
        if let Some(external) = &service.options().external_name {
            return match (rest, absolute(external.split('.').filter(|label| !label.is_empty()))) {
                // As in CoreDNS, a name like that of an endpoint is an alias too.
                ([] | [_], Some(target)) if external.parse::<IpAddr>().is_err() => {
                    let alias = record(name, RData::CNAME(CNAME(target.clone())));
                    match kind {
                        RecordType::CNAME | RecordType::ANY => found(vec![alias], kind, Vec::new()),
                        _ => LookupResult::Alias { record: Box::new(alias), target },
                    }
                }
                ([], _) => LookupResult::NoData,
                _ => LookupResult::NoName,
            };
        }
        match rest {
            [] if service.options().is_headless && endpoints(objects, service).is_empty() => {
                LookupResult::NoName
            }
            [] if kind == RecordType::SRV => self.ports(objects, service, name, None),
            [] if service.options().is_headless => {
                addresses(name, kind, endpoints(objects, service).into_iter().map(|one| one.address))
            }
            [] => addresses(name, kind, service.addresses.iter().copied()),
            [protocol @ ("_tcp" | "_udp" | "_sctp")] => {
                match self.ports(objects, service, name, Some((protocol, None))) {
                    LookupResult::Records { .. } => LookupResult::NoData,
                    _ => LookupResult::NoName,
                }
            }
            [protocol, port] => match (protocol.strip_prefix('_'), port.strip_prefix('_')) {
                (Some(_), Some(port)) => {
                    match self.ports(objects, service, name, Some((protocol, Some(port)))) {
                        LookupResult::Records { answers, extra } => found(answers, kind, extra),
                        _ => LookupResult::NoName,
                    }
                }
                _ => LookupResult::NoName,
            },
            [label] => {
                let mut named = endpoints(objects, service);
                named.retain(|endpoint| endpoint.label == *label);
                if named.is_empty() {
                    return LookupResult::NoName;
                }
                addresses(name, kind, named.into_iter().map(|endpoint| endpoint.address))
            }
            _ => LookupResult::NoName,
        }
    }

    /// SRV records: of all ports, of one protocol's ports, or of one port.
    fn ports(
        &self,
        objects: &dyn Objects,
        service: &CachedService,
        name: &Name,
        wanted: Option<(&str, Option<&str>)>,
    ) -> LookupResult {
        let is_wanted = |CachedPort { protocol, name: port, .. }: &CachedPort| {
            wanted.is_none_or(|(wanted_protocol, wanted_port)| {
                let same = wanted_protocol.trim_start_matches('_').eq_ignore_ascii_case(protocol);
                same && !port.is_empty() && wanted_port.is_none_or(|wanted| wanted.eq_ignore_ascii_case(port))
            })
        };
        let own = self.name_of(service);
        let (mut answers, mut extra) = (Vec::new(), Vec::new());
        let mut add = |port: u16, target: &Name| {
            answers.push(record(name, RData::SRV(SRV::new(0, 100, port, target.clone()))));
        };
        if service.options().is_headless {
            for endpoint in endpoints(objects, service) {
                let Ok(target) = own.prepend_label(endpoint.label.as_str()) else { continue };
                endpoint
                    .slice
                    .ports
                    .iter()
                    .filter(|port| is_wanted(port))
                    .for_each(|port| add(port.number, &target));
                extra.push(record(&target, data(endpoint.address)));
            }
        } else {
            service.ports.iter().filter(|port| is_wanted(port)).for_each(|port| add(port.number, &own));
            extra = service.addresses.iter().copied().map(|ip| record(&own, data(ip))).collect();
        }
        // TCP and UDP may have the same port.
        let mut seen = HashSet::new();
        answers.retain(|answer| seen.insert(answer.data.clone()));
        if answers.is_empty() { LookupResult::NoData } else { LookupResult::Records { answers, extra } }
    }

    /// The names for an address: its service's name, or its names as an endpoint of services.
    fn reverse(&self, objects: &dyn Objects, name: &Name, kind: RecordType, ip: IpAddr) -> LookupResult {
        let mut names: Vec<Name> = objects
            .services(&|service| service.addresses.contains(&ip))
            .iter()
            .map(|service| self.name_of(service))
            .collect();
        let holds =
            |slice: &CachedSlice| slice.endpoints.iter().any(|endpoint| endpoint.addresses.contains(&ip));
        for slice in objects.slices(&holds) {
            let (Some(namespace), Some(service)) = (&slice.metadata.namespace, &slice.service) else {
                continue;
            };
            let Some(service) = objects.service(namespace, service) else { continue };
            let own = self.name_of(&service);
            let is_published =
                |endpoint: &&CachedEndpoint| endpoint.ready || service.options().publishes_not_ready;
            let named = slice
                .endpoints
                .iter()
                .filter(is_published)
                .filter(|endpoint| endpoint.addresses.contains(&ip));
            names.extend(named.filter_map(|one| own.prepend_label(label(one.hostname.as_deref(), ip)).ok()));
        }
        names.sort();
        names.dedup();
        if names.is_empty() {
            return LookupResult::NoName;
        }
        let answers = names.into_iter().map(|target| record(name, RData::PTR(PTR(target)))).collect();
        found(answers, kind, Vec::new())
    }

    fn name_of(&self, service: &CachedService) -> Name {
        let meta = &service.metadata;
        self.below(&[
            meta.name.as_deref().unwrap_or_default(),
            meta.namespace.as_deref().unwrap_or_default(),
            "svc",
        ])
    }

    fn server_name(&self) -> Name {
        self.below(&["ns", "dns"])
    }

    /// A name in the zone; the zone's own name if the labels are invalid.
    fn below(&self, labels: &[&str]) -> Name {
        let inner = Name::from_labels(labels.iter().map(|label| label.as_bytes()));
        inner.and_then(|name| name.append_domain(&self.domain)).unwrap_or_else(|_| self.domain.clone())
    }
}

/// The records of the type `kind` among all records of a name.
fn found(mut all: Vec<Record>, kind: RecordType, extra: Vec<Record>) -> LookupResult {
    if kind != RecordType::ANY {
        all.retain(|record| record.record_type() == kind);
    }
    if all.is_empty() { LookupResult::NoData } else { LookupResult::Records { answers: all, extra } }
}

fn addresses(name: &Name, kind: RecordType, ips: impl IntoIterator<Item = IpAddr>) -> LookupResult {
    found(ips.into_iter().map(|ip| record(name, data(ip))).collect(), kind, Vec::new())
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}

fn data(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(ip) => RData::A(A(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
    }
}

/// A fully qualified name; `None` if it would be too long.
pub(super) fn absolute<'a>(labels: impl Iterator<Item = &'a str>) -> Option<Name> {
    let mut name = Name::from_labels(labels.map(str::as_bytes)).ok()?;
    name.set_fqdn(true);
    Some(name)
}

/// The address of a name under `in-addr.arpa` or `ip6.arpa`.
fn reversed(name: &Name) -> Option<IpAddr> {
    let arpa = name.iter().next_back().is_some_and(|label| label.eq_ignore_ascii_case(b"arpa"));
    let net = arpa.then(|| name.parse_arpa_name().ok()).flatten()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

/// Parses an address in the form of a label: `10-42-0-7`.
fn dashed(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse().map(IpAddr::V4);
    v4.or_else(|_| label.replace('-', ":").parse().map(IpAddr::V6)).ok()
}

fn label(hostname: Option<&str>, ip: IpAddr) -> String {
    match hostname.filter(|hostname| !hostname.is_empty()) {
        Some(hostname) => hostname.to_ascii_lowercase(),
        None => ip.to_string().replace(['.', ':'], "-"),
    }
}

/// The ready endpoints of a service, without duplicates.
fn endpoints(objects: &dyn Objects, service: &CachedService) -> Vec<Endpoint> {
    let all = service.options().publishes_not_ready;
    let slices = objects.slices_in(service.metadata.namespace.as_deref().unwrap_or_default());
    let slices =
        slices.into_iter().filter(|slice| slice.service.as_deref() == service.metadata.name.as_deref());
    let mut found = Vec::new();
    for slice in slices {
        for endpoint in slice.endpoints.iter().filter(|endpoint| endpoint.ready || all) {
            for &address in &endpoint.addresses {
                let label = label(endpoint.hostname.as_deref(), address);
                found.push(Endpoint { address, label, slice: slice.clone() });
            }
        }
    }
    found.sort_by(|a, b| (a.address, &a.label).cmp(&(b.address, &b.label)));
    found.dedup_by(|a, b| a.address == b.address && a.label == b.label && Arc::ptr_eq(&a.slice, &b.slice));
    found
}

#[cfg(test)]
mod tests;
