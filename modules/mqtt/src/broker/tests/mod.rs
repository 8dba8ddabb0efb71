//! Tests of the broker as its peers see it, with a simulated disk and clock.

mod access;
mod bridge;
mod client_id;
mod damage;
mod deferred;
mod durability;
mod limits;
mod mosquitto;
mod problems;
mod retained;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use sampan_mqtt_wire::server::{Frame, Request};
use sampan_mqtt_wire::{Connect, Message, Packet, Qos, Version, kind};

use super::{Broker, ConnectionId, Resources};
use crate::access::{Access, Acl, Passwords};
use crate::config::{Config, Parser};
use crate::store::Lifetime;
use crate::store::simulated::Simulated;

const OPEN: &str = "listener 1883\nallow_anonymous true\n";
const MEMORY: u64 = 8 << 20;
const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 42, 0, 7)), 4000);

struct Lab {
    broker: Broker,
    disk: Simulated,
    config: String,
    now: Duration,
    starts: u64,
}

/// One end of a connection: a client, or the remote broker of a bridge.
struct Peer {
    id: ConnectionId,
    version: Version,
    input: Vec<u8>,
    last_id: u16,
}

fn access(config: &Config) -> Vec<Access> {
    let read = |file| std::fs::read_to_string(file).unwrap();
    let all = config.listeners.iter().map(|listener| &listener.security).map(|security| Access {
        allow_anonymous: security.allow_anonymous == Some(true),
        passwords: security.password_file.as_ref().map(|file| Passwords::parse(&read(file)).0),
        acl: security.acl_file.as_ref().map(|file| Acl::parse(&read(file)).unwrap()),
    });
    all.collect()
}

fn start(config: &str, disk: &Simulated, number: u64) -> Broker {
    let mut parser = Parser::new();
    parser.parse("test", config, 0).unwrap();
    let config = parser.finish(None).unwrap();
    let access = access(&config);
    let (disk, log_bytes, random) =
        (Box::new(disk.clone()), config.log_bytes, [number, number, 0x1234_5678_9abc_def0 + number]);
    let lifetime = if config.persistence == Some(false) { Lifetime::Temporary } else { Lifetime::Persistent };
    let outlives_pod = lifetime == Lifetime::Persistent;
    let resources = Resources { disk, lifetime, outlives_pod, log_bytes, memory_bytes: MEMORY, random };
    let mut broker = Broker::start(config, access, resources).unwrap();
    broker.step();
    broker
}

fn login(client_id: &str) -> Connect<'_> {
    Connect {
        version: Version::V5,
        client_id,
        login: None,
        will: None,
        keep_alive: 0,
        session_expiry: Some(u32::MAX),
        max_packet_bytes: None,
        max_in_flight: None,
    }
}

fn clean(client_id: &str) -> Connect<'_> {
    Connect { session_expiry: None, ..login(client_id) }
}

/// A message of QoS 1 whose payload is a number, padded to a size.
fn numbered(topic: &str, number: usize, size: usize) -> Message {
    Message::new(topic, format!("{number:<size$}"))
}

fn number_of(message: &Message) -> usize {
    str::from_utf8(&message.payload).unwrap().trim().parse().unwrap()
}

impl Lab {
    fn new(more: &str) -> Self {
        let (config, disk) = (format!("{OPEN}{more}"), Simulated::default());
        Self { broker: start(&config, &disk, 0), disk, config, now: Duration::ZERO, starts: 0 }
    }

    fn crash(&mut self) {
        self.disk.cut_power();
        self.restart();
        assert_eq!(self.metric("log_damaged_records_total"), 0, "a power cut is no damage");
    }

    /// Starts a broker on the files as they are, as after a kill.
    fn restart(&mut self) {
        (self.starts, self.now) = (self.starts + 1, Duration::ZERO);
        self.broker = start(&self.config, &self.disk, self.starts);
    }

    /// Lets time pass, and calls the broker only when it has asked for that.
    fn wait(&mut self, time: Duration) {
        let (end, mut rounds) = (self.now + time, 0);
        while let Some(deadline) = self.broker.deadline().filter(|deadline| *deadline <= end) {
            rounds = if deadline > self.now { 0 } else { rounds + 1 };
            assert!(rounds < 1000, "the broker never rests");
            self.now = self.now.max(deadline);
            self.broker.set_time(self.now, self.now);
            self.broker.step();
        }
        self.now = end;
        self.broker.set_time(end, end);
    }

    fn send(&mut self, peer: &Peer, packet: &Packet) {
        self.broker.receive(peer.id, &packet.encode());
        self.broker.step();
    }

    fn next(&mut self, peer: &mut Peer) -> Option<Packet> {
        self.wait(Duration::ZERO);
        let bytes = self.broker.output(peer.id).0.to_vec();
        self.broker.sent(peer.id, bytes.len());
        peer.input.extend(bytes);
        Packet::take(&mut peer.input, u32::MAX).unwrap()
    }

    fn try_connect(&mut self, login: &Connect<'_>) -> (Peer, Option<Packet>) {
        let id = self.broker.accept(0, PEER).unwrap();
        let mut peer = Peer { id, version: login.version, input: Vec::new(), last_id: 0 };
        self.send(&peer, &Packet::connect(login).unwrap());
        let response = self.next(&mut peer);
        (peer, response)
    }

    fn connect(&mut self, login: &Connect<'_>) -> Peer {
        let (peer, response) = self.try_connect(login);
        response.unwrap().acceptance(login.version).unwrap();
        peer
    }

    fn leave(&mut self, peer: Peer) {
        self.broker.remove(peer.id, None);
        self.broker.step();
    }

    fn subscribe(&mut self, peer: &mut Peer, filter: &str, qos: Qos) -> u8 {
        self.send(peer, &Packet::subscription(peer.version, filter, Some(qos), 1).unwrap());
        self.next(peer).unwrap().acknowledgement(peer.version).unwrap().1
    }

    /// Leaves a persistent session with a subscription behind.
    fn register(&mut self, client_id: &str, filter: &str) {
        let mut peer = self.connect(&login(client_id));
        assert_eq!(self.subscribe(&mut peer, filter, Qos::AtLeastOnce), 1);
        self.leave(peer);
    }

    /// The reason code of the acknowledgement, if one comes at once; 0 also for a success without subscribers.
    fn publish(&mut self, peer: &mut Peer, message: &Message) -> Option<u8> {
        self.publish_exactly(peer, message).map(|reason| if reason == 0x10 { 0 } else { reason })
    }

    fn publish_exactly(&mut self, peer: &mut Peer, message: &Message) -> Option<u8> {
        peer.last_id = peer.last_id % u16::MAX + 1;
        self.send(peer, &Packet::publish(peer.version, message, peer.last_id).unwrap());
        self.next(peer).map(|packet| packet.acknowledgement(peer.version).unwrap().1)
    }

    /// Publishes numbered messages until one is not acknowledged, and returns its number.
    fn fill(&mut self, peer: &mut Peer, topic: &str) -> usize {
        (0..20_000).find(|number| self.publish(peer, &numbered(topic, *number, 1000)) != Some(0)).unwrap()
    }

    fn message(&mut self, peer: &mut Peer) -> Option<(Message, u16)> {
        let packet = std::iter::from_fn(|| self.next(peer)).find(|packet| packet.kind == kind::PUBLISH)?;
        let bytes = packet.encode();
        assert!(matches!(
            Frame::split(&bytes, usize::MAX).unwrap().unwrap().request(peer.version),
            Ok(Request::Publish(_))
        ));
        packet.message(peer.version)
    }

    fn acknowledge(&mut self, peer: &Peer, kind: u8, id: u16) {
        self.send(peer, &Packet::new(kind, &id.to_be_bytes()));
    }

    /// Receives and acknowledges messages until none comes at once.
    fn drain(&mut self, peer: &mut Peer) -> Vec<Message> {
        let mut all = Vec::new();
        while let Some((message, id)) = self.message(peer) {
            if id > 0 {
                self.acknowledge(peer, kind::PUBACK, id);
            }
            all.push(message);
        }
        all
    }

    fn numbers(&mut self, peer: &mut Peer) -> Vec<usize> {
        self.drain(peer).iter().map(number_of).collect()
    }

    fn numbers_of(&mut self, client_id: &str) -> Vec<usize> {
        let mut peer = self.connect(&login(client_id));
        self.numbers(&mut peer)
    }

    fn metric(&self, name: &str) -> u64 {
        let (text, start) = (self.broker.metrics(), format!("sampan_mqtt_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
    }

    fn dropped(&self, reason: &str) -> u64 {
        self.metric(&format!("dropped_messages_total{{reason=\"{reason}\"}}"))
    }
}

fn up_to(end: usize) -> Vec<usize> {
    (0..end).collect()
}

#[test]
fn a_groups_messages_go_to_the_members_that_are_there() {
    let mut lab = Lab::new("");
    lab.register("gone", "$share/g/t");
    let (mut writer, mut first) = (lab.connect(&clean("writer")), lab.connect(&login("first")));
    assert_eq!(lab.subscribe(&mut first, "$share/g/t", Qos::ExactlyOnce), 1);
    (0..50).for_each(|number| assert_eq!(lab.publish(&mut writer, &numbered("t", number, 1)), Some(0)));
    assert!(lab.message(&mut first).is_some());
    lab.leave(first);
    lab.wait(Duration::from_secs(60));
    lab.crash();
    let mut second = lab.connect(&clean("second"));
    lab.subscribe(&mut second, "$share/g/t", Qos::AtLeastOnce);
    assert_eq!(lab.numbers(&mut second), up_to(50));
    assert_eq!(lab.numbers_of("gone"), up_to(0));
}

#[test]
fn members_take_turns_and_inherit_what_another_has_not_acknowledged() {
    let mut lab = Lab::new("");
    let [mut writer, mut a, mut b] = ["writer", "a", "b"].map(|name| lab.connect(&clean(name)));
    [&mut a, &mut b].into_iter().for_each(|member| _ = lab.subscribe(member, "$share/g/#", Qos::AtLeastOnce));
    (0..4).for_each(|number| _ = lab.publish(&mut writer, &numbered("t", number, 1)));
    assert_eq!(lab.numbers(&mut b), [1, 3]);
    lab.leave(a);
    assert_eq!(lab.numbers(&mut b), [0, 2]);
}

#[test]
fn a_subscription_gets_more_retained_messages_than_a_queue_holds() {
    let mut lab = Lab::new("max_queued_messages 5");
    let [mut writer, mut reader] = ["writer", "reader"].map(|name| lab.connect(&clean(name)));
    for number in 0..300 {
        lab.publish(&mut writer, &Message { retain: true, ..numbered(&format!("t/{number:03}"), number, 1) });
    }
    lab.subscribe(&mut reader, "t/+", Qos::AtLeastOnce);
    assert_eq!(lab.numbers(&mut reader), up_to(300));
}

#[test]
fn a_silent_client_is_disconnected_and_its_will_is_published() {
    let (mut lab, will) = (Lab::new(""), numbered("will", 7, 1));
    let mut reader = lab.connect(&clean("reader"));
    lab.subscribe(&mut reader, "will", Qos::AtLeastOnce);
    lab.connect(&Connect { keep_alive: 10, will: Some(&will), ..clean("silent") });
    lab.wait(Duration::from_secs(14));
    assert_eq!(lab.numbers(&mut reader), up_to(0));
    lab.wait(Duration::from_secs(2));
    assert_eq!(lab.numbers(&mut reader), [7]);
}

#[test]
fn only_a_client_that_asks_gets_the_times_at_which_queued_messages_have_arrived() {
    let mut lab = Lab::new("");
    lab.register("plain", "t");
    lab.register("asking", "t");
    let mut writer = lab.connect(&login("writer"));
    for number in 0..2 {
        lab.wait(Duration::from_secs(60));
        lab.publish(&mut writer, &numbered("t", number, 1));
    }
    lab.crash();
    let mut plain = lab.connect(&login("plain"));
    assert_eq!(lab.message(&mut plain).unwrap().0.properties.user, []);

    let mut asking =
        Peer { id: lab.broker.accept(0, PEER).unwrap(), version: Version::V5, input: Vec::new(), last_id: 0 };
    let property = (sampan_mqtt_wire::ARRIVAL_TIME.to_owned(), String::new());
    lab.send(&asking, &Packet::connect_with(&login("asking"), &[property]).unwrap());
    let seconds = [(); 2].map(|()| lab.message(&mut asking).unwrap().0.arrival_time().unwrap().as_secs());
    assert_eq!(seconds, [60, 120]);
}
