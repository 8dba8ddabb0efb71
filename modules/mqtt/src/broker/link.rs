//! The state of a bridge between and during its connections, and the packets with which it begins one.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::num::NonZeroU32;
use std::time::Duration;

use sampan_guest::problems::ConnectionWatch;
use sampan_mqtt_delivery::lag::Lag;
use sampan_mqtt_delivery::sender::{self, Policy, Rejected, Sender};
use sampan_mqtt_delivery::subscriptions::{Resubscribe, Step, Subscriptions, Wish};
use sampan_mqtt_wire::server::{Options, Publish, RetainHandling};
use sampan_mqtt_wire::{self as wire, Capabilities, Connect, Packet, Qos, Version};

use super::ConnectionId;
use super::connect::MAX_WINDOW;
use super::connection::Connection;
use super::publish::RECEIVE_MAXIMUM;
use super::retained::Synchronizer;
use super::state::{FOR_EVER, bridge_session_name, rejected_session_name};
use crate::config::Bridge;
use crate::message::QueueId;

/// The time between two attempts to reach the first address, as in Mosquitto.
pub const FIRST_PROBE_PAUSE: Duration = Duration::from_secs(5);

/// A connection that the shell must open.
pub struct Dial {
    pub id: ConnectionId,
    pub bridge: usize,
    pub host: String,
    pub port: u16,
}

pub struct Link {
    /// The client ID at the remote broker.
    pub client_id: String,
    pub session: QueueId,
    /// The queue of the messages that the remote broker has rejected. It exists from the first one on.
    pub rejected: QueueId,
    pub sender: Sender,
    pub subscriptions: Subscriptions,
    /// What the remote broker has announced last.
    pub capabilities: Capabilities,
    /// How the connection ends, if the remote broker ends it.
    pub ending: sender::Ending,
    pub connection: Option<ConnectionId>,
    pub connections: u64,
    pub dial_at: Duration,
    /// Whether the shell has yet to be told of the connection.
    pub dial: Option<Dial>,
    /// The attempts since the last good connection, and how many of them were accepted but acknowledged nothing.
    pub failures: u32,
    pub fruitless: u32,
    pub address: usize,
    /// Whether CONNECT has Mosquitto's mark of a bridge, and whether the remote broker has ever accepted that.
    pub is_private: bool,
    pub knows_private: bool,
    pub avoids_qos_2: bool,
    pub is_retain_available: bool,
    pub opened_at: Duration,
    pub keep_alive: Duration,
    pub pinged_at: Duration,
    /// How many messages the remote broker had acknowledged before this connection.
    pub acknowledged: u64,
    /// The hashes of sent messages that the remote broker will send back, with their times.
    pub echoes: VecDeque<(u64, Duration)>,
    pub retained: Synchronizer,
    pub watch: ConnectionWatch,
    pub lag: Lag,
    /// Whether the log has said that the connection ends again and again.
    pub has_logged_unstable: bool,
    /// Whether the remote broker has refused the login of this connection.
    pub is_refused: bool,
    /// While it is connected to another address: when the first is tried, and whether the shell has yet to do that.
    pub probe_at: Option<Duration>,
    pub wants_probe: bool,
    pub probe_pause: Duration,
    /// The quoted topics that its problems name.
    pub first_rejected: Option<String>,
    pub first_unselected: Option<String>,
    pub last_error: String,
}

impl Link {
    pub fn new(bridge: &Bridge, generated_id: Option<String>) -> Self {
        let own_id = bridge.client_id.clone().or(generated_id);
        let rate = bridge.rate.and_then(NonZeroU32::new);
        // Where rejected messages are dropped, each is sent as long as a refusal costs no connection.
        let rejected = if bridge.drop_rejected { Rejected::SetAside } else { Policy::BRIDGE.rejected };
        let mut subscriptions = Subscriptions::new(Resubscribe::All, 1..=last_subscription_id(bridge));
        for rule in &bridge.incoming {
            subscriptions.set(&rule.filter, Wish::Subscribe(rule.qos));
        }
        Self {
            session: QueueId::of(&bridge_session_name(&bridge.name)),
            rejected: QueueId::of(&rejected_session_name(&bridge.name)),
            sender: Sender::new(Policy { ack_timeout: bridge.ack_timeout, rate, rejected, ..Policy::BRIDGE }),
            subscriptions,
            capabilities: Capabilities::default(),
            ending: sender::Ending::Other,
            connection: None,
            connections: 0,
            dial_at: Duration::ZERO,
            dial: None,
            failures: 0,
            fruitless: 0,
            address: 0,
            is_private: bridge.try_private && bridge.version == Version::V311,
            knows_private: false,
            avoids_qos_2: false,
            is_retain_available: false,
            opened_at: Duration::ZERO,
            keep_alive: Duration::ZERO,
            pinged_at: Duration::ZERO,
            acknowledged: 0,
            echoes: VecDeque::new(),
            retained: Synchronizer::default(),
            watch: watch(bridge, own_id.as_deref()),
            lag: Lag::default(),
            has_logged_unstable: false,
            client_id: own_id.unwrap_or_else(|| bridge.name.clone()),
            is_refused: false,
            probe_at: None,
            wants_probe: false,
            probe_pause: FIRST_PROBE_PAUSE,
            first_rejected: None,
            first_unselected: None,
            last_error: String::new(),
        }
    }

    /// Logs the problem of a connection that ends again and again, once for as long as it does.
    pub(super) fn log_if_unstable(&mut self, now: Duration) {
        let problem = self.watch.problem(now).filter(|problem| problem.reason == "ConnectionUnstable");
        if let Some(problem) = &problem
            && !self.has_logged_unstable
        {
            log::warn!("{}", problem.message);
        }
        self.has_logged_unstable = problem.is_some();
    }

    /// Remembers a message that is sent, if the remote broker will send it back.
    pub(super) fn expect_echo(&mut self, bridge: &Bridge, packet: &Publish<'_>, now: Duration) {
        // With the mark of a bridge, or the option No Local of MQTT 5, it knows better.
        let comes_back = !self.is_private && bridge.version == Version::V311;
        if comes_back && bridge.incoming.iter().any(|rule| wire::topic::matches(&rule.filter, packet.topic)) {
            if self.echoes.len() >= MAX_WINDOW {
                self.echoes.pop_front();
            }
            self.echoes.push_back((fingerprint(packet), now));
        }
    }

    /// Adds the requests for subscriptions that are due to a connection's output.
    pub fn subscribe(
        &mut self,
        bridge: &Bridge,
        connection: &mut Connection,
        now: Duration,
    ) -> io::Result<()> {
        while let Some(step) = self.subscriptions.next_step(&self.capabilities, now) {
            match step {
                Step::Send(id, filter, qos) => {
                    let qos = qos.unwrap_or(Qos::AtMostOnce).min(connection.max_qos);
                    let mut packet = Packet::subscription(bridge.version, &filter, Some(qos), id)?;
                    if bridge.version == Version::V5 {
                        // MQTT forbids No Local for a shared subscription.
                        let no_local = !super::is_shared(&filter);
                        let retain_handling = RetainHandling::Always;
                        packet = packet.with_options(Options {
                            qos,
                            no_local,
                            retain_as_published: true,
                            retain_handling,
                        });
                    }
                    connection.output.extend(packet.encode());
                }
                Step::Unsupported(filter, feature) => {
                    log::error!(
                        "bridge {}: the remote broker has no {feature}, which {filter:?} needs",
                        bridge.name
                    );
                }
            }
        }
        Ok(())
    }
}

/// `own_id` is `None` for a bridge whose client ID is its name.
fn watch(bridge: &Bridge, own_id: Option<&str>) -> ConnectionWatch {
    let addresses: Vec<_> = bridge.addresses.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    let peer = format!("the remote broker of bridge {} at {}", bridge.name, addresses.join(" or "));
    let mut watch = ConnectionWatch::new(peer, "check the network, and the bridge's address");
    watch.if_refused = "check remote_username, remote_password and remote_clientid".to_owned();
    if bridge.tls.is_on() {
        watch.if_refused += ", and for TLS bridge_cafile, bridge_certfile and bridge_insecure";
    }
    watch.if_unstable = match own_id {
        Some(id) => format!("check that no other client has its remote_clientid {id:?}"),
        None => format!(
            "every site with this file may have its client ID {:?}, so remote_clientid is needed: give each site its own",
            bridge.name
        ),
    };
    watch.if_unstable += "; also check that its lines `topic` are permitted there";
    watch
}

/// The packet identifiers up to this one are those of a bridge's subscriptions.
pub(super) fn last_subscription_id(bridge: &Bridge) -> u16 {
    bridge.incoming.len().clamp(1, usize::from(u16::MAX / 2)) as u16
}

pub fn fingerprint(packet: &Publish<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (packet.topic, packet.payload).hash(&mut hasher);
    hasher.finish()
}

pub fn connect_packet(bridge: &Bridge, client_id: &str, max_packet_bytes: usize) -> io::Result<Packet> {
    let login = bridge.user.clone().map(|user| (user, bridge.password.clone().unwrap_or_default()));
    let will = wire::Message {
        retain: bridge.outgoing_retain,
        ..wire::Message::new(bridge.state_topic(client_id), "0")
    };
    let packet = Packet::connect(&Connect {
        version: bridge.version,
        client_id,
        login: login.as_ref(),
        will: bridge.notifies_remotely().then_some(&will),
        keep_alive: bridge.keep_alive,
        session_expiry: (!bridge.clean_session).then_some(FOR_EVER),
        max_packet_bytes: Some(max_packet_bytes as u32),
        max_in_flight: Some(RECEIVE_MAXIMUM),
    });
    Ok(packet?.without_empty_password())
}
