//! The machine's present own addresses: node ports are served on each.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::{Handle, MulticastGroup};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::Family;
use crate::route::LABEL;

/// The time to wait for further changes, because several addresses often change together.
const SETTLE: Duration = Duration::from_millis(20);

/// Sends the machine's addresses of these families to `addresses`, now and whenever they change, until `shutdown`.
/// If the kernel returns an error, the last ones stay.
pub async fn follow(
    families: Vec<Family>,
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    shutdown: CancellationToken,
) {
    let (connection, handle, mut changes) = match rtnetlink::new_multicast_connection(&[
        MulticastGroup::Ipv4Ifaddr,
        MulticastGroup::Ipv6Ifaddr,
    ]) {
        Ok(opened) => opened,
        Err(error) => {
            tracing::warn!(%error, "changes of this machine's addresses cannot be watched");
            return shutdown.cancelled().await;
        }
    };
    let connection = tokio::spawn(connection);
    let work = async {
        loop {
            match list(&handle).await {
                Ok(mut now) => {
                    now.retain(|address| families.contains(&Family::of(*address)));
                    addresses.send_if_modified(|held| {
                        let changed = *held != now;
                        *held = now;
                        changed
                    });
                }
                Err(error) => tracing::warn!(%error, "this machine's addresses cannot be read"),
            }
            if changes.next().await.is_none() {
                return std::future::pending().await;
            }
            tokio::time::sleep(SETTLE).await;
            while futures::FutureExt::now_or_never(changes.next()).flatten().is_some() {}
        }
    };
    shutdown.run_until_cancelled(work).await;
    connection.abort();
}

/// The addresses of all interfaces, without those of load balancers, at which only their services respond. Addresses
/// that are local only because of a route are not included.
async fn list(handle: &Handle) -> Result<BTreeSet<IpAddr>, rtnetlink::Error> {
    let mut found = BTreeSet::from([IpAddr::V4(Ipv4Addr::LOCALHOST)]);
    let mut messages = std::pin::pin!(handle.address().get().execute());
    while let Some(message) = messages.try_next().await? {
        found.extend(address_of(&message).filter(|_| is_own(&message)));
    }
    Ok(found)
}

/// The address on this machine's side of an interface.
pub(crate) fn address_of(message: &AddressMessage) -> Option<IpAddr> {
    let mut found = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(address) => return Some(*address),
            AddressAttribute::Address(address) => found = Some(*address),
            _ => {}
        }
    }
    found
}

/// Whether clients can reach the machine itself at an address: it is not link-local, and not one of
/// [`crate::route::add_address`].
pub(crate) fn is_own(message: &AddressMessage) -> bool {
    match address_of(message) {
        Some(IpAddr::V6(address)) => {
            let is_added = message.header.prefix_len == 128
                && message.header.flags.contains(AddressHeaderFlags::Deprecated);
            !is_added && !address.is_unicast_link_local()
        }
        _ => !message
            .attributes
            .iter()
            .any(|one| matches!(one, AddressAttribute::Label(label) if label == LABEL)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_loopback_address_is_one_of_them() {
        let (addresses, mut seen) = watch::channel(BTreeSet::new());
        let shutdown = CancellationToken::new();
        let following = tokio::spawn(follow(vec![Family::V4], addresses, shutdown.clone()));
        let localhost = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(seen.wait_for(|addresses| addresses.contains(&localhost)).await.is_ok());
        shutdown.cancel();
        following.await.unwrap();
    }
}
