//! Lets Linux pods reach the networks on all of the machine's interfaces, and clients there the endpoints of services, without
//! making the machine a router between those networks.
//!
//! The kernel forwards a reply to a pod only if forwarding is on for the interface at which the reply arrives. Where this
//! module has turned it on, a rule drops the forwarded packets that are neither for a pod nor for an endpoint.

use std::collections::{BTreeSet, HashMap};
use std::io;

use crate::netfilter::{self, Chain, EQUAL, IN_NAME, Message, OUT_NAME, UNEQUAL, compare, meta, verdict};
use crate::rtnetlink::{LO, Rtnetlink};
use crate::{Family, cni, sysctl};

const TABLE: &str = "sampan-forwarding";
const FORWARD: Chain = Chain { name: "forward", kind: "filter", hook: 2, priority: 0 };

/// The interfaces for which the table of each family has rules.
#[derive(Default)]
pub(crate) struct Forwarding(HashMap<Family, BTreeSet<String>>);

impl Forwarding {
    /// Turns forwarding on for each interface that has an address of the family.
    pub(crate) fn enable(&mut self, family: Family) -> io::Result<()> {
        let kernel = Rtnetlink::open()?;
        restore_own_interfaces(&kernel, family)?;
        let addresses = kernel.addresses()?.into_iter();
        let own = addresses
            .filter(|one| one.is_own && one.interface != LO && Family::of(one.network.addr()) == family);
        // An interface may have been removed since.
        let links = own.filter_map(|one| kernel.link_by_index(one.interface).ok());
        let off: BTreeSet<String> =
            links.map(|link| link.name).filter(|name| sysctl::lacks_forwarding(name, family)).collect();
        // The rules come first, so that there is no moment without them.
        self.restrict(family, &off)?;
        off.iter().try_for_each(|interface| sysctl::forward_for_pods(interface, family))
    }

    /// Turns forwarding off where this module has turned it on. Without a running node, nothing would restore the rules after
    /// `nft flush ruleset`, and the machine would be a router.
    pub(crate) fn disable(&mut self, family: Family) -> io::Result<()> {
        for interface in sysctl::forwarding_for_pods(family) {
            sysctl::stop_forwarding(&interface, family)?;
        }
        self.restrict(family, &BTreeSet::new())
    }

    /// Brings the rules up to date, for the interfaces that forward only for pods and for `new` ones.
    pub(crate) fn restrict(&mut self, family: Family, new: &BTreeSet<String>) -> io::Result<()> {
        let mut interfaces = sysctl::forwarding_for_pods(family);
        interfaces.extend(new.iter().cloned());
        let exists = netfilter::has_table(family, TABLE);
        if interfaces.is_empty() && exists {
            netfilter::commit(&netfilter::removal(family, TABLE))?;
        } else if !interfaces.is_empty() && (!exists || self.0.get(&family) != Some(&interfaces)) {
            netfilter::commit(&table(family, &interfaces))?;
        }
        self.0.insert(family, interfaces);
        Ok(())
    }
}

/// Turns forwarding on again for the interfaces of pods and the overlay: `net.ipv4.ip_forward=0` turns it off for all.
fn restore_own_interfaces(kernel: &Rtnetlink, family: Family) -> io::Result<()> {
    let routes = kernel.own_routes(family)?.into_iter().filter(|route| !route.is_local);
    // An interface may be removed at any moment.
    for link in routes.filter_map(|route| kernel.link_by_index(route.interface?).ok()) {
        match sysctl::forward(&link.name, family) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn table(family: Family, interfaces: &BTreeSet<String>) -> Vec<Message> {
    let rule = |interface: &String| {
        // With its final zero, a name does not match longer ones.
        let name = [interface.as_bytes(), &[0]].concat();
        let pods = cni::INTERFACE_PREFIX.as_bytes();
        // With `br_netfilter`, the rule also sees what a bridge passes from one of its ports to another.
        let elsewhere = [meta(OUT_NAME), compare(UNEQUAL, pods), compare(UNEQUAL, &name)];
        [vec![meta(IN_NAME), compare(EQUAL, &name)], elsewhere.to_vec(), vec![verdict(netfilter::DROP)]]
            .concat()
    };
    let mut rules = vec![[netfilter::is_translated(true), vec![verdict(netfilter::ACCEPT)]].concat()];
    rules.extend(interfaces.iter().map(rule));
    netfilter::table(family, TABLE, &[(FORWARD, rules)])
}
