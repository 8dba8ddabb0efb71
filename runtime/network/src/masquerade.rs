//! Lets packets with a pod's address as their source leave the cluster: those of Linux pods, and the datagrams that
//! WebAssembly pods send from a fixed port. No machine there has a route to the pods, so they get the machine's address.
//!
//! This is one rule for each family, in an nftables table of its own, set over netlink in one transaction.
//! (`nft list ruleset` shows it, but that program is not needed.)

use std::io;

use ipnet::IpNet;

use crate::netfilter::{
    self, Chain, Message, OUT_INDEX, OUT_NAME, UNEQUAL, compare, expression, meta, within,
};
use crate::rtnetlink::LO;
use crate::{Cidrs, Family};

/// The chain for outgoing packets, with the priority of address translation.
const POSTROUTING: u32 = 4;
const PRIORITY: i32 = 100;
/// What the name of the overlay's interface begins with.
pub(crate) const OVERLAY: &[u8] = b"sampan";

/// Masquerades packets from `pods` to addresses outside `cluster`. Another call replaces the rule.
///
/// # Errors
/// When the kernel refuses, for example because it has no nftables.
pub fn set_up(pods: Cidrs, cluster: Cidrs) -> io::Result<()> {
    pods.iter().zip(cluster.iter()).try_for_each(|(pods, cluster)| netfilter::commit(&table(pods, cluster)))
}

/// Sets the rules up again if another program has deleted them.
pub(crate) fn restore(pods: Cidrs, cluster: Cidrs) -> io::Result<()> {
    let exists = |pods: IpNet| netfilter::has_table(Family::of(pods.addr()), &name(pods));
    if pods.iter().all(exists) { Ok(()) } else { set_up(pods, cluster) }
}

fn name(pods: IpNet) -> String {
    format!("sampan-masquerade-{}", pods.network()).replace(':', "-")
}

/// All messages of the transaction.
fn table(pods: IpNet, cluster: IpNet) -> Vec<Message> {
    let family = Family::of(pods.addr());
    let (source, length) = family.source_field();
    // Services and the machine's own programs must see the pod's address.
    let if_leaving = vec![meta(OUT_INDEX), compare(UNEQUAL, &LO.to_ne_bytes()), expression("masq", &[])];
    // The cluster's other ranges of pod addresses are routed to the overlay.
    let unless_overlay = vec![meta(OUT_NAME), compare(UNEQUAL, OVERLAY)];
    let expressions =
        [within(source, pods, true), within(source + length, cluster, false), unless_overlay, if_leaving];
    let chain = Chain { name: "out", kind: "nat", hook: POSTROUTING, priority: PRIORITY };
    netfilter::table(family, &name(pods), &[(chain, vec![expressions.concat()])])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_names_both_ranges() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let batch = netfilter::batch(&table(net("10.42.3.0/24"), net("10.42.0.0/16")));
        for range in [[10, 42, 3, 0], [10, 42, 0, 0]] {
            assert!(batch.windows(4).any(|part| part == range));
        }
    }
}
