//! The nftables tables that translate the destination of TCP connections from a service's address to an endpoint.
//!
//! One map leads from (address, port, slot) to an endpoint. For each number of endpoints that occurs, one rule draws a
//! slot at random from that number's own slots, so a connection costs the same with any number of services. The
//! tables belong to this process's socket: the kernel removes them when it is closed, also after a crash.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use crate::netfilter::{
    self, CREATE, Chain, Message, NEW_TABLE, NFTABLES, REQUEST, attributes, expression, nested, number, text,
    value,
};
use crate::packet::octets;
use crate::rtnetlink::Rtnetlink;
use crate::service::Front;
use crate::{Cidrs, Family};

/// The most endpoints of one address.
pub(super) const MOST_ENDPOINTS: usize = 255;
/// The map described above.
const ENDPOINTS: &str = "endpoints";
/// The set of (address, port, endpoint). Endpoints reach their own service through the proxy, because a pod drops
/// packets that come from its own address.
const MEMBERS: &str = "members";
const CHAINS: [Chain; 2] = [
    Chain { name: "prerouting", kind: "nat", hook: 0, priority: -100 },
    Chain { name: "output", kind: "nat", hook: 3, priority: -100 },
];
// Numbers of <linux/netfilter/nf_tables.h>.
const GET_CHAIN: u16 = (NFTABLES << 8) | 4;
const NEW_SET: u16 = (NFTABLES << 8) | 9;
const NEW_ELEMENTS: u16 = (NFTABLES << 8) | 12;
const DELETE_ELEMENTS: u16 = (NFTABLES << 8) | 14;
const OWNED: u32 = 2;
const MAP: u32 = 8;
const INPUT: u32 = 1;
const FORWARD: u32 = 2;
const META_PROTOCOL: u32 = 16;
/// The first of the registers of four bytes; a key or a value fills several in a row.
const KEY: u32 = 8;
// The numbers by which `nft` knows the types of fields; it joins them in steps of six bits.
const PORT_TYPE: u32 = 13;
const SLOT_TYPE: u32 = 19;
// Numbers of <linux/netlink.h> and <linux/rtnetlink.h>.
const DUMP: u16 = 0x300;

/// The endpoints for each address of a front.
pub(super) type Targets = BTreeMap<SocketAddr, Vec<SocketAddr>>;

/// See the module's description.
pub(super) struct Dnat {
    socket: OwnedFd,
    table: String,
    /// The numbers of endpoints for which there is a rule.
    rules: HashSet<(Family, u32)>,
    fronts: HashMap<Front, Targets>,
}

impl Dnat {
    /// Creates a table for each family of the node's pods.
    pub(super) fn open(pods: Cidrs) -> io::Result<Self> {
        let socket = netfilter::open()?;
        let table = format!("sampan-services-{}", pods.first().network()).replace(':', "-");
        let messages: Vec<Message> = pods.families().flat_map(|family| creation(family, &table)).collect();
        netfilter::exchange(&socket, &netfilter::batch(&messages))?;
        Ok(Self { socket, table, rules: HashSet::new(), fronts: HashMap::new() })
    }

    /// Whether a front has these targets already.
    pub(super) fn has(&self, front: &Front, targets: &Targets) -> bool {
        self.fronts.get(front).map_or(targets.is_empty(), |held| held == targets)
    }

    /// Fails on a machine with a firewall, whose rules allow the services' addresses and ports, not those of pods.
    /// After an error, this must be dropped.
    pub(super) fn check_firewall(&self) -> io::Result<()> {
        if has_firewall(&self.socket)? { Err(io::Error::other("the machine has a firewall")) } else { Ok(()) }
    }

    /// Replaces a front's targets in one transaction. After an error, this must be dropped.
    pub(super) fn set(&mut self, front: &Front, targets: Targets) -> io::Result<()> {
        self.check_firewall()?;
        let mut messages = Vec::new();
        for (place, endpoints) in self.fronts.remove(front).unwrap_or_default() {
            messages.extend(self.elements(DELETE_ELEMENTS, place, &endpoints));
        }
        for (place, endpoints) in &targets {
            let (family, count) = (Family::of(place.ip()), count(endpoints));
            if self.rules.insert((family, count)) {
                messages
                    .extend(CHAINS.map(|chain| chain.rule(family, &self.table, &translation(family, count))));
            }
            messages.extend(self.elements(NEW_ELEMENTS, *place, endpoints));
        }
        if !targets.is_empty() {
            self.fronts.insert(*front, targets);
        }
        netfilter::exchange(&self.socket, &netfilter::batch(&messages)).map(drop)
    }

    /// The messages that add or delete the elements for one address.
    fn elements(&self, kind: u16, place: SocketAddr, endpoints: &[SocketAddr]) -> [Message; 2] {
        let key = |last: &[u8]| value(1, &[&padded(place), last].concat());
        let slots = (first_slot(count(endpoints))..).zip(endpoints);
        let slots = slots.map(|(slot, to)| nested(1, &[key(&slot.to_ne_bytes()), value(2, &padded(*to))]));
        let mut members: Vec<_> = endpoints.iter().map(|one| nested(1, &[key(&octets(one.ip()))])).collect();
        members.dedup();
        [(ENDPOINTS, slots.collect()), (MEMBERS, members)].map(|(set, elements)| {
            let body = [text(1, &self.table), text(2, set), nested(3, &elements)].concat();
            Message::of_table(Family::of(place.ip()), kind, 0, body)
        })
    }
}

fn count(endpoints: &[SocketAddr]) -> u32 {
    u32::try_from(endpoints.len()).unwrap_or_default()
}

fn first_slot(count: u32) -> u32 {
    count << 8
}

/// An address and a port as they stand in registers.
fn padded(address: SocketAddr) -> Vec<u8> {
    [octets(address.ip()).as_slice(), &address.port().to_be_bytes(), &[0, 0]].concat()
}

/// The messages that create the table, its sets and its chains.
fn creation(family: Family, table: &str) -> Vec<Message> {
    let (source, length) = family.source_field();
    let address_type: u32 = if family == Family::V4 { 7 } else { 8 };
    let place_type = (address_type << 6) | PORT_TYPE;
    let set = |id, name, last_type: u32, last_length: u32, more: &[Vec<u8>]| {
        let key = [number(4, (place_type << 6) | last_type), number(5, length + 4 + last_length)];
        let body = [text(1, table), text(2, name), number(10, id), key.concat(), more.concat()];
        Message::of_table(family, NEW_SET, CREATE, body.concat())
    };
    let mut messages = vec![
        Message::of_table(family, NEW_TABLE, CREATE, [text(1, table), number(2, OWNED)].concat()),
        set(1, ENDPOINTS, SLOT_TYPE, 4, &[number(3, MAP), number(6, place_type), number(7, length + 4)]),
        set(2, MEMBERS, address_type, length, &[]),
    ];
    let (mut members, port) = destination(family);
    members.extend([
        load(port + 1, 1, source, length),
        expression("lookup", &[text(1, MEMBERS), number(2, KEY)]),
        // The verdict "accept".
        expression("immediate", &[number(1, 0), nested(2, &[nested(2, &[number(1, 1)])])]),
    ]);
    messages.extend(
        CHAINS.iter().flat_map(|chain| [chain.creation(family, table), chain.rule(family, table, &members)]),
    );
    messages
}

/// The rule for addresses with this number of endpoints.
fn translation(family: Family, count: u32) -> Vec<Vec<u8>> {
    let (mut rule, port) = destination(family);
    rule.extend([
        expression(
            "numgen",
            &[number(1, port + 1), number(2, count), number(3, 1), number(4, first_slot(count))],
        ),
        expression("lookup", &[text(1, ENDPOINTS), number(2, KEY), number(3, KEY)]),
        expression(
            "nat",
            &[number(1, 1), number(2, family.number().into()), number(3, KEY), number(5, port)],
        ),
    ]);
    rule
}

/// The expressions that match TCP and load the destination's address and port, and the port's register.
fn destination(family: Family) -> (Vec<Vec<u8>>, u32) {
    let (source, length) = family.source_field();
    let port = KEY + length / 4;
    let protocol = expression("meta", &[number(2, META_PROTOCOL), number(1, KEY)]);
    let is_tcp = expression("cmp", &[number(1, KEY), number(2, 0), value(3, &[6])]);
    (vec![protocol, is_tcp, load(KEY, 1, source + length, length), load(port, 2, 2, 2)], port)
}

/// Loads bytes of the network header (1) or the transport header (2).
fn load(register: u32, header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression("payload", &[number(1, register), number(2, header), number(3, offset), number(4, length)])
}

/// Whether rules of nftables or iptables look at incoming or forwarded packets.
fn has_firewall(socket: &OwnedFd) -> io::Result<bool> {
    let request = Message { kind: GET_CHAIN, flags: REQUEST | DUMP, family: 0, about: 0, body: Vec::new() };
    let chains = netfilter::exchange(socket, &request.encode(0))?;
    let fields =
        netfilter::messages(&chains).flat_map(|(_, chain)| attributes(chain.get(4..).unwrap_or_default()));
    let mut hooks = fields.filter(|(kind, _)| *kind == 4).flat_map(|(_, hook)| attributes(hook));
    let legacy = std::fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default();
    Ok(hooks.any(|(kind, hook)| kind == 1 && (hook == INPUT.to_be_bytes() || hook == FORWARD.to_be_bytes()))
        || legacy.contains("filter"))
}

/// Whether packets to a pod of this node leave the machine's network namespace: it is a Linux pod.
pub(super) fn is_forwarded(pod: IpAddr) -> bool {
    Rtnetlink::open().and_then(|kernel| kernel.is_forwarded(pod)).unwrap_or(false)
}
