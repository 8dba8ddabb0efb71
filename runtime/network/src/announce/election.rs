//! Decides which machine of a site has a load balancer's address, without a server. Pure.
//!
//! Each machine tells its neighbours its [`Claims`], and all rank them in the same way: the machine that has the address
//! keeps it, and otherwise the one that the servers named gets it. Machines that are not heard cannot be ranked, so the LAN
//! is asked whether one of them has the address.
//!
//! Claims are no consensus, so the LAN has the last word: a node probes by ARP or NDP before it takes an address, and
//! while it does not hear every neighbour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::lan::Presence;

/// What a machine tells its neighbours, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// The addresses that are on its interfaces.
    pub(super) held: BTreeSet<IpAddr>,
    /// The addresses that it can serve, each with the node that the servers named for it, as far as the machine knows.
    pub(super) offered: BTreeMap<IpAddr, String>,
}

/// What a machine knows about its site.
pub(super) struct Observed<'a> {
    pub(super) node: &'a str,
    pub(super) own: &'a Claims,
    /// The claims of the neighbours that are heard.
    pub(super) others: &'a BTreeMap<String, Claims>,
    pub(super) presence: &'a BTreeMap<String, Presence>,
}

/// What to do about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Renew it.
    Keep,
    /// Add or renew it, unless another machine responds to a probe for it.
    Probe,
    /// Do not have it.
    Leave,
}

pub(super) fn decide(observed: &Observed<'_>, address: IpAddr) -> Decision {
    let Observed { node, own, others, presence } = *observed;
    let Some(named) = own.offered.get(&address) else { return Decision::Leave };
    // A named node that takes no part in the election follows the servers.
    if named != node && !matches!(presence.get(named), Some(Presence::Heard(_) | Presence::Silent)) {
        return Decision::Leave;
    }
    let rank = |name: &str, claims: &Claims| {
        let named = claims.offered.get(&address)?;
        Some((!claims.held.contains(&address), named != name, name.to_owned()))
    };
    let best_other = others.iter().filter_map(|(name, claims)| rank(name, claims)).min();
    if best_other.is_some() && best_other < rank(node, own) {
        return Decision::Leave;
    }
    let is_held_by_other = others.values().any(|claims| claims.held.contains(&address));
    let are_all_heard = presence.values().all(|presence| matches!(presence, Presence::Heard(_)));
    match (own.held.contains(&address), is_held_by_other) {
        // The other machine is about to release it.
        (true, true) => Decision::Keep,
        (false, true) => Decision::Leave,
        (true, false) if are_all_heard => Decision::Keep,
        (_, false) => Decision::Probe,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Keep, Leave, Probe};
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 240));

    /// The name of the node that the machine takes for the named one, if it can serve the address; then `*` if it has it.
    fn claims(text: &str) -> Claims {
        let named = Some(text.trim_end_matches('*')).filter(|named| !named.is_empty());
        Claims {
            held: text.ends_with('*').then_some(ADDRESS).into_iter().collect(),
            offered: named.map(|named| (ADDRESS, named.to_owned())).into_iter().collect(),
        }
    }

    fn decision(
        (node, own): (&str, &str),
        neighbour: &str,
        presence: Presence,
        its: Option<&str>,
    ) -> Decision {
        let others = its.map(|its| (neighbour.to_owned(), claims(its))).into_iter().collect();
        let presence = [(neighbour.to_owned(), presence)].into();
        decide(&Observed { node, own: &claims(own), others: &others, presence: &presence }, ADDRESS)
    }

    #[test]
    fn of_two_machines_that_hear_each_other_at_most_one_has_the_address() {
        for (a, b, expected) in [
            ("b", "b", [Leave, Probe]),
            ("b", "b*", [Leave, Keep]),
            // The servers have named another node meanwhile, perhaps only because of the uplink.
            ("b*", "b", [Keep, Leave]),
            // One of them has not heard of that.
            ("a", "b", [Probe, Leave]),
            ("b", "a", [Probe, Leave]),
            ("b*", "b*", [Leave, Keep]),
            // The named node cannot serve it any more, and releases it first.
            ("b", "*", [Leave, Leave]),
            ("b", "", [Probe, Leave]),
        ] {
            let heard = Presence::Heard(ADDRESS);
            let decisions =
                [decision(("a", a), "b", heard, Some(b)), decision(("b", b), "a", heard, Some(a))];
            assert_eq!(decisions, expected, "{a:?} and {b:?}");
        }
    }

    #[test]
    fn the_address_of_a_machine_that_is_not_heard_is_taken_only_if_it_is_silent() {
        for (own, presence, expected) in [
            ("b", Presence::Silent, Probe),
            ("b", Presence::Unknown, Leave),
            ("b*", Presence::Unknown, Leave),
            ("a*", Presence::Unknown, Probe),
            ("central", Presence::Silent, Leave),
        ] {
            assert_eq!(decision(("a", own), "b", presence, None), expected, "{own} {presence:?}");
        }
    }
}
