//! The sets, chains and rules of the services' table, as messages for nftables. Pure.
//!
//! One map leads from (address, port, protocol, slot) to an endpoint. For each origin and each number of endpoints that occurs,
//! one rule draws a slot at random from a range of its own. So a connection costs the same with any number of services.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::targets::{Origin, Place, Target};
use crate::netfilter::{
    self, ACCEPT, CREATE, Chain, DROP, EQUAL, IN_NAME, Lifetime, MAP, META_PROTOCOL, Message, NETWORK_HEADER,
    NEW_SET, OUT_INDEX, OUT_NAME, PORT_TYPE, Rule, TRANSPORT_HEADER, compare, expression, is_syn,
    is_translated, load, meta, nested, number, protocol, text, value, verdict, within,
};
use crate::packet::octets;
use crate::rtnetlink::LO;
use crate::service::Protocol;
use crate::{Family, cidrs, cni, masquerade};

/// The map described above.
const ENDPOINTS: &str = "endpoints";
/// The set of the (address, port, protocol) of endpoints that are not pods. They have no route to the pods' range.
const MASQUERADED: &str = "masqueraded";
/// The set of (pod, the same pod). A Linux pod drops packets that come from its own address.
const HAIRPINS: &str = "hairpins";
const PREROUTING: Chain = Chain { name: "prerouting", kind: "nat", hook: 0, priority: -100 };
const OUTPUT: Chain = Chain { name: "output", kind: "nat", hook: 3, priority: -100 };
/// It comes before the masquerading of pods.
const POSTROUTING: Chain = Chain { name: "postrouting", kind: "nat", hook: 4, priority: 99 };
/// It sees the translated destination, and comes before the network policies.
const STOPPED: Chain = Chain { name: "stopped", kind: "filter", hook: 0, priority: -95 };
/// The first of the registers of four bytes; a key or a value fills several in a row.
const KEY: u32 = 8;
// The numbers by which `nft` knows the types of fields; it joins them in steps of six bits.
const PROTOCOL_TYPE: u32 = 12;
const SLOT_TYPE: u32 = 19;
// Numbers of <linux/netfilter/nf_tables.h>.
const SOURCE_NAT: u32 = 0;
const DESTINATION_NAT: u32 = 1;

/// The slots of the targets that share a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slots {
    pub(super) family: Family,
    origin: Origin,
    count: u32,
}

impl Slots {
    pub(super) fn of(target: &Target) -> Self {
        let count = u32::try_from(target.endpoints.len()).unwrap_or_default();
        Self { family: Family::of(target.address.ip()), origin: target.origin, count }
    }

    fn first(self) -> u32 {
        ((self.origin as u32) << 16) | (self.count << 8)
    }
}

/// An element of a set, in the kernel's format.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Element {
    pub(super) family: Family,
    pub(super) set: &'static str,
    pub(super) bytes: Vec<u8>,
}

/// The elements that a target needs. Other targets may need some of them too.
pub(super) fn elements(target: &Target) -> Vec<Element> {
    let slots = Slots::of(target);
    let element = |set, parts: &[Vec<u8>]| Element { family: slots.family, set, bytes: nested(1, parts) };
    let with_protocol = |address| [padded(address), vec![target.protocol.number(), 0, 0, 0]].concat();
    let mut elements = Vec::new();
    for (slot, (endpoint, place)) in (slots.first()..).zip(&target.endpoints) {
        let key = [with_protocol(target.address), slot.to_ne_bytes().to_vec()].concat();
        elements.push(element(ENDPOINTS, &[value(1, &key), value(2, &padded(*endpoint))]));
        match place {
            Place::OwnPod => elements.push(element(HAIRPINS, &[value(1, &octets(endpoint.ip()).repeat(2))])),
            Place::Machine | Place::Outside => {
                elements.push(element(MASQUERADED, &[value(1, &with_protocol(*endpoint))]))
            }
            Place::RoutedPod => {}
        }
    }
    elements
}

/// An address and a port as they stand in registers.
fn padded(address: SocketAddr) -> Vec<u8> {
    [octets(address.ip()).as_slice(), &address.port().to_be_bytes(), &[0, 0]].concat()
}

/// The table of one family.
pub(super) struct Layout<'a> {
    pub(super) table: &'a str,
    /// The range of this node's pods.
    pub(super) pods: IpNet,
}

impl Layout<'_> {
    fn family(&self) -> Family {
        Family::of(self.pods.addr())
    }

    /// The machine's address in the pods' range.
    fn gateway(&self) -> IpAddr {
        cidrs::add(self.pods.network(), 1).unwrap_or_else(|| self.pods.network())
    }

    /// The messages that create the table without targets.
    pub(super) fn creation(&self, lifetime: Lifetime) -> Vec<Message> {
        let family = self.family();
        let mut messages = vec![netfilter::creation(family, self.table, lifetime)];
        messages.extend(self.sets());
        // Connection tracking takes a connection that is older than itself for a new one, which must stay with the proxy.
        let if_not_new = [protocol(Protocol::Tcp.number()), is_syn(false), vec![verdict(ACCEPT)]].concat();
        // A WebAssembly pod chooses its endpoint itself. If it has not, the proxy must apply the policies.
        let if_webassembly_pod = [
            protocol(Protocol::Tcp.number()),
            self.source_within(self.pods, true),
            self.source_within(self.gateway().into(), false),
            vec![verdict(ACCEPT)],
        ];
        let chains = [
            (PREROUTING, vec![if_not_new.clone()]),
            (OUTPUT, vec![if_not_new, if_webassembly_pod.concat()]),
            (POSTROUTING, self.source_translations()),
        ];
        for (chain, rules) in chains {
            messages.push(chain.creation(family, self.table));
            messages.extend(rules.iter().map(|rule| chain.rule(family, self.table, rule)));
        }
        messages
    }

    fn sets(&self) -> [Message; 3] {
        let family = self.family();
        let (_, length) = family.source_field();
        let address_type: u32 = if family == Family::V4 { 7 } else { 8 };
        let join = |first: u32, second: u32| (first << 6) | second;
        let endpoint_type = join(address_type, PORT_TYPE);
        let frontend_type = join(endpoint_type, PROTOCOL_TYPE);
        let set = |id, name, key_type, key_length, more: &[Vec<u8>]| {
            let key = [number(4, key_type), number(5, key_length)].concat();
            let body = [text(1, self.table), text(2, name), number(10, id), key, more.concat()];
            Message::of_table(family, NEW_SET, CREATE, body.concat())
        };
        let to_endpoint = [number(3, MAP), number(6, endpoint_type), number(7, length + 4)];
        [
            set(1, ENDPOINTS, join(frontend_type, SLOT_TYPE), length + 12, &to_endpoint),
            set(2, MASQUERADED, frontend_type, length + 8, &[]),
            set(3, HAIRPINS, join(address_type, address_type), 2 * length, &[]),
        ]
    }

    /// The rules that replace a client's address where the endpoint's replies would not find their way back to it.
    fn source_translations(&self) -> Vec<Rule> {
        let (source, length) = self.family().source_field();
        let is_in = |set| vec![expression("lookup", &[text(1, set), number(2, KEY)])];
        let is_masqueraded = [self.load_destination(), is_in(MASQUERADED)].concat();
        let is_hairpin = [vec![load(KEY, NETWORK_HEADER, source, 2 * length)], is_in(HAIRPINS)].concat();
        let to_loopback = vec![meta(OUT_INDEX), compare(EQUAL, &LO.to_ne_bytes())];
        let to_overlay = vec![meta(OUT_NAME), compare(EQUAL, masquerade::OVERLAY)];
        let from_key = vec![self.nat(SOURCE_NAT, &[])];
        let load_gateway = expression("immediate", &[number(1, KEY), value(2, &octets(self.gateway()))]);
        let from_gateway = [vec![load_gateway], from_key.clone()].concat();
        let accept = vec![verdict(ACCEPT)];
        vec![
            [is_translated(false), accept.clone()].concat(),
            // A program of the machine sees its neighbours at its own address, as if they had connected to it directly.
            [
                to_loopback.clone(),
                self.source_within(self.gateway().into(), true),
                is_masqueraded.clone(),
                from_key,
            ]
            .concat(),
            [to_loopback, accept.clone()].concat(),
            [to_overlay.clone(), self.source_within(self.pods, false), from_gateway.clone()].concat(),
            [to_overlay, accept].concat(),
            [is_hairpin, from_gateway].concat(),
            [is_masqueraded, vec![expression("masq", &[])]].concat(),
        ]
    }

    /// The message that adds the rule for the targets with these slots.
    pub(super) fn translation(&self, slots: Slots) -> Message {
        let (chain, condition) = match slots.origin {
            Origin::Machine => (OUTPUT, Rule::new()),
            Origin::LinuxPods => (PREROUTING, self.source_within(self.pods, true)),
            Origin::Outside => (PREROUTING, self.source_within(self.pods, false)),
        };
        let port = self.port_register();
        let random_slot =
            [number(1, port + 2), number(2, slots.count), number(3, 1), number(4, slots.first())];
        let translate = vec![
            expression("numgen", &random_slot),
            expression("lookup", &[text(1, ENDPOINTS), number(2, KEY), number(3, KEY)]),
            self.nat(DESTINATION_NAT, &[number(5, port)]),
        ];
        chain.rule(self.family(), self.table, &[condition, self.load_destination(), translate].concat())
    }

    /// The messages that drop what Linux pods send to the proxy and to DNS. A client then tries again, and so outlasts a
    /// restart of the node; after a refusal it would give up.
    pub(super) fn stop(&self, services: IpNet) -> [Message; 2] {
        let family = self.family();
        let (source, length) = family.source_field();
        let from_pod = vec![meta(IN_NAME), compare(EQUAL, cni::INTERFACE_PREFIX.as_bytes())];
        let to_service = within(source + length, services, true);
        let rule = [from_pod, self.source_within(self.pods, true), to_service, vec![verdict(DROP)]];
        [STOPPED.creation(family, self.table), STOPPED.rule(family, self.table, &rule.concat())]
    }

    fn source_within(&self, range: IpNet, wanted: bool) -> Rule {
        within(self.family().source_field().0, range, wanted)
    }

    /// Translates to the address in the first registers.
    fn nat(&self, kind: u32, more: &[Vec<u8>]) -> Vec<u8> {
        expression(
            "nat",
            &[number(1, kind), number(2, self.family().number().into()), number(3, KEY), more.concat()],
        )
    }

    /// The register that follows an address.
    fn port_register(&self) -> u32 {
        KEY + self.family().source_field().1 / 4
    }

    /// Loads the destination's address, port and protocol.
    fn load_destination(&self) -> Rule {
        let (source, length) = self.family().source_field();
        let port = self.port_register();
        vec![
            expression("meta", &[number(2, META_PROTOCOL), number(1, port + 1)]),
            load(KEY, NETWORK_HEADER, source + length, length),
            load(port, TRANSPORT_HEADER, 2, 2),
        ]
    }
}
