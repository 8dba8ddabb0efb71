//! The machine's present own addresses: node ports are served on each.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use sampan_resources::ports::has_only_localhost;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::Family;
use crate::notifications::Notifications;
use crate::rtnetlink::Rtnetlink;

/// Sends the machine's addresses of these families to `addresses`, now and whenever they change, until `shutdown`.
/// If the kernel returns an error, the last ones stay.
pub async fn follow(
    families: Vec<Family>,
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    shutdown: CancellationToken,
) {
    if has_only_localhost() {
        addresses.send_modify(|all| all.extend([IpAddr::from(Ipv4Addr::LOCALHOST)]));
    } else if let Some(Err(error)) = shutdown.run_until_cancelled(publish(&families, &addresses)).await {
        tracing::warn!(%error, "changes of this machine's addresses cannot be watched");
    }
    shutdown.cancelled().await;
}

async fn publish(families: &[Family], addresses: &watch::Sender<BTreeSet<IpAddr>>) -> io::Result<()> {
    let changes = Notifications::of_addresses()?;
    loop {
        match list() {
            Ok(mut now) => {
                now.retain(|address| families.contains(&Family::of(*address)));
                addresses.send_if_modified(|held| std::mem::replace(held, now) != *held);
            }
            Err(error) => tracing::warn!(%error, "this machine's addresses cannot be read"),
        }
        changes.changed().await?;
    }
}

/// The addresses of all interfaces, without those of load balancers, at which only their services respond. Addresses
/// that are local only because of a route are not included.
fn list() -> io::Result<BTreeSet<IpAddr>> {
    let own = Rtnetlink::open()?.addresses()?.into_iter().filter(|address| address.is_own);
    Ok(own.map(|address| address.network.addr()).chain([Ipv4Addr::LOCALHOST.into()]).collect())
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
