//! Routes and addresses, by rtnetlink; above all the route that makes a range local (`ip route add local RANGE dev lo`).
//!
//! The route has a protocol number of its own, by which a later run recognises it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, CacheInfo};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder};

use crate::conflict::{self, KnownRoute};
use crate::own_addresses::{address_of, is_own};
use crate::{Cidrs, Family, sysctl};

/// Marks our routes (`ip route` prints the number; no other program uses it).
const PROTOCOL: RouteProtocol = RouteProtocol::Other(142);
/// The kernel's table of local addresses.
pub(crate) const TABLE_LOCAL: u8 = 255;
/// The index of the loopback interface in every network namespace.
pub(crate) const LO: u32 = 1;
/// The label of the IPv4 addresses that [`add_address`] adds.
pub(crate) const LABEL: &str = "sampan-balance";

/// Makes all ranges local, or none if another program uses one of them. The error is for users.
pub async fn add_local(ranges: Cidrs) -> Result<(), String> {
    with_handle(async |handle| {
        for range in ranges.iter() {
            if let Some(other) = conflict::find(&list(&handle, range).await?, &range) {
                return Err(format!("the machine has a route to {} already", other.destination));
            }
        }
        for range in ranges.iter() {
            if let Err(why) = make_local(&handle, range).await {
                drop(remove_local(ranges).await);
                return Err(why);
            }
        }
        Ok(())
    })
    .await
}

async fn make_local(handle: &Handle, range: IpNet) -> Result<(), String> {
    let source = ipv6_source(range);
    if let Some(source) = source {
        let unusable = |why: String| format!("IPv6 cannot be used: {why}");
        add_address(handle, LO, source, Duration::MAX).await.map_err(unusable)?;
        sysctl::allow_routed_ipv6()
            .map_err(|error| unusable(format!("net.ipv6.ip_nonlocal_bind: {error}")))?;
    }
    handle.route().add(local_route(range, source)).replace().execute().await.map_err(|error| explain(&error))
}

/// The source address of the machine's own connections into a local IPv6 range: the range's first address. Unlike
/// with IPv4, a source must be on an interface.
fn ipv6_source(range: IpNet) -> Option<IpAddr> {
    crate::cidrs::add(range.network(), 1).filter(IpAddr::is_ipv6)
}

/// Reverts [`add_local`]. A missing route is no error.
pub async fn remove_local(ranges: Cidrs) -> Result<(), String> {
    with_handle(async |handle| {
        for range in ranges.iter() {
            let routes = list(&handle, range).await?;
            if routes.iter().any(|route| route.ours && route.destination == range) {
                handle
                    .route()
                    .del(local_route(range, None))
                    .execute()
                    .await
                    .map_err(|error| explain(&error))?;
            }
            // The routes of Linux pods that go on running would lose their source address.
            let is_needed =
                routes.iter().any(|route| route.ours && !route.local && range.contains(&route.destination));
            if let Some(source) = ipv6_source(range).filter(|_| !is_needed) {
                remove_address(&handle, source).await?;
            }
        }
        Ok(())
    })
    .await
}

/// Adds an address to an interface for a time, or renews it. The machine does not choose it as the source of its own
/// connections.
pub(crate) async fn add_address(
    handle: &Handle,
    interface: u32,
    address: IpAddr,
    life: Duration,
) -> Result<(), String> {
    let mut adding = handle.address().add(interface, address, IpNet::from(address).prefix_len()).replace();
    let (message, mut times) = (adding.message_mut(), CacheInfo::default());
    times.ifa_valid = u32::try_from(life.as_secs()).unwrap_or(u32::MAX);
    if address.is_ipv4() {
        times.ifa_preferred = times.ifa_valid;
        message.attributes.push(AddressAttribute::Label(LABEL.to_owned()));
    } else {
        message.header.flags |= AddressHeaderFlags::Nodad;
    }
    message.attributes.push(AddressAttribute::CacheInfo(times));
    adding.execute().await.map_err(|error| explain(&error))
}

/// Reverts [`add_address`].
pub(crate) async fn remove_address(handle: &Handle, address: IpAddr) -> Result<(), String> {
    let mut known: Vec<AddressMessage> =
        handle.address().get().execute().try_collect().await.map_err(|error| explain(&error))?;
    known.retain(|message| !is_own(message) && address_of(message) == Some(address));
    for message in known {
        handle.address().del(message).execute().await.map_err(|error| explain(&error))?;
    }
    Ok(())
}

pub(crate) async fn with_handle<T>(work: impl AsyncFnOnce(Handle) -> Result<T, String>) -> Result<T, String> {
    let (connection, handle, _) =
        rtnetlink::new_connection().map_err(|error| format!("rtnetlink is not usable: {error}"))?;
    let connection = tokio::spawn(connection);
    let result = work(handle).await;
    connection.abort();
    result
}

/// A route in the main table to a range that is directly at an interface. `source` is the source address of the
/// machine's own packets on it.
pub(crate) fn through(range: IpNet, interface: u32, source: Option<IpAddr>) -> RouteMessage {
    let mut route = of_family(range);
    route.header.destination_prefix_length = range.prefix_len();
    route.header.protocol = PROTOCOL;
    route.header.scope = RouteScope::Link;
    route.attributes.push(RouteAttribute::Destination(range.network().into()));
    route.attributes.push(RouteAttribute::Oif(interface));
    route.attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));
    route
}

/// A route without a destination, in the family of a range.
pub(crate) fn of_family(range: IpNet) -> RouteMessage {
    match Family::of(range.addr()) {
        Family::V4 => RouteMessageBuilder::<Ipv4Addr>::new().build(),
        Family::V6 => RouteMessageBuilder::<Ipv6Addr>::new().build(),
    }
}

fn local_route(range: IpNet, source: Option<IpAddr>) -> RouteMessage {
    let mut route = through(range, LO, source);
    route.header.table = TABLE_LOCAL;
    route.header.scope = RouteScope::Host;
    route.header.kind = RouteType::Local;
    route
}

/// The machine's routes in the family of a range.
async fn list(handle: &Handle, range: IpNet) -> Result<Vec<KnownRoute>, String> {
    let mut filter = RouteMessage::default();
    filter.header.address_family = of_family(range).header.address_family;
    let routes: Vec<RouteMessage> =
        handle.route().get(filter).execute().try_collect().await.map_err(|error| explain(&error))?;
    // The kernel adds routes of its own for the source address, which an earlier run may have left.
    let source = ipv6_source(range).map(IpNet::from);
    Ok(routes.iter().filter_map(known).filter(|route| Some(route.destination) != source).collect())
}

fn known(message: &RouteMessage) -> Option<KnownRoute> {
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        _ => None,
    })?;
    Some(KnownRoute {
        destination: IpNet::new(address, message.header.destination_prefix_length).ok()?,
        local: message.header.kind == RouteType::Local,
        ours: message.header.protocol == PROTOCOL,
    })
}

pub(crate) fn explain(error: &rtnetlink::Error) -> String {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io().to_string(),
        other => other.to_string(),
    }
}
