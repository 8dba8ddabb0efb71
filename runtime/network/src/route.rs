//! The route that makes a range local (`ip route add local RANGE dev lo`).

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::conflict::{self, KnownRoute};
use crate::rtnetlink::{LO, Rtnetlink, Target};
use crate::{Cidrs, Family, sysctl};

/// Why a range cannot be made local.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    /// The system has no rtnetlink, or forbids it.
    #[error("failed to open an rtnetlink socket")]
    Socket(#[source] io::Error),
    /// The kernel refuses to list or add routes.
    #[error(transparent)]
    Netlink(io::Error),
    /// Another program's route to this network overlaps the range.
    #[error("the machine has a route to {0} already")]
    Conflict(IpNet),
    /// The range's source address cannot be added.
    #[error("IPv6 cannot be used")]
    Ipv6Address(#[source] io::Error),
    /// Sockets cannot be allowed to bind the range's addresses.
    #[error("IPv6 cannot be used: net.ipv6.ip_nonlocal_bind")]
    Ipv6Sysctl(#[source] io::Error),
}

/// Makes all ranges local, or none if another program uses one of them.
pub(crate) fn add_local(ranges: Cidrs) -> Result<(), RouteError> {
    let kernel = Rtnetlink::open().map_err(RouteError::Socket)?;
    for range in ranges.iter() {
        if let Some(other) = conflict::find(&list(&kernel, range).map_err(RouteError::Netlink)?, &range) {
            return Err(RouteError::Conflict(other.destination));
        }
    }
    ranges.iter().try_for_each(|range| make_local(&kernel, range)).inspect_err(|_| drop(remove_local(ranges)))
}

/// Whether the machine has a network of its own in one of the ranges. It is false if the routes cannot be read.
pub fn is_routed_elsewhere(ranges: Cidrs) -> bool {
    has_conflict(ranges, |_, _| true)
}

/// Whether such a network has a whole range, so that a route for the range would cut the machine off from it.
pub(crate) fn is_within_own_network(ranges: Cidrs) -> bool {
    has_conflict(ranges, |route, range| route.destination.contains(&range))
}

fn has_conflict(ranges: Cidrs, counts: impl Fn(&KnownRoute, IpNet) -> bool) -> bool {
    let Ok(kernel) = Rtnetlink::open() else { return false };
    ranges.iter().any(|range| {
        let mut routes = list(&kernel, range).unwrap_or_default();
        routes.retain(|route| counts(route, range));
        conflict::find(&routes, &range).is_some()
    })
}

fn make_local(kernel: &Rtnetlink, range: IpNet) -> Result<(), RouteError> {
    let source = ipv6_source(range);
    if let Some(source) = source {
        kernel.add_extra_address(LO, source, Duration::MAX).map_err(RouteError::Ipv6Address)?;
        sysctl::allow_routed_ipv6().map_err(RouteError::Ipv6Sysctl)?;
    }
    kernel.add_route(range, Target::Local, source).map_err(RouteError::Netlink)
}

/// The first address of a local IPv6 range, which may be the source of the machine's own connections. Unlike with IPv4,
/// a source must be on an interface.
pub(crate) fn ipv6_source(range: IpNet) -> Option<IpAddr> {
    crate::cidrs::add(range.network(), 1).filter(IpAddr::is_ipv6)
}

/// Makes the first address of `pods` the source of the machine's own packets to local ranges. The kernel would choose
/// their destination, at which only the sockets of a pod or a service get replies.
pub(crate) fn set_source(ranges: Cidrs, pods: Cidrs) -> io::Result<()> {
    let kernel = Rtnetlink::open()?;
    ranges.iter().try_for_each(|range| {
        let source = pods.at(1).find(|source| source.is_ipv4() == range.addr().is_ipv4());
        kernel.add_route(range, Target::Local, source)
    })
}

/// Reverts [`add_local`]. A missing route is no error.
pub(crate) fn remove_local(ranges: Cidrs) -> io::Result<()> {
    let kernel = Rtnetlink::open()?;
    for range in ranges.iter() {
        let routes = list(&kernel, range)?;
        if routes.iter().any(|route| route.ours && route.destination == range) {
            kernel.remove_route(range, Target::Local)?;
        }
        // The routes of Linux pods that go on running would lose their source address.
        let is_needed =
            routes.iter().any(|route| route.ours && !route.local && range.contains(&route.destination));
        if let Some(source) = ipv6_source(range).filter(|_| !is_needed) {
            kernel.remove_extra_address(source)?;
        }
    }
    Ok(())
}

/// The machine's routes in the family of a range.
fn list(kernel: &Rtnetlink, range: IpNet) -> io::Result<Vec<KnownRoute>> {
    let mut routes = kernel.routes(Family::of(range.addr()))?;
    // The kernel adds routes of its own for the source address, which an earlier run may have left.
    routes.retain(|route| Some(route.destination) != ipv6_source(range).map(IpNet::from));
    Ok(routes)
}
