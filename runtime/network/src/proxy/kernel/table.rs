//! Keeps the services' targets in a table of nftables, for each family of the node's pods.
//!
//! There is no table while there is no target, so that the kernel need not track the connections of a node without services.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use super::conntrack;
use super::rules::{self, Element, Layout, Slots};
use super::targets::{Origin, Place, Target, Targets};
use crate::netfilter::{self, DELETE_ELEMENTS, Lifetime, Message, NEW_ELEMENTS, nested, text};
use crate::service::{Frontend, Protocol};
use crate::{Cidrs, Family, sysctl};

/// The most elements in one message, whose attributes may have 64 KiB.
const ELEMENTS_PER_MESSAGE: usize = 256;

/// See the module's description.
pub(super) struct Table {
    socket: OwnedFd,
    /// The range of the cluster's pods.
    cluster: Cidrs,
    /// This node's part of it.
    pods: Cidrs,
    services: Cidrs,
    /// Whether the kernel may still have an earlier run's table and flows.
    is_inherited: bool,
    lifetime: Lifetime,
    state: State,
    /// The slots for which there is a rule.
    rules: HashSet<Slots>,
    /// How many targets need each element.
    elements: HashMap<Element, usize>,
    frontends: HashMap<Frontend, Targets>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    Present,
    /// A transaction has failed, or the table is that of an earlier run.
    Unknown,
}

/// The name is that of the table which version 0.7 replaces at its start, so that no translation outlasts a rollback.
fn name(pods: ipnet::IpNet) -> String {
    format!("sampan-{}", pods.network()).replace(':', "-")
}

impl Table {
    /// Changes nothing yet.
    pub(super) fn open(cluster: Cidrs, pods: Cidrs, services: Cidrs) -> io::Result<Self> {
        Ok(Self {
            socket: netfilter::open()?,
            cluster,
            pods,
            services,
            is_inherited: true,
            lifetime: Lifetime::Socket,
            state: State::Unknown,
            rules: HashSet::new(),
            elements: HashMap::new(),
            frontends: HashMap::new(),
        })
    }

    /// Whether the kernel has what this was told last. Another program may delete a table that outlives this process.
    pub(super) fn is_intact(&self) -> bool {
        match self.state {
            State::Absent => true,
            State::Present => {
                self.pods.iter().all(|pods| netfilter::has_table(Family::of(pods.addr()), &name(pods)))
            }
            State::Unknown => false,
        }
    }

    /// Replaces the whole table in one transaction.
    pub(super) fn replace(&mut self, all: Vec<(Frontend, Targets)>, lifetime: Lifetime) -> io::Result<()> {
        let former = std::mem::take(&mut self.frontends);
        self.rules.clear();
        self.elements.clear();
        self.lifetime = lifetime;
        self.state = State::Absent;
        let mut messages =
            self.for_each_family(|layout| netfilter::removal(Family::of(layout.pods.addr()), layout.table));
        messages.extend(self.change(all).0);
        self.commit(&messages)?;
        if std::mem::take(&mut self.is_inherited) {
            self.forget_inherited_flows();
        } else {
            let mut changed = Changed::default();
            changed.add(former.values().flatten(), self.frontends.values().flatten());
            self.forget_flows(&changed);
        }
        Ok(())
    }

    /// Replaces the targets of some frontends in one transaction. After an error, [`Table::replace`] must follow.
    pub(super) fn update(&mut self, changed: Vec<(Frontend, Targets)>) -> io::Result<()> {
        if self.state == State::Unknown {
            return Ok(());
        }
        let (messages, changed) = self.change(changed);
        if !messages.is_empty() {
            self.commit(&messages)?;
        }
        self.forget_flows(&changed);
        Ok(())
    }

    pub(super) fn remove(mut self) -> io::Result<()> {
        self.replace(Vec::new(), Lifetime::Socket)
    }

    /// Leaves the table to the Linux pods, until the next run replaces it.
    pub(super) fn leave(mut self) -> io::Result<()> {
        let mut messages = self.creation();
        for (pods, services) in self.pods.iter().zip(self.services.iter()) {
            messages.extend(Layout { table: &name(pods), pods }.stop(services));
        }
        self.commit(&messages)
    }

    /// Records new targets. Returns the messages for them, and the UDP addresses that they concern.
    fn change(&mut self, changed: Vec<(Frontend, Targets)>) -> (Vec<Message>, Changed) {
        let mut messages = Vec::new();
        let mut addresses = Changed::default();
        // Whether each element that is concerned is in the kernel.
        let mut existed: HashMap<Element, bool> = HashMap::new();
        for (frontend, targets) in changed {
            if self.frontends.get(&frontend).map_or(targets.is_empty(), |held| *held == targets) {
                continue;
            }
            messages.extend(self.creation());
            let former = self.frontends.remove(&frontend).unwrap_or_default();
            addresses.add(former.iter(), targets.iter());
            for (of, step) in [(&former, -1), (&targets, 1)] {
                for element in of.iter().flat_map(rules::elements) {
                    let count = self.elements.entry(element.clone()).or_default();
                    existed.entry(element).or_insert(*count > 0);
                    *count = count.saturating_add_signed(step);
                }
            }
            for slots in targets.iter().map(Slots::of) {
                messages.extend(self.translation(slots));
            }
            if !targets.is_empty() {
                self.frontends.insert(frontend, targets);
            }
        }

        let mut deleted = Vec::new();
        let mut added = Vec::new();
        for (element, existed) in existed {
            let is_needed = self.elements.get(&element).is_some_and(|count| *count > 0);
            if !is_needed {
                self.elements.remove(&element);
            }
            match (existed, is_needed) {
                (true, false) => deleted.push(element),
                (false, true) => added.push(element),
                _ => {}
            }
        }
        // The deletions come first, because a key may get another value.
        messages.extend(self.element_messages(DELETE_ELEMENTS, deleted));
        messages.extend(self.element_messages(NEW_ELEMENTS, added));
        (messages, addresses)
    }

    /// The messages that create the table, if it is absent.
    fn creation(&mut self) -> Vec<Message> {
        if self.state != State::Absent {
            return Vec::new();
        }
        self.state = State::Present;
        self.for_each_family(|layout| layout.creation(self.lifetime))
    }

    /// The message that adds the rule for some slots, if that is missing.
    fn translation(&mut self, slots: Slots) -> Option<Message> {
        let pods = self.range(slots.family)?;
        self.rules.insert(slots).then(|| Layout { table: &name(pods), pods }.translation(slots))
    }

    fn element_messages(&self, kind: u16, elements: Vec<Element>) -> Vec<Message> {
        let mut by_set: HashMap<(Family, &str), Vec<Vec<u8>>> = HashMap::new();
        for element in elements {
            by_set.entry((element.family, element.set)).or_default().push(element.bytes);
        }
        let mut messages = Vec::new();
        for ((family, set), elements) in by_set {
            // The machine may have addresses in a family that its pods lack.
            let Some(pods) = self.range(family) else { continue };
            for chunk in elements.chunks(ELEMENTS_PER_MESSAGE) {
                let body = [text(1, &name(pods)), text(2, set), nested(3, chunk)].concat();
                messages.push(Message::of_table(family, kind, 0, body));
            }
        }
        messages
    }

    fn range(&self, family: Family) -> Option<ipnet::IpNet> {
        self.pods.iter().find(|pods| Family::of(pods.addr()) == family)
    }

    fn for_each_family(&self, messages: impl Fn(&Layout<'_>) -> Vec<Message>) -> Vec<Message> {
        self.pods.iter().flat_map(|pods| messages(&Layout { table: &name(pods), pods })).collect()
    }

    fn commit(&mut self, messages: &[Message]) -> io::Result<()> {
        let committed = netfilter::exchange(&self.socket, &netfilter::batch(messages));
        if committed.is_err() {
            self.state = State::Unknown;
        }
        if self.state == State::Present {
            sysctl::prepare_connection_tracking();
        }
        committed.map(drop)
    }

    /// Makes the kernel choose anew for the UDP clients of some addresses, unless their endpoint is still one.
    fn forget_flows(&self, changed: &Changed) {
        if changed.addresses.is_empty() {
            return;
        }
        let kept = self.udp_pairs(|target, _| !changed.restricted.contains(&target.address));
        self.forget(|address, endpoint| {
            changed.addresses.contains(&address) && !kept.contains(&(address, endpoint))
        });
    }

    /// The same for all that an earlier run may have translated. A flow to another node's pod does not stay either: if it
    /// began while no node ran here, it has kept a source address that the overlay refuses.
    fn forget_inherited_flows(&self) {
        let own = udp(self.frontends.values().flatten()).map(|target| target.address);
        let own: HashSet<_> = own.collect();
        let kept = self.udp_pairs(|_, place| place != Place::RoutedPod);
        self.forget(|address, endpoint| {
            let was_node_port = self.cluster.contains(endpoint.ip()) && !self.cluster.contains(address.ip());
            let is_service = was_node_port || own.contains(&address) || self.services.contains(address.ip());
            is_service && !kept.contains(&(address, endpoint))
        });
    }

    /// The pairs of a UDP address and one of its endpoints.
    fn udp_pairs(&self, is_wanted: impl Fn(&Target, Place) -> bool) -> HashSet<(SocketAddr, SocketAddr)> {
        let mut pairs = HashSet::new();
        for target in udp(self.frontends.values().flatten()) {
            let wanted = target.endpoints.iter().filter(|(_, place)| is_wanted(target, *place));
            pairs.extend(wanted.map(|(endpoint, _)| (target.address, *endpoint)));
        }
        pairs
    }

    fn forget(&self, is_stale: impl Fn(SocketAddr, SocketAddr) -> bool) {
        // Without connection tracking there are no flows either.
        if let Err(error) = conntrack::forget(is_stale)
            && self.state == State::Present
        {
            tracing::warn!(%error, "failed to delete conntrack entries: UDP clients keep their endpoints until they pause");
        }
    }
}

/// The UDP addresses that a change concerns.
#[derive(Debug, Default)]
struct Changed {
    addresses: HashSet<SocketAddr>,
    /// Those at which the proxy must check the clients from outside from now on.
    restricted: HashSet<SocketAddr>,
}

impl Changed {
    fn add<'a>(&mut self, former: impl Iterator<Item = &'a Target>, new: impl Iterator<Item = &'a Target>) {
        for target in udp(former) {
            self.addresses.insert(target.address);
            if target.origin == Origin::Outside {
                self.restricted.insert(target.address);
            }
        }
        for target in udp(new) {
            self.addresses.insert(target.address);
            if target.origin == Origin::Outside {
                self.restricted.remove(&target.address);
            }
        }
    }
}

fn udp<'a>(targets: impl Iterator<Item = &'a Target>) -> impl Iterator<Item = &'a Target> {
    targets.filter(|target| target.protocol == Protocol::Udp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_restricted_when_it_loses_its_clients_from_outside() {
        let address = "192.0.2.1:5683".parse().unwrap();
        let target = |origin| Target { address, protocol: Protocol::Udp, origin, endpoints: Vec::new() };
        let open = [target(Origin::LinuxPods), target(Origin::Outside)];
        for (former, new, is_restricted) in
            [(&open[..], &open[..1], true), (&open, &open, false), (&open[..1], &open, false)]
        {
            let mut changed = Changed::default();
            changed.add(former.iter(), new.iter());
            assert!(changed.addresses.contains(&address));
            assert_eq!(changed.restricted.contains(&address), is_restricted);
        }
    }
}
