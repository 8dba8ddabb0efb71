//! Handlers against a scripted broker: the order of acknowledgements, the node's store, and brokers of the cloud.

use sampan_mqtt_wire::{DUPLICATE, MAX_PACKET_BYTES, Message, Packet, Qos, Version, kind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;

use super::*;

/// The broker's side of a connection.
struct Peer {
    stream: tokio::net::TcpStream,
    input: Vec<u8>,
    version: Version,
    /// The client's CONNECT.
    hello: Vec<u8>,
}

/// A site whose containers subscribe to `in/#` at the listener.
async fn site() -> (Site, TcpListener) {
    let mut site = Site::new(Handler::Sdk);
    site.set("SAMPAN_MQTT_BROKER", &format!("mqtt://{HOST}:{}", site.port));
    site.set("SAMPAN_MQTT_TOPICS", "in/#");
    let listener = TcpListener::bind((HOST, site.port)).await.unwrap();
    (site, listener)
}

async fn accept(listener: &TcpListener) -> tokio::net::TcpStream {
    tokio::time::timeout(TEST_TIMEOUT, listener.accept()).await.expect("the node connects").unwrap().0
}

impl Peer {
    /// Accepts the next connection of this version. `connack`: the packet's body.
    async fn accept(listener: &TcpListener, version: Version, connack: &[u8]) -> Self {
        loop {
            let mut peer =
                Self { stream: accept(listener).await, input: Vec::new(), version, hello: Vec::new() };
            let hello = peer.next().await.unwrap();
            if hello.version() == Some(version) {
                peer.hello = hello.encode();
                peer.send(&Packet::new(kind::CONNACK, connack)).await;
                return peer;
            }
            peer.send(&Packet::new(kind::CONNACK, &[0, 1])).await;
        }
    }

    /// The same with a new session, whose subscription it grants.
    async fn subscribed(listener: &TcpListener, version: Version) -> Self {
        let mut peer = Self::accept(listener, version, &[0, 0, 0][..version as usize - 2]).await;
        peer.grant(1).await;
        peer
    }

    async fn grant(&mut self, qos: u8) {
        let (id, _) = self.expect(kind::SUBSCRIBE).await.filters(self.version).unwrap();
        let body = [&id.to_be_bytes()[..], &[0][..self.version as usize - 4], &[qos]].concat();
        self.send(&Packet::new(kind::SUBACK, &body)).await;
    }

    /// The next packet but for PINGREQ; `None` when the node has closed the connection.
    async fn next(&mut self) -> Option<Packet> {
        loop {
            match Packet::take(&mut self.input, MAX_PACKET_BYTES).unwrap() {
                Some(packet) if packet.kind == kind::PINGREQ => {
                    self.send(&Packet::new(kind::PINGRESP, &[])).await
                }
                Some(packet) => return Some(packet),
                None => {
                    let read = tokio::time::timeout(TEST_TIMEOUT, self.stream.read_buf(&mut self.input));
                    read.await.expect("the node sends a packet").ok().filter(|count| *count > 0)?;
                }
            }
        }
    }

    async fn expect(&mut self, wanted: u8) -> Packet {
        let packet = self.next().await.expect("the connection stays open");
        assert_eq!(packet.kind, wanted, "{packet:?}");
        packet
    }

    async fn send(&mut self, packet: &Packet) {
        self.stream.write_all(&packet.encode()).await.unwrap();
    }

    async fn publish(&mut self, id: u16, topic: &str, payload: &str) {
        self.send(&Packet::publish(self.version, &Message::new(topic, payload), id).unwrap()).await;
    }

    async fn acknowledged(&mut self, ids: impl IntoIterator<Item = u16>) {
        for id in ids {
            assert_eq!(self.expect(kind::PUBACK).await.acknowledgement(self.version), Some((id, 0)));
        }
    }
}

#[tokio::test]
async fn bad_and_slow_messages_hold_up_no_others_and_survive_a_kill_while_acknowledgements_keep_their_order()
{
    let (mut site, listener) = site().await;
    site.config.resources.memory_limit_bytes = Some(256 << 20);
    for (version, pod) in [(Version::V5, "new"), (Version::V311, "old")] {
        let id = site.start(pod).await;
        let mut peer = Peer::subscribed(&listener, version).await;
        peer.publish(1, "in/slow", &format!("awaits {pod}")).await;
        for id in 2..=60 {
            let (topic, payload) =
                if id <= 21 { ("in/bad", format!("needs {pod}")) } else { ("in/good", id.to_string()) };
            peer.publish(id, topic, &payload).await;
        }
        peer.publish(61, "in/slow", "behind").await;
        peer.acknowledged(1..=61).await;
        site.logs(&id, "handled in/good", 39).await;
        assert!(!site.node.runtime.declares_unready(&id));
        assert_eq!(site.lines(&id, "called in/slow").await.len(), 1);
        site.stop(&id, Duration::ZERO).await;

        site.restart_node();
        site.write(&format!("config/{pod}"), "");
        let id = site.start(pod).await;
        let _peer = Peer::subscribed(&listener, version).await;
        site.logs(&id, "handled in/bad", 20).await;
        site.logs(&id, "handled in/slow", 2).await;
        assert!(site.lines(&id, "handled in/slow").await[1].contains("behind"));
        assert!(site.warning("SessionLost").await.contains("no longer has the session"));
        site.stop(&id, TEST_TIMEOUT).await;
    }
    let sessions = std::fs::read_dir(site.node.path("runtime/messages")).unwrap();
    let files = sessions.map(|session| std::fs::read_dir(session.unwrap().path()).unwrap().count());
    assert_eq!(files.collect::<Vec<_>>(), [1, 1], "only the records are left");
}

#[tokio::test]
async fn a_message_that_cannot_be_stored_is_not_acknowledged_and_the_container_is_not_ready() {
    let (mut site, listener) = site().await;
    std::fs::remove_dir(site.node.path("runtime/messages")).unwrap();
    site.write("runtime/messages", "not a directory");
    let id = site.start("pod").await;
    let mut peer = Peer::subscribed(&listener, Version::V5).await;
    site.ready(&id).await;
    peer.publish(1, "in/a", "fail").await;
    peer.publish(2, "in/b", "good").await;
    until("the container is not ready", async || site.node.runtime.declares_unready(&id)).await;
    site.logs(&id, "error: a message that fails or takes long holds up all others", 1).await;
    assert!(peer.input.is_empty() && peer.stream.try_read(&mut [0]).is_err());
    std::fs::remove_file(site.node.path("runtime/messages")).unwrap();
    peer.acknowledged(1..=2).await;
    site.ready(&id).await;
    site.delete(&id, Succession::Unknown, TEST_TIMEOUT).await;
    assert!(site.warning("MessagesLeft").await.starts_with("the messages that were not handled (1) stay"));
}

#[tokio::test]
async fn a_publish_that_is_never_acknowledged_is_sent_again_on_a_new_connection() {
    let (mut site, listener) = site().await;
    let shared = site.start("shared").await;
    let mut first = Peer::subscribed(&listener, Version::V5).await;
    // With a client ID in its address, a container publishes on a connection of its own.
    let other = TcpListener::bind((HOST, 0)).await.unwrap();
    site.set("SAMPAN_MQTT_BROKER", &format!("mqtt://{}?client_id=sender", other.local_addr().unwrap()));
    let separate = site.start("separate").await;
    let mut trigger = Peer::subscribed(&other, Version::V5).await;
    first.publish(1, "in/a", "publish out/shared").await;
    trigger.publish(1, "in/a", "publish out/separate").await;
    let sender = Peer::accept(&other, Version::V5, &[0, 0, 0]).await;
    assert!(sender.hello.ends_with(b"sender"));
    let resend = async |mut peer: Peer, listener: &TcpListener, is_resumed: u8| {
        let mut dropped = Vec::new();
        while let Some(packet) = peer.next().await {
            dropped.extend((packet.kind == kind::PUBLISH).then(|| packet.message(Version::V5)));
        }
        let mut peer = Peer::accept(listener, Version::V5, &[is_resumed, 0, 0]).await;
        let again = peer.expect(kind::PUBLISH).await;
        assert_eq!(dropped, [again.message(Version::V5)]);
        assert_eq!(again.flags & DUPLICATE, is_resumed * DUPLICATE);
        peer.send(&Packet::new(kind::PUBACK, &again.message(Version::V5).unwrap().1.to_be_bytes())).await;
        peer
    };
    let _peers = tokio::join!(resend(first, &listener, 1), resend(sender, &other, 0));
    for id in [shared, separate] {
        site.logs(&id, "handled", 1).await;
        assert_eq!(site.lines(&id, "called").await.len(), 1);
    }
}

#[tokio::test]
async fn what_a_broker_lacks_gives_an_event_or_a_refusal() {
    let (mut site, listener) = site().await;
    let id = site.start("shortened").await;
    let mut peer = Peer::accept(&listener, Version::V5, &[0, 0, 5, 0x11, 0, 0, 14, 16]).await;
    assert!(site.warning("BrokerLimited").await.contains("keeps a session for 3600 s instead of 2592000 s"));
    peer.grant(0).await;
    assert!(site.warning("BrokerLimited").await.contains("grants only QoS 0"));
    site.ready(&id).await;
    let reading = Message { qos: Qos::AtMostOnce, ..Message::new("in/a", "reading") };
    peer.send(&Packet::publish(Version::V5, &reading, 0).unwrap()).await;
    site.logs(&id, "handled in/a reading", 1).await;
    site.stop(&id, Duration::ZERO).await;

    site.set("SAMPAN_MQTT_GROUP", "all");
    for (property, what) in [(0x28, "has no wildcards"), (0x2a, "has no shared subscriptions")] {
        let id = site.start(&format!("lacking-{property}")).await;
        let mut peer = Peer::accept(&listener, Version::V5, &[0, 0, 2, property, 0]).await;
        assert!(site.warning("BrokerRefused").await.contains(what));
        assert!(site.node.runtime.declares_unready(&id));
        tokio::join!(site.stop(&id, TEST_TIMEOUT), async move { peer.expect(kind::DISCONNECT).await });
    }

    site.set("SAMPAN_MQTT_BROKER", &format!("mqtts://{HOST}:{}", site.port));
    site.set("SAMPAN_MQTT_TLS_DIR", "/etc/config");
    site.write("config/ca.crt", generate_simple_self_signed([HOST.to_owned()]).unwrap().cert.pem());
    for (variable, expected) in [("", None), ("x-amzn-mqtt-ca", Some(vec![&b"x-amzn-mqtt-ca"[..]]))] {
        site.set("SAMPAN_MQTT_ALPN", variable);
        let id = site.start("secure").await;
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), accept(&listener).await).await.unwrap();
        assert_eq!(handshake.client_hello().alpn().map(Iterator::collect), expected);
        site.stop(&id, Duration::ZERO).await;
    }
}

#[tokio::test]
async fn a_handler_gets_its_acknowledgement_behind_more_messages_than_the_node_can_hold() {
    let (mut site, listener) = site().await;
    site.config.resources.memory_limit_bytes = Some(16 << 20);
    std::fs::remove_dir(site.node.path("runtime/messages")).unwrap();
    site.write("runtime/messages", "not a directory");
    let id = site.start("pod").await;
    let mut peer = Peer::subscribed(&listener, Version::V311).await;
    peer.publish(1, "in/a", "publish out").await;
    let (_, own) = peer.expect(kind::PUBLISH).await.message(Version::V311).unwrap();
    let large = "x".repeat(600 << 10);
    for id in 2..=4 {
        peer.publish(id, "in/a", &large).await;
    }
    peer.send(&Packet::new(kind::PUBACK, &own.to_be_bytes())).await;
    site.logs(&id, "handled in/a publish", 1).await;
    // It has skipped the last one, and asks for it by a new connection once it has handled the others.
    let mut acknowledged = Vec::new();
    while let Some(packet) = peer.next().await.filter(|packet| packet.kind == kind::PUBACK) {
        acknowledged.push(packet.acknowledgement(Version::V311).unwrap().0);
    }
    assert_eq!(acknowledged, [1, 2, 3]);
    drop(peer);
    let mut peer = Peer::accept(&listener, Version::V311, &[1, 0]).await;
    let mut packet = Packet::publish(Version::V311, &Message::new("in/a", &*large), 4).unwrap();
    packet.flags |= DUPLICATE;
    peer.send(&packet).await;
    peer.acknowledged(4..=4).await;
    site.logs(&id, "handled in/a x", 3).await;
}

#[tokio::test]
async fn a_call_that_publishes_does_not_wait_until_a_whole_backlog_is_stored() {
    // The store would have room for all of them.
    const BACKLOG: u16 = 4000;
    let (mut site, listener) = site().await;
    let id = site.start("pod").await;
    let mut peer = Peer::subscribed(&listener, Version::V311).await;
    peer.publish(1, "in/a", "publish out").await;
    let (_, own) = peer.expect(kind::PUBLISH).await.message(Version::V311).unwrap();
    for id in 2..=BACKLOG {
        peer.publish(id, "in/a", "x").await;
    }
    peer.send(&Packet::new(kind::PUBACK, &own.to_be_bytes())).await;
    site.logs(&id, "handled in/a publish", 1).await;
    // It has left the later messages to the broker, and ends the connection to get them again.
    let mut acknowledged = 0;
    while let Some(packet) = peer.next().await.filter(|packet| packet.kind == kind::PUBACK) {
        acknowledged += 1;
        assert_eq!(packet.acknowledgement(Version::V311).unwrap().0, acknowledged);
        assert!(acknowledged < BACKLOG, "it has stored the whole backlog");
    }
    drop(peer);
    let mut peer = Peer::accept(&listener, Version::V311, &[1, 0]).await;
    let skipped = acknowledged + 1;
    let mut packet = Packet::publish(Version::V311, &Message::new("in/a", "skipped"), skipped).unwrap();
    packet.flags |= DUPLICATE;
    peer.send(&packet).await;
    peer.acknowledged([skipped]).await;
    // The stored messages come first, and the timeout is not meant for thousands of calls.
    for handled in (0..usize::from(acknowledged)).step_by(200) {
        site.logs(&id, "handled in/a", handled).await;
    }
    site.logs(&id, "handled in/a skipped", 1).await;
    // On a slow disk it still stores messages. After a kill, that would go on, and create the test's directory again.
    site.stop(&id, TEST_TIMEOUT).await;
}
