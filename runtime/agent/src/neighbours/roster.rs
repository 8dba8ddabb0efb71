//! [`Neighbour`]: where another node of the site may be, and whether it counts as present. Pure.
//!
//! A neighbour is *heard* (what it states overrides the servers), *silent* (its endpoints are not ready), or *unknown*
//! (what the servers state holds).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sampan_network::lan::{Lan, Presence};
use sampan_network::overlay::Node;
use sampan_transport::KeyId;
use tokio::time::Instant;

/// How long the servers may be wrong about a node that has fallen silent: until a metered node is `NotReady`, or this
/// node notices that its own link is gone.
const SERVERS_DELAY: Duration = Duration::from_secs(240);
/// A shorter time without a server is a start, or a change of servers.
const MIN_OUTAGE: Duration = Duration::from_secs(15);
/// How many addresses are kept at which a neighbour was seen.
const MAX_SIGHTINGS: usize = 4;

/// The neighbours, by their names.
pub(super) type Roster = BTreeMap<String, Neighbour>;

/// Whether this node is connected to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Uplink {
    Up,
    /// It is connected, but has been for only a short time after an outage. The servers' word is still that from before.
    Returning,
    Down,
}

/// Follows the node's connections to servers.
#[derive(Debug, Default)]
pub(super) struct UplinkHistory {
    down_since: Option<Instant>,
    returning_until: Option<Instant>,
}

impl UplinkHistory {
    pub(super) fn observe(&mut self, is_connected: bool, now: Instant) -> Uplink {
        if !is_connected {
            self.down_since.get_or_insert(now);
            return Uplink::Down;
        }
        if let Some(since) = self.down_since.take() {
            let was_returning = self.returning_until.is_some_and(|until| since < until);
            if was_returning || now >= since + MIN_OUTAGE {
                self.returning_until = Some(now + SERVERS_DELAY);
            }
        }
        if self.returning_until.is_some_and(|until| now < until) { Uplink::Returning } else { Uplink::Up }
    }
}

/// The state of the connection over which a neighbour sends its notes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Contact {
    #[default]
    Never,
    Heard(IpAddr),
    LostAt(Instant),
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Neighbour {
    /// The key of its machine; `None` if it exchanges no notes.
    pub(super) key: Option<KeyId>,
    pub(super) contact: Contact,
    /// The addresses in its Node object.
    advertised: Vec<SocketAddr>,
    /// Where its beacons and connections came from, the latest first.
    sightings: Vec<SocketAddr>,
}

impl Neighbour {
    /// The key of a node's machine, if that exchanges notes.
    pub(super) fn key_of(node: &Node) -> Option<KeyId> {
        node.machine.as_ref().filter(|machine| machine.notes)?.key.parse().ok()
    }

    /// Records an address at which the machine may be now. Returns whether it is new.
    pub(super) fn record_sighting(&mut self, address: SocketAddr) -> bool {
        if self.sightings.contains(&address) {
            return false;
        }
        self.sightings.insert(0, address);
        self.sightings.truncate(MAX_SIGHTINGS);
        true
    }

    /// The addresses to dial. Those outside the LAN are left out, since a lasting connection there would use the uplink.
    pub(super) fn addresses(&self, lan: &Lan) -> Vec<SocketAddr> {
        let all = self.sightings.iter().chain(&self.advertised);
        all.filter(|address| lan.contains(address.ip())).copied().collect()
    }

    /// Whether it exchanges notes, and is not heard.
    pub(super) fn is_missing(&self) -> bool {
        self.key.is_some() && !matches!(self.contact, Contact::Heard(_))
    }

    pub(super) fn presence(&self, lan: &Lan, uplink: Uplink, now: Instant) -> Presence {
        match (self.contact, uplink) {
            (Contact::Heard(address), _) => Presence::Heard(address),
            (Contact::LostAt(_), Uplink::Down | Uplink::Returning) => Presence::Silent,
            (Contact::LostAt(at), Uplink::Up) if now < at + SERVERS_DELAY => Presence::Silent,
            (Contact::Never, Uplink::Down | Uplink::Returning)
                if self.key.is_some() && !self.addresses(lan).is_empty() =>
            {
                Presence::Silent
            }
            // A server may relay to it, or it may be reached through a router.
            (Contact::LostAt(_) | Contact::Never, _) => Presence::Unknown,
        }
    }
}

/// Takes over what the Node objects of the neighbours say. A node with another key is another machine, which starts afresh.
pub(super) fn update(roster: &mut Roster, nodes: &[&Node]) {
    let mut before = std::mem::take(roster);
    for node in nodes {
        let key = Neighbour::key_of(node);
        let known = before.remove(&node.name).filter(|known| known.key == key).unwrap_or_default();
        let port = node.machine.as_ref().map_or(0, |machine| machine.port);
        let advertised = node.addresses.iter().map(|address| SocketAddr::new(*address, port)).collect();
        roster.insert(node.name.clone(), Neighbour { key, advertised, ..known });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_neighbour_is_silent_only_if_it_should_be_heard_and_no_server_knows_better() {
        use Presence::{Silent, Unknown};
        let (lan, start) = (Lan::of_socket([127, 0, 0, 1].into()), Instant::now());
        let (near, far, key) = ("127.0.0.2:7000", "192.0.2.2:7000", Some(KeyId([1; 32])));
        for (key, address, contact, seconds, online, offline) in [
            (key, near, Contact::Never, 0, Unknown, Silent),
            (key, far, Contact::Never, 0, Unknown, Unknown),
            (None, near, Contact::Never, 0, Unknown, Unknown),
            (key, far, Contact::LostAt(start), 10, Silent, Silent),
            (key, near, Contact::LostAt(start), 600, Unknown, Silent),
        ] {
            let advertised = vec![address.parse().unwrap()];
            let neighbour = Neighbour { key, contact, advertised, ..Neighbour::default() };
            let presence = |uplink| neighbour.presence(&lan, uplink, start + Duration::from_secs(seconds));
            assert_eq!(
                [Uplink::Up, Uplink::Down, Uplink::Returning].map(presence),
                [online, offline, offline],
                "{neighbour:?}"
            );
        }
    }

    #[test]
    fn the_servers_know_better_only_some_time_after_an_outage() {
        use Uplink::{Down, Returning, Up};
        let (mut history, start) = (UplinkHistory::default(), Instant::now());
        let story = [
            (0, Down),
            (2, Up),
            (10, Down),
            (600, Returning),
            (800, Down),
            (801, Returning),
            (1000, Returning),
            (1100, Up),
        ];
        for (second, expected) in story {
            assert_eq!(
                history.observe(expected != Down, start + Duration::from_secs(second)),
                expected,
                "{second}"
            );
        }
    }

    #[test]
    fn the_latest_sightings_in_the_lan_are_dialled_first() {
        let at = |port| SocketAddr::from(([127, 0, 0, 2], port));
        let advertised = vec![at(9), "192.0.2.2:9".parse().unwrap()];
        let mut neighbour = Neighbour { advertised, ..Neighbour::default() };
        let are_new = [1, 2, 3, 4, 5, 5].map(|port| neighbour.record_sighting(at(port)));
        assert_eq!(are_new, [true, true, true, true, true, false]);
        assert_eq!(neighbour.addresses(&Lan::of_socket(at(0).ip())), [5, 4, 3, 2, 9].map(at));
    }
}
