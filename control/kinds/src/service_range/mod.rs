//! `ServiceCIDR` and `IPAddress`: the ranges from which services get their addresses, and which service has which
//! address.
//!
//! When a service gets an address, an `IPAddress` object is written together with the service, and reserves the
//! address.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::RwLock;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::time;
use serde_json::{Value, json};

use super::plain::{PLAIN, Plain};
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::checks::{Errors, cidr, immutable, required};
use crate::validation::conditions::conditions;
use crate::validation::view::{list, member, part, text, texts};

/// The name of the `ServiceCIDR` with the range that was configured when the cluster was set up.
pub const DEFAULT: &str = "kubernetes";

/// The storage prefix of `ServiceCIDR` objects.
pub const STORAGE_PREFIX: &str = "networking.k8s.io/servicecidrs";

/// The ranges from which services get their addresses: the cluster's own range, and those of further `ServiceCIDR`
/// objects. Clones share the same ranges.
#[derive(Clone, Debug)]
pub struct ServiceRanges {
    own: Vec<IpNet>,
    further: Arc<RwLock<Vec<IpNet>>>,
}

impl ServiceRanges {
    /// Starts with the cluster's own ranges only.
    pub fn new(own: Vec<IpNet>) -> Self {
        Self { own, further: Arc::default() }
    }

    /// The cluster's address families; the first is the default of services.
    pub(crate) fn families(&self) -> Vec<&'static str> {
        self.own.iter().map(|range| family(range.addr())).collect()
    }

    /// All ranges; the cluster's own ones come first.
    pub fn all(&self) -> Vec<IpNet> {
        self.own.iter().chain(self.further.read().iter()).copied().collect()
    }

    /// Replaces the further ranges by those of these `ServiceCIDR` objects.
    pub fn update(&self, objects: &[Value]) {
        let further = objects.iter().flat_map(ranges).filter(|range| !self.own.contains(range)).collect();
        *self.further.write() = further;
    }
}

/// The API's name for the family of an address.
pub fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// The ranges of a `ServiceCIDR` that is not being deleted.
pub fn ranges(object: &Value) -> Vec<IpNet> {
    if part(member(object, "metadata"), "deletionTimestamp").is_some() {
        return Vec::new();
    }
    texts(member(object, "spec"), "cidrs").filter_map(|range| range.parse().ok()).collect()
}

/// Whether a service can get this address from the range: not the network's and not the broadcast address.
pub fn holds(range: IpNet, address: IpAddr) -> bool {
    range.contains(&address)
        && address != range.network()
        && (address.is_ipv6() || address != range.broadcast())
}

/// `ServiceCIDR`.
pub(super) const RANGES: Plain = Plain {
    check: check_range,
    columns: &[NAME, column("CIDRs", "The ranges from which services get addresses."), AGE],
    cells: |object, now| {
        let all: Vec<&str> = texts(member(object, "spec"), "cidrs").collect();
        vec![name(object), all.join(",").into(), age(object, now)]
    },
    status: Some(|cx, _| {
        json!({"conditions": [{"type": "Ready", "status": "True", "reason": "",
            "message": "Kubernetes Service CIDR is ready", "lastTransitionTime": time::format_seconds(cx.now)}]})
    }),
    check_status: |object, _| {
        let mut out = Errors::new();
        conditions(member(object, "status"), &FieldPath::new("status"), &mut out);
        out
    },
    has_generation: true,
    warnings: |_, object| {
        let mut out = Vec::new();
        if ObjectMeta::of(object).name() != DEFAULT {
            let why = "only WebAssembly pods can reach services in additional CIDRs; nodes route only the cluster's default service CIDR";
            out.push(format!("spec.cidrs: {why}"));
        }
        out
    },
    ..PLAIN
};

fn check_range(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec").child("cidrs"));
    let given = list(spec, "cidrs");
    if given.is_empty() {
        out.push(FieldError::required(&path, "at least one CIDR required"));
    }
    if given.len() > 2 {
        out.push(FieldError::invalid(&path, given.to_vec(), "may only hold up to 2 values"));
    }
    let parsed: Vec<Option<IpNet>> = texts(spec, "cidrs").map(|range| range.parse().ok()).collect();
    for (i, (text, range)) in texts(spec, "cidrs").zip(&parsed).enumerate() {
        match range {
            None => cidr(text, &path.index(i), &mut out),
            Some(range) if range.trunc().to_string() != text => {
                let why = format!("must be in canonical form (\"{}\")", range.trunc());
                out.push(FieldError::invalid(&path.index(i), text, why));
            }
            Some(_) => {}
        }
    }
    if let [Some(one), Some(other)] = parsed.as_slice()
        && one.addr().is_ipv4() == other.addr().is_ipv4()
    {
        let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        out.push(FieldError::invalid(&path, given.to_vec(), why));
    }
    // A second range may be added; the existing ones cannot be changed or removed.
    let before = old.map(|old| list(member(old, "spec"), "cidrs")).unwrap_or_default();
    if !given.starts_with(before) {
        out.push(FieldError::invalid(&path, given.to_vec(), "field is immutable"));
    }
    out
}

/// `IPAddress`.
pub(super) const ADDRESSES: Plain = Plain {
    check: check_address,
    columns: &[NAME, column("ParentRef", "The object that has the address."), AGE],
    cells: |object, now| vec![name(object), parent(object).into(), age(object, now)],
    has_generation: true,
    check_name: |name| {
        let canonical = name.parse::<IpAddr>().is_ok_and(|address| address.to_string() == name);
        if canonical { Vec::new() } else { vec!["must be a valid IP address in canonical form".to_owned()] }
    },
    ..PLAIN
};

/// The object to which an address belongs, as a string: `services/default/web`.
fn parent(object: &Value) -> String {
    let of = member(member(object, "spec"), "parentRef");
    let group = text(of, "group");
    let resource = text(of, "resource");
    let resource = if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") };
    let parts = [resource.as_str(), text(of, "namespace"), text(of, "name")];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

fn check_address(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec").child("parentRef"));
    match part(spec, "parentRef") {
        None => out.push(FieldError::required(&path, "")),
        Some(of) => {
            for field in ["resource", "name"] {
                required(of, field, &path, &mut out);
            }
        }
    }
    if let Some(old) = old {
        immutable(member(spec, "parentRef"), member(member(old, "spec"), "parentRef"), &path, &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_canonical_and_only_grow() {
        let range = |cidrs: Value| json!({"spec": {"cidrs": cidrs}});
        let one = range(json!(["10.1.0.0/16"]));
        for (object, old, expected) in [
            (&one, None, 0),
            (&range(json!([])), None, 1),
            (&range(json!(["10.1.2.0/16"])), None, 1),
            (&range(json!(["x"])), None, 1),
            (&range(json!(["10.1.0.0/16", "10.2.0.0/16"])), None, 1),
            (&range(json!(["10.1.0.0/16", "fd00::/112"])), Some(&one), 0),
            (&range(json!(["10.2.0.0/16"])), Some(&one), 1),
        ] {
            assert_eq!(check_range(object, old).len(), expected, "{object}");
        }
    }

    #[test]
    fn addresses_say_who_has_them() {
        let object = |of: Value| json!({"spec": {"parentRef": of}});
        let web = object(json!({"resource": "services", "namespace": "default", "name": "web"}));
        assert_eq!(parent(&web), "services/default/web");
        assert_eq!(check_address(&web, Some(&web)), []);
        assert_eq!(check_address(&object(json!({"resource": "a", "name": "b"})), Some(&web)).len(), 1);
        assert_eq!(check_address(&json!({}), None).len(), 1);
        for (name, valid) in [("10.0.0.1", true), ("fe80::1", true), ("010.0.0.1", false), ("x", false)] {
            assert_eq!((ADDRESSES.check_name)(name).is_empty(), valid, "{name}");
        }
    }

    #[test]
    fn further_ranges_are_added_and_taken_back() {
        let ranges = ServiceRanges::new(vec!["10.43.0.0/16".parse().unwrap()]);
        let objects = ["10.43.0.0/16", "10.50.0.0/24"].map(|range| json!({"spec": {"cidrs": [range]}}));
        ranges.update(&objects);
        assert_eq!(ranges.all().len(), 2);
        ranges.update(&[]);
        assert_eq!(ranges.all(), ranges.own);
    }
}
