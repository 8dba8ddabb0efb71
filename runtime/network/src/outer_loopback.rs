//! Leads the TCP connections to 127.0.0.1 out of a network namespace, to a gateway that stands for the machine's loopback.
//! The ports at which the namespace's own programs listen are left alone.

use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::netfilter::{
    self, ACCEPT, Chain, EQUAL, META_PROTOCOL, OUT_INDEX, TRANSPORT_HEADER, UNEQUAL, compare, expression,
    load, meta, number, value, verdict, within,
};
use crate::rtnetlink::LO;
use crate::service::Protocol;
use crate::{Family, sysctl};

const TABLE: &str = "sampan-outer-loopback";
const OUTPUT: Chain = Chain { name: "output", kind: "nat", hook: 3, priority: -90 };
const POSTROUTING: Chain = Chain { name: "postrouting", kind: "nat", hook: 4, priority: 100 };

/// Replaces the rules. `interface` leads to the gateway.
///
/// # Errors
/// When the kernel refuses, for example because it has no nftables.
pub fn forward(interface: &str, gateway: Ipv4Addr, own_ports: &[u16]) -> io::Result<()> {
    sysctl::route_loopback(interface)?;
    let localhost = Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 32).into();
    let (source, length) = Family::V4.source_field();

    let stays = |port: &u16| {
        vec![load(1, TRANSPORT_HEADER, 2, 2), compare(EQUAL, &port.to_be_bytes()), verdict(ACCEPT)]
    };
    let mut output: Vec<_> = own_ports.iter().map(stays).collect();
    let mut leaves = within(source + length, localhost, true);
    leaves.extend([
        meta(META_PROTOCOL),
        compare(EQUAL, &[Protocol::Tcp.number()]),
        expression("immediate", &[number(1, 1), value(2, &gateway.octets())]),
        expression("nat", &[number(1, 1), number(2, Family::V4.number().into()), number(3, 1)]),
    ]);
    output.push(leaves);

    // The gateway could not reply to a loopback address.
    let mut masquerades = within(source, localhost, true);
    masquerades.extend([meta(OUT_INDEX), compare(UNEQUAL, &LO.to_ne_bytes()), expression("masq", &[])]);

    netfilter::commit(&netfilter::table(
        Family::V4,
        TABLE,
        &[(OUTPUT, output), (POSTROUTING, vec![masquerades])],
    ))
}
