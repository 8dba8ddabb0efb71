//! The other nodes of this node's site, which tell each other short notes without a server.
//!
//! Each agent keeps a connection to each neighbour in its LAN, and reads that neighbour's [`notes`] from it. So a pair has two
//! connections, and needs no rule about who dials. A neighbour is dialled at the addresses of its Node object, where its own
//! connection came from, and where its [`beacon`] came from; it is recognised by its key alone. The [`roster`] decides what
//! the absence of a neighbour means. Nothing here uses the uplink or the disk.

mod beacon;
mod notes;
mod roster;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use sampan_network::Overlay;
use sampan_network::lan::{Lan, Presence};
use sampan_network::overlay::Node;
use sampan_transport::{Connection, Endpoint, KeyId, Purpose, Role, Stream, Target};
use sampan_util::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::notes::{NoteMap, Notes};
use self::roster::{Contact, Neighbour, Roster, UplinkHistory};

/// The first pause before a neighbour is dialled again. It doubles,
const RETRY: Duration = Duration::from_millis(250);
/// up to this.
const MAX_RETRY: Duration = Duration::from_secs(10);
/// How long a neighbour may take to send its first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the presence of missing neighbours is decided again: it depends on the time and on the machine's networks.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(10);

/// See the module's description. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Neighbours {
    pub(crate) notes: Notes,
    roster: watch::Sender<Roster>,
    presence: watch::Sender<BTreeMap<String, Presence>>,
}

/// What the exchange needs of the node.
pub(crate) struct Surroundings<'a> {
    pub(crate) node: &'a str,
    pub(crate) overlay: &'a Overlay,
    /// An agent's endpoint, and its connection to a server. A server's node has neither, and dials no neighbour.
    pub(crate) agent: Option<(Endpoint, watch::Receiver<Option<Connection>>)>,
    /// Called with a neighbour's address when it is heard, and with `None` when that ends.
    pub(crate) located: &'a (dyn Fn(&str, Option<SocketAddr>) + Send + Sync),
}

impl Neighbours {
    pub(crate) fn presence(&self) -> watch::Receiver<BTreeMap<String, Presence>> {
        self.presence.subscribe()
    }

    /// Sends this node's notes on a stream that another machine opened, for as long as that is a neighbour.
    pub(crate) async fn serve(self, stream: Stream, connection: Connection) {
        let peer = connection.peer().clone();
        let is_neighbour =
            |roster: &Roster| roster.get(&peer.name).is_some_and(|neighbour| neighbour.key == Some(peer.key));
        let mut roster = self.roster.subscribe();
        if !is_neighbour(&roster.borrow()) {
            return;
        }
        self.record_sighting(peer.key, connection.remote());
        tokio::select! {
            () = self.notes.clone().send(stream, connection) => {}
            _ = roster.wait_for(|roster| !is_neighbour(roster)) => {}
        }
    }

    /// Follows the site's nodes and their notes, for ever.
    pub(crate) async fn run(&self, around: Surroundings<'_>) {
        let search = async {
            if let Some((endpoint, _)) = &around.agent {
                self.search(endpoint).await;
            }
        };
        tokio::join!(self.follow_all(&around), self.publish_presence(&around), search);
    }

    /// Keeps the roster up to date with the Node objects, and follows each neighbour in it.
    async fn follow_all(&self, around: &Surroundings<'_>) {
        let mut node_changes = around.overlay.node_changes();
        let mut followers = FuturesUnordered::new();
        let mut aborts: HashMap<(String, KeyId), AbortHandle> = HashMap::new();
        loop {
            let nodes = around.overlay.nodes();
            let current: Vec<&Node> = nodes.neighbours_of(around.node).map(Arc::as_ref).collect();
            self.roster.send_modify(|roster| roster::update(roster, &current));
            let keys: BTreeSet<(String, KeyId)> = current
                .iter()
                .filter_map(|node| Some((node.name.clone(), Neighbour::key_of(node)?)))
                .collect();
            for ((name, _), follower) in aborts.extract_if(|machine, _| !keys.contains(machine)) {
                follower.abort();
                self.notes.set_received(&name, None);
                (around.located)(&name, None);
            }
            if let Some((endpoint, _)) = &around.agent {
                for (name, key) in keys {
                    aborts.entry((name.clone(), key)).or_insert_with(|| {
                        let (follower, abort) = abortable(self.follow(around, endpoint, name, key));
                        followers.push(follower);
                        abort
                    });
                }
            }
            tokio::select! {
                _ = node_changes.changed() => {}
                Some(_) = followers.next() => {}
            }
        }
    }

    /// Connects to one neighbour and reads its notes, again and again.
    async fn follow(&self, around: &Surroundings<'_>, endpoint: &Endpoint, name: String, key: KeyId) {
        let mut backoff = Backoff::new(RETRY, MAX_RETRY);
        let mut roster = self.roster.subscribe();
        loop {
            let lan = Lan::of_socket(endpoint.local_address().ip());
            let addresses_in = |roster: &Roster| {
                roster.get(&name).map(|neighbour| neighbour.addresses(&lan)).unwrap_or_default()
            };
            let addresses = addresses_in(&roster.borrow());
            let attempt = async {
                let opened = open(endpoint, key, &addresses).await;
                if opened.is_none() {
                    sleep(backoff.next_delay()).await;
                }
                opened
            };
            let opened = tokio::select! {
                opened = attempt => opened,
                // An attempt at a former address would take seconds to fail.
                _ = roster.wait_for(|roster| addresses_in(roster) != addresses) => None,
            };
            if let Some((connection, stream, first)) = opened {
                backoff.reset();
                self.listen(around, &connection, stream, first).await;
            }
            sleep(RETRY).await;
        }
    }

    /// Passes on a neighbour's notes until its stream ends.
    async fn listen(
        &self,
        around: &Surroundings<'_>,
        connection: &Connection,
        mut stream: Stream,
        first: NoteMap,
    ) {
        let (name, address) = (&connection.peer().name, canonical(connection.remote()));
        tracing::info!(node = name, %address, "connected to another node of the site");
        // Connections to its pods must work by the time that its notes make them endpoints.
        (around.located)(name, Some(address));
        self.notes.set_received(name, Some(first));
        self.set_contact(name, Contact::Heard(address.ip()));
        while let Ok(Some(notes)) = notes::read(&mut stream).await {
            self.notes.set_received(name, Some(notes));
        }
        tracing::info!(node = name, why = connection.close_reason(), "lost another node of the site");
        self.set_contact(name, Contact::LostAt(Instant::now()));
        // Readers would otherwise fall back on the servers' word for a moment.
        self.presence.send_modify(|presence| {
            presence.insert(name.clone(), Presence::Silent);
        });
        self.notes.set_received(name, None);
        (around.located)(name, None);
    }

    /// Sends and receives beacons whenever a neighbour is missing.
    async fn search(&self, endpoint: &Endpoint) {
        let missing_in = |roster: &Roster| -> BTreeSet<String> {
            roster.iter().filter(|(_, one)| one.is_missing()).map(|(name, _)| name.clone()).collect()
        };
        let mut roster = self.roster.subscribe();
        loop {
            let missing = missing_in(&roster.borrow());
            let searching = beacon::search(endpoint, |key, address| self.record_sighting(key, address));
            tokio::select! {
                () = searching, if !missing.is_empty() => {}
                _ = roster.wait_for(|roster| missing_in(roster) != missing) => {}
            }
        }
    }

    /// Keeps the neighbours' presence up to date.
    async fn publish_presence(&self, around: &Surroundings<'_>) {
        let mut roster = self.roster.subscribe();
        let bound: Option<IpAddr> = around.agent.as_ref().map(|(endpoint, _)| endpoint.local_address().ip());
        let mut server = around.agent.as_ref().map(|(_, server)| server.clone());
        let mut history = UplinkHistory::default();
        loop {
            let neighbours = roster.borrow_and_update().clone();
            let misses_some = neighbours.values().any(Neighbour::is_missing);
            let lan = match bound {
                Some(address) if misses_some => Lan::of_socket(address),
                _ => Lan::default(),
            };
            let is_offline = server.as_mut().is_some_and(|server| server.borrow_and_update().is_none());
            let uplink = history.observe(!is_offline, Instant::now());
            let presence =
                neighbours.into_iter().map(|(name, one)| (name, one.presence(&lan, uplink, Instant::now())));
            let presence = presence.collect();
            self.presence.send_if_modified(|held| std::mem::replace(held, presence) != *held);
            tokio::select! {
                _ = roster.changed() => {}
                Some(()) = async { server.as_mut()?.changed().await.ok() } => {}
                () = sleep(PRESENCE_INTERVAL), if misses_some => {}
            }
        }
    }

    fn set_contact(&self, name: &str, contact: Contact) {
        self.roster.send_modify(|roster| {
            if let Some(neighbour) = roster.get_mut(name) {
                neighbour.contact = contact;
            }
        });
    }

    fn record_sighting(&self, key: KeyId, address: SocketAddr) {
        self.roster.send_if_modified(|roster| {
            let neighbour = roster.values_mut().find(|neighbour| neighbour.key == Some(key));
            neighbour.is_some_and(|neighbour| neighbour.record_sighting(canonical(address)))
        });
    }
}

/// Connects to the machine with this key, and waits for its first notes.
async fn open(
    endpoint: &Endpoint,
    key: KeyId,
    addresses: &[SocketAddr],
) -> Option<(Connection, Stream, NoteMap)> {
    let addresses = addresses.iter().map(ToString::to_string).collect();
    let target = Target { addresses, role: Role::Node, key: Some(key), allow_tcp: false };
    let log =
        |error: &dyn std::error::Error| tracing::debug!(%key, %error, "failed to connect to a neighbour");
    let connection = endpoint.connect(&target).await.inspect_err(|error| log(error)).ok()?;
    let mut stream = connection.open(Purpose::Control).await.inspect_err(|error| log(error)).ok()?;
    let first = timeout(FIRST_MESSAGE_TIMEOUT, notes::read(&mut stream)).await.ok()?;
    let first = first.inspect_err(|error| log(error)).ok()??;
    Some((connection, stream, first))
}

/// An IPv4 address as such, also if it arrived at an IPv6 socket.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
