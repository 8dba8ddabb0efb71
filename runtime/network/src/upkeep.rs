//! Keeps the machine's network as the node's pods need it, while other programs and the administrator change it: after
//! `nft flush ruleset`, when an interface gets an address, when the first Linux pod starts. The kernel reports each
//! change, so nothing is polled.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::forwarding::Forwarding;
use crate::notifications::Notifications;
use crate::rtnetlink::Rtnetlink;
use crate::{Cidrs, Family, PodNetwork, ServiceRange, SetUp};

/// Runs until `shutdown`.
pub async fn run(pods: Arc<PodNetwork>, services: ServiceRange, shutdown: CancellationToken) {
    if *pods.how() == SetUp::Routed
        && let Some(Err(error)) = shutdown.run_until_cancelled(follow(&pods, &services)).await
    {
        tracing::warn!(%error, "failed to watch the machine's routes and nftables: Linux pods cannot reach addresses outside the cluster");
    }
    shutdown.cancelled().await;
    if *pods.how() == SetUp::Routed
        && let Err(error) = stop_forwarding(&pods)
    {
        tracing::warn!(%error, "failed to turn IP forwarding off again");
    }
}

/// Only Linux pods need forwarding while no node runs. They may be those of another node on this machine.
fn stop_forwarding(pods: &PodNetwork) -> io::Result<()> {
    for family in pods.net().families() {
        if !Rtnetlink::open()?.own_routes(family)?.iter().any(|route| route.leads_to_pod()) {
            Forwarding::default().disable(family)?;
        }
    }
    Ok(())
}

async fn follow(pods: &PodNetwork, services: &ServiceRange) -> io::Result<()> {
    let (routing, nftables) = (Notifications::of_routing()?, Notifications::of_nftables()?);
    let (mut forwarding, mut has_failed) = (Forwarding::default(), false);
    loop {
        let repaired = repair(pods, services, &mut forwarding);
        if let Err(error) = &repaired
            && !has_failed
        {
            tracing::warn!(%error, "failed to set up forwarding or an nftables table for pods; retrying at the network's next change");
        }
        has_failed = repaired.is_err();
        tokio::select! {
            changed = routing.changed() => changed?,
            changed = nftables.changed() => changed?,
        }
    }
}

/// Takes every step, even after an error; returns the first error.
fn repair(pods: &PodNetwork, services: &ServiceRange, forwarding: &mut Forwarding) -> io::Result<()> {
    let mut outcome = pods.restore_tables().and(services.restore_tables());
    for family in pods.net().families() {
        let forwarded = has_linux_pods(pods.net(), family).and_then(|has_pods| {
            if has_pods {
                pods.masquerade();
            }
            if has_pods || services.forwards_clients(family) {
                forwarding.enable(family)
            } else {
                forwarding.restrict(family, &BTreeSet::new())
            }
        });
        outcome = outcome.and(forwarded);
    }
    outcome
}

/// Whether a route of the CNI plugin leads to a pod of the range.
pub(crate) fn has_linux_pods(pods: Cidrs, family: Family) -> io::Result<bool> {
    let routes = Rtnetlink::open()?.own_routes(family)?;
    Ok(routes.iter().any(|route| route.leads_to_pod() && pods.contains(route.destination.addr())))
}
