//! A stateful filter for the packets that come from a site other than this node's own. It accepts those for endpoints of
//! shared Services, and replies to what this node's pods have sent. The time is an argument.
//!
//! The boundaries of sites are enforced where the sender has no say: a node checks what reaches it directly, and a
//! server the streams that it relays. The filter is stateful so that central pods get their replies. Between two sites
//! there are only streams.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::packet::{self, Header, field};
use crate::service::{Protocol, SharedEndpoints};

/// How long an idle TCP connection is remembered at least. Keep-alives begin after two hours by default.
const TCP_TIMEOUT: Duration = Duration::from_secs(3 * 3600);
/// The same for UDP and ICMP.
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(120);
/// A flow is also forgotten after at least this many others.
const MAX_FLOWS: usize = 7168;

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const IPV6_FRAGMENT: u8 = 44;
const ICMPV6: u8 = 58;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// A flow in one direction. An ICMP echo has its identifier as both ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flow {
    protocol: u8,
    from: SocketAddr,
    to: SocketAddr,
}

/// What the filter needs to know of a packet.
enum Content<'a> {
    /// A packet that may be a reply.
    Data(Flow),
    /// The first packet of a TCP connection, or an echo request.
    Opening(Flow),
    /// An ICMP error, with the beginning of the packet that caused it.
    Error(&'a [u8]),
    /// A fragment without ports. It has no effect unless the first fragment was accepted.
    LaterFragment,
}

/// Recent flows, in two generations, so that none needs a timestamp.
struct Flows {
    timeout: Duration,
    since: Instant,
    current: HashSet<Flow>,
    previous: HashSet<Flow>,
}

impl Flows {
    fn new(timeout: Duration, now: Instant) -> Self {
        Self { timeout, since: now, current: HashSet::new(), previous: HashSet::new() }
    }

    fn expire(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.since);
        if age >= 2 * self.timeout {
            *self = Self::new(self.timeout, now);
        } else if age >= self.timeout || self.current.len() >= MAX_FLOWS {
            (self.previous, self.since) = (std::mem::take(&mut self.current), now);
        }
    }

    fn record(&mut self, flow: Flow, now: Instant) {
        self.expire(now);
        self.current.insert(flow);
    }

    /// Whether a flow is known; then it is kept for longer.
    fn refresh(&mut self, flow: Flow, now: Instant) -> bool {
        self.expire(now);
        if self.previous.remove(&flow) {
            self.current.insert(flow);
        }
        self.current.contains(&flow)
    }
}

/// See the module's description.
pub(super) struct SiteFilter {
    pub(super) shared: SharedEndpoints,
    connections: Mutex<Flows>,
    datagrams: Mutex<Flows>,
}

impl SiteFilter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            shared: SharedEndpoints::default(),
            connections: Mutex::new(Flows::new(TCP_TIMEOUT, now)),
            datagrams: Mutex::new(Flows::new(DATAGRAM_TIMEOUT, now)),
        }
    }

    /// A pod of this node sends a packet to another site.
    pub(super) fn record(&self, packet: &[u8], now: Instant) {
        // The clients of a shared endpoint need no entry, and must not be able to fill the table.
        if let Some(Content::Data(flow) | Content::Opening(flow)) = content(packet)
            && !self.is_shared(flow.protocol, flow.from)
        {
            self.flows(flow).lock().record(flow, now);
        }
    }

    /// Whether a packet from another site may be passed to this node's pods.
    pub(super) fn accepts(&self, packet: &[u8], now: Instant) -> bool {
        let was_sent = |flow: Flow| {
            self.is_shared(flow.protocol, flow.from) || self.flows(flow).lock().refresh(flow, now)
        };
        match content(packet) {
            Some(Content::Opening(flow)) => self.is_shared(flow.protocol, flow.to),
            Some(Content::Data(flow)) => was_sent(Flow { from: flow.to, to: flow.from, ..flow }),
            Some(Content::Error(cause)) => {
                let is_from_sender =
                    |flow: &Flow| packet::header(packet).is_some_and(|header| header.from == flow.to.ip());
                matches!(content(cause), Some(Content::Data(flow) | Content::Opening(flow))
                    if is_from_sender(&flow) && was_sent(flow))
            }
            Some(Content::LaterFragment) => true,
            None => false,
        }
    }

    fn flows(&self, flow: Flow) -> &Mutex<Flows> {
        if flow.protocol == TCP { &self.connections } else { &self.datagrams }
    }

    fn is_shared(&self, protocol: u8, address: SocketAddr) -> bool {
        let known = [Protocol::Tcp, Protocol::Udp].into_iter().find(|known| known.number() == protocol);
        known.is_some_and(|protocol| self.shared.contains(protocol, address))
    }
}

/// Reads a packet; `None` if it is too short, or of a protocol that the filter does not know.
fn content(packet: &[u8]) -> Option<Content<'_>> {
    let Header { from, to, mut protocol, mut payload, .. } = packet::header(packet)?;
    let mut offset = if from.is_ipv4() { u16::from_be_bytes(field(packet, 6)?) & 0x1fff } else { 0 };
    if from.is_ipv6() && protocol == IPV6_FRAGMENT {
        offset = u16::from_be_bytes(field(payload, 2)?) >> 3;
        (protocol, payload) = (*payload.first()?, payload.get(8..)?);
    }
    if offset != 0 {
        return Some(Content::LaterFragment);
    }
    let flow = |source: usize, destination: usize| {
        let port = |at| field(payload, at).map(u16::from_be_bytes);
        let (from, to) = (SocketAddr::new(from, port(source)?), SocketAddr::new(to, port(destination)?));
        Some(Flow { protocol, from, to })
    };
    match (protocol, *payload.first()?) {
        // Without its flags, a segment is taken for the first one.
        (TCP, _) if payload.get(13).is_none_or(|flags| flags & (SYN | ACK) == SYN) => {
            flow(0, 2).map(Content::Opening)
        }
        (TCP | UDP, _) => flow(0, 2).map(Content::Data),
        // Echo request, echo reply, and the errors "unreachable", "too big" and "time exceeded".
        (ICMP, 8) | (ICMPV6, 128) => flow(4, 4).map(Content::Opening),
        (ICMP, 0) | (ICMPV6, 129) => flow(4, 4).map(Content::Data),
        (ICMP, 3 | 11) | (ICMPV6, 1..=3) => payload.get(8..).map(Content::Error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAMILIES: [[&str; 2]; 2] = [["10.42.0.9", "10.42.1.5"], ["fd42::9", "fd42:0:0:1::5"]];

    fn ip(from: &str, to: &str, protocol: u8, payload: &[u8]) -> Vec<u8> {
        let mut packet = packet::tests::packet(from, to, protocol);
        packet.truncate(packet.len() - 4);
        [&packet, payload].concat()
    }

    fn segment(protocol: u8, from: (&str, u16), to: (&str, u16), flags: u8) -> Vec<u8> {
        let payload = [&from.1.to_be_bytes()[..], &to.1.to_be_bytes(), &[0; 9], &[flags]].concat();
        ip(from.0, to.0, protocol, &payload)
    }

    #[test]
    fn a_site_opens_only_the_ports_of_shared_endpoints() {
        for [own, far] in FAMILIES {
            let (now, filter) = (Instant::now(), SiteFilter::new(Instant::now()));
            filter.shared.set(vec![(Protocol::Tcp, SocketAddr::new(own.parse().unwrap(), 80))]);
            for (protocol, port, flags, accepted) in [
                (TCP, 80, SYN, true),
                (TCP, 80, ACK, true),
                (TCP, 81, SYN, false),
                (TCP, 81, SYN | ACK, false),
                (UDP, 80, 0, false),
                (132, 80, 0, false),
            ] {
                let packet = segment(protocol, (far, 4000), (own, port), flags);
                assert_eq!(filter.accepts(&packet, now), accepted, "{own} {protocol} {port} {flags}");
            }
            filter.record(&segment(TCP, (own, 80), (far, 4000), ACK), now);
            filter.shared.set(Vec::new());
            assert!(!filter.accepts(&segment(TCP, (far, 4000), (own, 80), ACK), now), "no longer shared");
        }
    }

    #[test]
    fn replies_are_accepted_while_their_flow_is_in_use() {
        for [own, far] in FAMILIES {
            for (protocol, timeout) in [(TCP, TCP_TIMEOUT), (UDP, DATAGRAM_TIMEOUT)] {
                let now = Instant::now();
                let filter = SiteFilter::new(now);
                let reply = segment(protocol, (far, 80), (own, 4000), SYN | ACK);
                assert!(!filter.accepts(&reply, now));
                filter.record(&segment(protocol, (own, 4000), (far, 80), SYN), now);
                assert!(!filter.accepts(&segment(protocol, (far, 80), (own, 4001), ACK), now));
                assert!(!filter.accepts(&segment(TCP, (far, 80), (own, 4000), SYN), now));
                assert!((0..4).all(|times| filter.accepts(&reply, now + timeout * times)));
                assert!(!filter.accepts(&reply, now + timeout * 5));
            }
        }
    }

    #[test]
    fn icmp_is_accepted_as_a_response() {
        for ([own, far], (icmp, request, reply)) in
            FAMILIES.into_iter().zip([(ICMP, 8, 0), (ICMPV6, 128, 129)])
        {
            let (now, filter) = (Instant::now(), SiteFilter::new(Instant::now()));
            let echo = |from, to, kind| ip(from, to, icmp, &[kind, 0, 0, 0, 7, 7, 0, 1]);
            let datagram = segment(UDP, (own, 4000), (far, 53), 0);
            let error = ip(far, own, icmp, &[&[3, 0, 0, 0, 0, 0, 0, 0][..], &datagram].concat());
            assert!(!filter.accepts(&echo(far, own, reply), now) && !filter.accepts(&error, now));
            filter.record(&echo(own, far, request), now);
            filter.record(&datagram, now);
            assert!(filter.accepts(&echo(far, own, reply), now) && filter.accepts(&error, now));
            assert!(!filter.accepts(&echo(far, own, request), now));
        }
    }

    #[test]
    fn the_first_fragment_decides() {
        let ([own, far], [own6, far6]) = FAMILIES.into();
        let (now, filter) = (Instant::now(), SiteFilter::new(Instant::now()));
        let mut fragment = segment(UDP, (far, 53), (own, 4000), 0);
        fragment[6] = 0x20;
        assert!(!filter.accepts(&fragment, now));
        fragment[7] = 100;
        assert!(filter.accepts(&fragment, now));
        let first = ip(far6, own6, IPV6_FRAGMENT, &[UDP, 0, 0, 1, 0, 0, 0, 0, 0, 53, 15, 160]);
        assert!(!filter.accepts(&first, now));
        filter.record(&segment(UDP, (own6, 4000), (far6, 53), 0), now);
        assert!(filter.accepts(&first, now));
        assert!((0..first.len()).all(|length| !filter.accepts(&first[..length], now)));
    }

    #[test]
    fn the_table_is_bounded() {
        let ([own, far], now) = (FAMILIES[0], Instant::now());
        let filter = SiteFilter::new(now);
        (1..30_000).for_each(|port| filter.record(&segment(UDP, (own, port), (far, 53), 0), now));
        let accepts = |port| filter.accepts(&segment(UDP, (far, 53), (own, port), 0), now);
        assert_eq!([1, 15_000, 23_000, 29_999].map(accepts), [false, false, true, true]);
    }
}
