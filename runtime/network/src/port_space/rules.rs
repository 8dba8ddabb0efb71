//! The nftables table that swaps the ports of one range.
//!
//! The destination port is swapped at the last moment before a packet reaches its socket, and the source port at the
//! first moment after it has left it. So all other rules of the machine, and connection tracking, see public ports.

use std::net::IpAddr;

use ipnet::IpNet;

use super::FirstAddress;
use super::pairs::{FIRST_SUBSTITUTE, Pair};
use crate::netfilter::{
    self, AT_MOST, CREATE, Chain, DELETE_ELEMENTS, EQUAL, LESS, Lifetime, MAP, Message, NETWORK_HEADER,
    NEW_ELEMENTS, NEW_SET, PORT_TYPE, Rule, TRANSPORT_HEADER, UNEQUAL, attribute, compare, expression,
    is_syn, load, nested, number, protocol, text, value, within_header,
};
use crate::service::Protocol;
use crate::{Family, cidrs};

/// The map from each port of a pair to the other.
const PORTS: &str = "ports";
const INPUT: Chain = Chain { name: "input", kind: "filter", hook: 1, priority: 10_000 };
const OUTPUT: Chain = Chain { name: "output", kind: "filter", hook: 3, priority: -450 };
// Offsets in the headers of TCP, UDP and ICMP.
const SOURCE_PORT: u32 = 0;
const DESTINATION_PORT: u32 = 2;
const TCP_CHECKSUM: u32 = 16;
const UDP_CHECKSUM: u32 = 6;
const ICMP_CHECKSUM: u32 = 2;
/// The offset of the packet that an ICMP error quotes.
const QUOTED: u32 = 8;
// Numbers of <linux/netfilter/nf_tables.h>.
const SOCKET_WILDCARD: u32 = 2;
const REJECT_WITH_ICMP: u32 = 0;
const REJECT_WITH_RESET: u32 = 1;

/// See the module's description.
#[derive(Debug)]
pub(super) struct Table {
    name: String,
    family: Family,
    range: IpNet,
    /// The machine's own address in the range.
    machine: Option<IpAddr>,
}

/// What differs between ICMP and ICMPv6.
struct Icmp {
    protocol: u8,
    /// Type and code.
    port_unreachable: [u8; 2],
    /// Matches the types "destination unreachable" and "packet too big".
    is_error: Vec<u8>,
    /// The offset of the quoted packet's ports.
    ports: u32,
}

impl Icmp {
    fn of(family: Family) -> Self {
        match family {
            Family::V4 => Self {
                protocol: 1,
                port_unreachable: [3, 3],
                is_error: compare(EQUAL, &[3]),
                ports: QUOTED + 20,
            },
            Family::V6 => Self {
                protocol: 58,
                port_unreachable: [1, 4],
                is_error: compare(AT_MOST, &[2]),
                ports: QUOTED + 40,
            },
        }
    }
}

impl Table {
    pub(super) fn new(range: IpNet, first: FirstAddress) -> Self {
        Self {
            name: format!("sampan-ports-{}", range.network()).replace(':', "-"),
            family: Family::of(range.addr()),
            range,
            machine: cidrs::add(range.network(), 1).filter(|_| first == FirstAddress::Machine),
        }
    }

    /// Whether the ports of an address are swapped.
    pub(super) fn covers(&self, address: IpAddr) -> bool {
        self.range.contains(&address) && self.machine != Some(address)
    }

    pub(super) fn exists(&self) -> bool {
        netfilter::has_table(self.family, &self.name)
    }

    pub(super) fn removal(&self) -> Vec<Message> {
        netfilter::removal(self.family, &self.name)
    }

    /// The messages that create the table without pairs, and replace one that an earlier run has left.
    pub(super) fn creation(&self, lifetime: Lifetime) -> Vec<Message> {
        let (source, length) = self.family.source_field();
        let (from, to) =
            (self.covered(NETWORK_HEADER, source), self.covered(NETWORK_HEADER, source + length));
        let (mut input, mut output) = (swaps(&to, DESTINATION_PORT), swaps(&from, SOURCE_PORT));
        // An error finds its socket by the ports that it quotes.
        let icmp = Icmp::of(self.family);
        let is_error = vec![load(1, TRANSPORT_HEADER, 0, 1), icmp.is_error];
        let quoted_source = swap(icmp.ports + SOURCE_PORT, Some(ICMP_CHECKSUM));
        input.push([to, protocol(icmp.protocol), is_error, quoted_source].concat());
        let is_refusal = vec![load(1, TRANSPORT_HEADER, 0, 2), compare(EQUAL, &icmp.port_unreachable)];
        let was_to = self.covered(TRANSPORT_HEADER, QUOTED + source + length);
        let quoted_destination = swap(icmp.ports + DESTINATION_PORT, Some(ICMP_CHECKSUM));
        output.push([protocol(icmp.protocol), is_refusal, was_to, quoted_destination].concat());

        let mut messages = self.removal();
        messages.extend([netfilter::creation(self.family, &self.name, lifetime), self.map()]);
        for (chain, rules) in [(INPUT, input), (OUTPUT, output)] {
            messages.push(chain.creation(self.family, &self.name));
            messages.extend(rules.iter().map(|rule| chain.rule(self.family, &self.name, rule)));
        }
        messages
    }

    fn map(&self) -> Message {
        let types = [number(4, PORT_TYPE), number(5, 2), number(6, PORT_TYPE), number(7, 2)].concat();
        let body = [text(1, &self.name), text(2, PORTS), number(10, 1), number(3, MAP), types];
        Message::of_table(self.family, NEW_SET, CREATE, body.concat())
    }

    /// The messages that add the rules which refuse the packets that a wildcard socket would get.
    pub(super) fn refusals(&self) -> Vec<Message> {
        let (source, length) = self.family.source_field();
        let to = self.covered(NETWORK_HEADER, source + length);
        let is_wildcard =
            vec![expression("socket", &[number(1, SOCKET_WILDCARD), number(2, 1)]), compare(EQUAL, &[1])];
        let reset = vec![expression("reject", &[number(1, REJECT_WITH_RESET)])];
        let tcp = [to.clone(), protocol(Protocol::Tcp.number()), is_syn(true), is_wildcard.clone(), reset];
        // For the reply to a masqueraded datagram, the kernel would look for a socket with the public port.
        let is_no_substitute = vec![
            load(1, TRANSPORT_HEADER, DESTINATION_PORT, 2),
            compare(LESS, &FIRST_SUBSTITUTE.to_be_bytes()),
        ];
        let [_, code] = Icmp::of(self.family).port_unreachable;
        let unreachable = vec![expression("reject", &[number(1, REJECT_WITH_ICMP), attribute(2, &[code])])];
        let udp = [to, protocol(Protocol::Udp.number()), is_no_substitute, is_wildcard, unreachable];
        [tcp, udp].iter().map(|rule| INPUT.rule(self.family, &self.name, &rule.concat())).collect()
    }

    /// The messages that add a pair, after they have deleted a former one.
    pub(super) fn replacement(&self, former: Option<Pair>, pair: Pair) -> Vec<Message> {
        let elements = |kind: u16, Pair { public, substitute }: Pair| {
            let both = [(public, substitute), (substitute, public)]
                .map(|(from, to)| nested(1, &[value(1, &from.to_be_bytes()), value(2, &to.to_be_bytes())]));
            let body = [text(1, &self.name), text(2, PORTS), nested(3, &both)].concat();
            Message::of_table(self.family, kind, 0, body)
        };
        let deletion = former.map(|former| elements(DELETE_ELEMENTS, former));
        deletion.into_iter().chain([elements(NEW_ELEMENTS, pair)]).collect()
    }

    /// Matches packets in which the address at this offset is one that the table covers.
    fn covered(&self, header: u32, offset: u32) -> Rule {
        let mut rule = within_header(header, offset, self.range, true);
        if let Some(machine) = self.machine {
            rule.extend(within_header(header, offset, machine.into(), false));
        }
        rule
    }
}

/// The rules that swap one port in the TCP and UDP packets that match `condition`.
fn swaps(condition: &[Vec<u8>], port: u32) -> Vec<Rule> {
    let (tcp, udp) = (protocol(Protocol::Tcp.number()), protocol(Protocol::Udp.number()));
    // A datagram with the checksum 0 has none, and must not get a wrong one.
    let checksum = |operator| vec![load(1, TRANSPORT_HEADER, UDP_CHECKSUM, 2), compare(operator, &[0, 0])];
    vec![
        [condition.to_vec(), tcp, swap(port, Some(TCP_CHECKSUM))].concat(),
        [condition.to_vec(), udp.clone(), checksum(UNEQUAL), swap(port, Some(UDP_CHECKSUM))].concat(),
        [condition.to_vec(), udp, checksum(EQUAL), swap(port, None)].concat(),
    ]
}

/// Replaces the port at an offset by its partner, if it has one, and corrects the checksum at another offset.
fn swap(port: u32, checksum: Option<u32>) -> Rule {
    let mut write = vec![number(5, 1), number(2, TRANSPORT_HEADER), number(3, port), number(4, 2)];
    write.extend(checksum.into_iter().flat_map(|offset| [number(6, 1), number(7, offset)]));
    vec![
        load(1, TRANSPORT_HEADER, port, 2),
        expression("lookup", &[text(1, PORTS), number(2, 1), number(3, 1)]),
        expression("payload", &write),
    ]
}
