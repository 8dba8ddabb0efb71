//! The session against scripted brokers, with a simulated clock.

use super::*;
use crate::mqtt::{Message, Version, WhenFull};

const DAY: u32 = 86_400;
const SECOND: Duration = Duration::from_secs(1);

struct Rig {
    folder: tempfile::TempDir,
    session: Session,
    now: Now,
    discarded: Vec<String>,
}

/// What a broker does with a message.
enum Reaction {
    Take,
    Close,
    Ignore,
    Refuse(u8),
}

impl Rig {
    fn new(version: Version) -> Self {
        Self::with(|options| options.version = version)
    }

    fn with(change: impl FnOnce(&mut Options)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut options = Options::new("", "test", folder.path());
        change(&mut options);
        let mut rig = Self {
            session: Session::open(options).unwrap(),
            folder,
            now: Now::default(),
            discarded: Vec::new(),
        };
        rig.connect();
        rig
    }

    fn connect(&mut self) {
        self.session.disconnected(self.now);
        self.receive(kind::CONNACK, &[1, 0, 0]).unwrap();
    }

    fn restart(&mut self) {
        self.session = Session::open(self.session.options.clone()).unwrap();
        self.connect();
    }

    fn publish(&mut self, messages: &[Message]) {
        self.session.dispatch.store.publish(messages, self.now.unix).unwrap();
    }

    fn receive(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        if let Some(Event::Discarded(what)) = self.session.receive(&Packet::new(kind, body), self.now)? {
            self.discarded.push(what);
        }
        Ok(())
    }

    fn try_sent(&mut self) -> io::Result<Vec<Packet>> {
        while let Some(Event::Discarded(what)) = self.session.fill(self.now)? {
            self.discarded.push(what);
        }
        self.session.dispatch.flushed();
        Ok(std::iter::from_fn(|| Packet::take(&mut self.session.output, u32::MAX).unwrap()).collect())
    }

    fn sent(&mut self) -> Vec<Packet> {
        self.try_sent().unwrap()
    }

    /// Runs until the outbox is empty or so many rounds have passed, and returns the payloads that the broker has taken.
    fn run(&mut self, rounds: u32, mut broker: impl FnMut(&Message, Duration) -> Reaction) -> Vec<String> {
        let mut taken = Vec::new();
        for _ in 0..rounds {
            if self.round(&mut broker, &mut taken).is_err() {
                self.connect();
            }
        }
        taken
    }

    fn round(
        &mut self,
        broker: &mut impl FnMut(&Message, Duration) -> Reaction,
        taken: &mut Vec<String>,
    ) -> io::Result<()> {
        let packets = self.try_sent()?;
        if packets.is_empty() {
            self.now.running = self.session.next_wakeup().unwrap_or(self.now.running);
        }
        for packet in packets {
            match packet.kind {
                kind::PINGREQ => self.receive(kind::PINGRESP, &[])?,
                kind::PUBREL => self.receive(kind::PUBCOMP, &[0, 1])?,
                _ => {
                    let (message, id) = packet.message(self.session.options.version).unwrap();
                    let ([high, low], reaction) = (id.to_be_bytes(), broker(&message, self.now.running));
                    let response = if message.qos == Qos::ExactlyOnce { kind::PUBREC } else { kind::PUBACK };
                    match reaction {
                        Reaction::Take => {
                            taken.push(String::from_utf8(message.payload).unwrap());
                            self.receive(response, &[high, low])?;
                        }
                        Reaction::Refuse(code) => self.receive(response, &[high, low, code])?,
                        Reaction::Ignore => {}
                        Reaction::Close => {
                            self.session.ended_by_broker(Ending::Closed);
                            return Err(io::ErrorKind::UnexpectedEof.into());
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

/// Messages to these topics, whose payloads are their numbers.
fn numbered<'a>(topics: impl IntoIterator<Item = &'a str>) -> Vec<Message> {
    topics.into_iter().enumerate().map(|(number, topic)| Message::new(topic, number.to_string())).collect()
}

fn distinct(taken: Vec<String>) -> Vec<usize> {
    taken
        .iter()
        .map(|text| text.parse().unwrap())
        .collect::<std::collections::BTreeSet<_>>()
        .into_iter()
        .collect()
}

#[test]
fn days_in_the_outbox_count_against_a_messages_expiry() {
    let mut rig = Rig::new(Version::V5);
    for expiry in [Some(DAY), Some(14 * DAY), None] {
        let mut message = Message::new("a", "");
        message.properties.expiry = expiry;
        rig.publish(&[message]);
    }
    rig.restart();
    rig.now.unix = (10 * DAY).into();
    let left = |packet: &Packet| packet.message(Version::V5).unwrap().0.properties.expiry;
    assert_eq!(rig.sent().iter().map(left).collect::<Vec<_>>(), [Some(4 * DAY), None]);
    assert_eq!(rig.discarded, ["a message to a: it has expired"]);
}

#[test]
fn only_unacknowledged_messages_are_repeated_and_with_their_identifiers() {
    let mut rig = Rig::new(Version::V5);
    // This broker takes ten messages at a time.
    rig.session.disconnected(rig.now);
    rig.receive(kind::CONNACK, &[1, 0, 3, 0x21, 0, 10]).unwrap();
    rig.publish(&numbered(["a"; 11]));
    let first = rig.sent();
    assert_eq!(first.len(), 10);
    rig.receive(kind::PUBACK, &[0x80, 0]).unwrap();
    rig.receive(kind::PUBACK, &[0x80, 2]).unwrap();
    assert!(rig.receive(kind::PUBACK, &[0x80, 1, 0x97]).is_err());
    rig.connect();
    let mut second = Vec::new();
    for _ in 0..20 {
        rig.now.running += SECOND / 10;
        second.extend(rig.sent());
    }
    assert_eq!(second[0].message(Version::V5), first[1].message(Version::V5));
    assert_eq!(second[1].message(Version::V5), first[3].message(Version::V5));
    assert_eq!((second[7].flags, second[8].flags), (2 | wire::DUPLICATE, 2));
}

#[test]
fn a_broker_that_takes_no_message_makes_the_client_give_up_none() {
    let troubles: [fn() -> Reaction; 4] =
        [|| Reaction::Close, || Reaction::Ignore, || Reaction::Refuse(0x97), || Reaction::Refuse(0x80)];
    for trouble in troubles {
        let mut rig = Rig::new(Version::V5);
        rig.publish(&numbered(["a", "b", "a", "c"]));
        for _ in 0..4 {
            assert!(rig.run(500, |_, _| trouble()).is_empty());
            rig.restart();
        }
        let taken = rig.run(50, |_, _| Reaction::Take);
        assert!(taken.ends_with(&["0", "1", "2", "3"].map(String::from)), "{taken:?}");
        assert_eq!((rig.discarded.len(), rig.session.backlog()), (0, 0));
    }
}

#[test]
fn a_broker_that_closes_each_connection_gets_one_unacknowledged_message_on_each() {
    let mut rig = Rig::new(Version::V311);
    rig.session.ended_by_broker(Ending::Closed);
    rig.connect();
    let messages = numbered(["a"; 30]).into_iter().map(|message| Message { qos: Qos::AtMostOnce, ..message });
    rig.publish(&messages.collect::<Vec<_>>());
    rig.run(6, |_, _| Reaction::Close);
    assert_eq!(distinct(rig.run(10, |_, _| Reaction::Take)), (3..30).collect::<Vec<_>>());
}

#[test]
fn rejected_messages_are_set_aside_and_hold_up_no_other() {
    let symptoms: [fn() -> Reaction; 5] = [
        || Reaction::Close,
        || Reaction::Ignore,
        || Reaction::Refuse(0x83),
        || Reaction::Refuse(0x87),
        || Reaction::Refuse(0x90),
    ];
    let topics = ["bad", "bad", "worse", "good", "bad", "good", "good", "worse", "good"];
    for symptom in symptoms {
        let mut rig = Rig::new(Version::V5);
        rig.publish(&numbered(topics));
        let taken =
            rig.run(1000, |message, _| if message.topic == "good" { Reaction::Take } else { symptom() });
        assert_eq!(distinct(taken), [3, 5, 6, 8]);
        assert_eq!((rig.discarded.len(), rig.session.backlog()), (5, 0));
        rig.restart();
        assert_eq!(rig.session.dispatch.store.retry_rejected().unwrap(), 5);
        assert_eq!(rig.run(20, |_, _| Reaction::Take), ["0", "1", "2", "4", "7"]);
        assert_eq!(rig.session.dispatch.store.rejected_bytes(), 0);
    }
}

#[test]
fn a_message_gives_way_at_last_to_others_that_cannot_be_probes() {
    let mut rig = Rig::new(Version::V311);
    let messages =
        numbered(["bad", "good"]).into_iter().map(|message| Message { qos: Qos::ExactlyOnce, ..message });
    rig.publish(&messages.collect::<Vec<_>>());
    let broker =
        |message: &Message, _| if message.topic == "good" { Reaction::Take } else { Reaction::Close };
    assert!(rig.run(100, broker).is_empty());
    assert_eq!(rig.run(100, broker), ["1"]);
    assert!(rig.session.dispatch.store.rejected_bytes() > 0);
}

#[test]
fn messages_that_gave_way_without_proof_return_when_the_broker_recovers() {
    let mut rig = Rig::new(Version::V311);
    let messages = numbered(["a"; 3]).into_iter().map(|message| Message { qos: Qos::ExactlyOnce, ..message });
    rig.publish(&messages.collect::<Vec<_>>());
    rig.run(1000, |_, _| Reaction::Close);
    assert_eq!(rig.discarded.len(), 2);
    rig.restart();
    assert_eq!(rig.run(50, |_, _| Reaction::Take), ["2", "0", "1"]);
    assert_eq!((rig.session.backlog(), rig.session.dispatch.store.rejected_bytes()), (0, 0));
}

#[test]
fn a_message_that_fails_its_trial_and_cannot_be_set_aside_goes_to_the_end_even_of_a_full_outbox() {
    let mut rig = Rig::with(|options| options.outbox_bytes = 80);
    std::fs::write(rig.folder.path().join("rejected"), "a file in the directory's place").unwrap();
    rig.publish(&numbered(["a", "b", "b"]));
    assert!(rig.session.dispatch.store.publish(&numbered(["a"]), 0).is_err());
    let broker = |message: &Message, _| if message.topic == "b" { Reaction::Take } else { Reaction::Close };
    assert_eq!(rig.run(500, broker), ["1", "2"]);
    rig.restart();
    assert_eq!(rig.run(50, |_, _| Reaction::Take), ["0"]);
}

#[test]
fn a_ping_follows_a_message_whose_acknowledgement_is_late() {
    let mut rig = Rig::new(Version::V311);
    rig.publish(&numbered(["a"]));
    rig.sent();
    rig.now.running += 5 * SECOND;
    rig.publish(&numbered(["a"]));
    assert_eq!(
        rig.sent().iter().map(|packet| packet.kind).collect::<Vec<_>>(),
        [kind::PINGREQ, kind::PUBLISH]
    );
}

#[test]
fn a_message_that_a_policy_forbids_stays_if_it_cannot_be_set_aside() {
    let mut rig = Rig::new(Version::V5);
    std::fs::write(rig.folder.path().join("rejected"), "a file in the directory's place").unwrap();
    rig.publish(&numbered(["a"; 3]));
    rig.run(300, |_, _| Reaction::Refuse(0x87));
    rig.run(300, |_, _| Reaction::Refuse(0x90));
    assert_eq!(distinct(rig.run(50, |_, _| Reaction::Take)), [0, 1, 2]);
    rig.publish(&numbered(["a"]));
    rig.run(5, |_, _| Reaction::Refuse(0x99));
    assert!(
        matches!(&rig.discarded[..], [what] if what.contains("could not be set aside")),
        "{:?}",
        rig.discarded
    );
}

#[test]
fn the_rate_adapts_to_a_broker_that_drops_what_exceeds_its_limit() {
    for (version, window) in [(Version::V311, 10), (Version::V5, 256)] {
        let mut rig = Rig::new(version);
        rig.publish(&numbered(["a"; 2000]));
        let (mut second, mut count, mut dropped) = (0, 0, 0);
        let taken = rig.run(8000, |_, now| {
            (second, count) = (now.as_secs(), if now.as_secs() == second { count + 1 } else { 1 });
            dropped += u32::from(count > 100);
            if count > 100 { Reaction::Ignore } else { Reaction::Take }
        });
        assert_eq!(taken, (0..2000).map(|number| number.to_string()).collect::<Vec<_>>());
        // One window is lost and repeated, before the rate is known.
        assert_eq!((dropped, rig.discarded.len()), (window, 0));
        assert!(rig.now.running < 40 * SECOND);
    }
}

#[test]
fn nothing_is_repeated_while_it_is_on_its_way_over_a_slow_link() {
    let mut rig = Rig::new(Version::V311);
    rig.publish(&numbered(["a"]));
    assert_eq!(rig.sent().len(), 1);
    rig.now.running += 5 * SECOND;
    assert_eq!(rig.sent(), [Packet::new(kind::PINGREQ, &[])]);
    rig.now.running += 50 * SECOND;
    assert_eq!((rig.sent(), rig.session.next_wakeup()), (Vec::new(), None));
    rig.receive(kind::PINGRESP, &[]).unwrap();
    assert_eq!(rig.sent(), []);
    rig.now.running += SECOND;
    assert_eq!(rig.sent()[0].flags, 2 | wire::DUPLICATE);
}

#[test]
fn dropping_messages_in_flight_releases_their_identifier() {
    let mut rig =
        Rig::with(|options| (options.outbox_bytes, options.when_full) = (100, WhenFull::DropOldest));
    let messages: Vec<_> =
        numbered(["a"; 5]).into_iter().map(|message| Message { qos: Qos::ExactlyOnce, ..message }).collect();
    rig.publish(&messages[..1]);
    assert_eq!(rig.sent().len(), 1);
    messages[1..].chunks(1).for_each(|message| rig.publish(message));
    rig.connect();
    assert_eq!(rig.sent(), [Packet::new(kind::PUBREL, &[0, 1])]);
    rig.receive(kind::PUBCOMP, &[0, 1]).unwrap();
    assert_eq!(rig.run(20, |_, _| Reaction::Take), ["1", "2", "3", "4"]);
}

#[test]
fn exactly_once_holds_across_restarts_and_for_repeated_deliveries() {
    let message = Message { qos: Qos::ExactlyOnce, ..Message::new("a", "1") };
    let publish = Packet::publish(Version::V5, &message, 1).unwrap();
    let mut rig = Rig::new(Version::V5);
    rig.publish(&[message.clone(), message]);
    assert_eq!(rig.sent(), std::slice::from_ref(&publish));
    rig.receive(kind::PUBREC, &[0, 1]).unwrap();
    rig.restart();
    assert_eq!(rig.sent(), [Packet::new(kind::PUBREL, &[0, 1])]);
    rig.receive(kind::PUBCOMP, &[0, 1]).unwrap();
    assert_eq!(rig.sent(), std::slice::from_ref(&publish));

    let packets = [&publish, &publish, &Packet::new(kind::PUBREL, &[0, 1]), &publish];
    let is_new = packets.map(|packet| rig.session.receive(packet, rig.now).unwrap().is_some());
    assert_eq!(is_new, [true, false, false, true]);
    // The program has not handled it.
    rig.connect();
    assert!(rig.session.receive(&publish, rig.now).unwrap().is_some());
}

#[test]
fn acknowledgements_leave_in_the_order_of_arrival() {
    let mut rig = Rig::new(Version::V311);
    let deliveries =
        [(7, Qos::AtLeastOnce), (3, Qos::ExactlyOnce), (5, Qos::AtLeastOnce)].map(|(id, qos)| {
            let publish =
                Packet::publish(Version::V311, &Message { qos, ..Message::new("a", "") }, id).unwrap();
            rig.session.receive(&publish, rig.now).unwrap();
            rig.session.inbox.last
        });
    rig.session.inbox.handled(deliveries[1]);
    assert_eq!(rig.sent(), []);
    rig.session.inbox.handled(deliveries[0]);
    assert_eq!(rig.sent(), [Packet::new(kind::PUBACK, &[0, 7]), Packet::new(kind::PUBREC, &[0, 3])]);
    rig.connect();
    rig.session.inbox.handled(deliveries[2]);
    assert_eq!(rig.sent(), []);
}

#[test]
fn a_refused_login_differs_from_an_unavailable_broker() {
    use crate::problems::Cause;
    for (version, code, cause) in [
        (Version::V311, 5, Some(Cause::Settings)),
        (Version::V311, 3, None),
        (Version::V5, 0x80, Some(Cause::Peer)),
        (Version::V5, 0x86, Some(Cause::Settings)),
        (Version::V5, 0x89, None),
        (Version::V5, 0x97, None),
        (Version::V5, 0x9f, None),
    ] {
        let mut rig = Rig::new(version);
        rig.session.disconnected(rig.now);
        let error = rig.receive(kind::CONNACK, &[0, code, 0]).unwrap_err();
        assert_eq!(refusal::refusal_cause(&error), cause, "{code}");
    }
}

#[test]
fn a_filter_is_refused_until_it_is_requested_again() {
    let mut rig = Rig::new(Version::V311);
    rig.session.set_filter("a", Some(Qos::AtLeastOnce)).unwrap();
    let [high, low] = rig.sent()[0].filters(Version::V311).unwrap().0.to_be_bytes();
    rig.receive(kind::SUBACK, &[high, low, 0x80]).unwrap();
    assert!(rig.session.subscriptions.is_refused("a"));
    rig.connect();
    assert!(!rig.session.subscriptions.is_refused("a"));
}

#[test]
fn retain_as_published_is_requested_only_with_mqtt_5() {
    for (version, options) in [(Version::V5, 9), (Version::V311, 1)] {
        let mut rig = Rig::new(version);
        rig.session.retains_as_published = true;
        rig.session.set_filter("a", Some(Qos::AtLeastOnce)).unwrap();
        assert_eq!(rig.sent()[0].encode().last(), Some(&options));
    }
}

#[test]
fn a_forbidden_topic_costs_few_connections_and_its_messages_return_when_it_is_permitted() {
    let mut rig = Rig::new(Version::V311);
    rig.publish(&numbered((0..200).map(|number| ["bad", "good"][number % 2])));
    let mut failures = 0;
    let taken = rig.run(200, |message, _| {
        failures += u32::from(message.topic == "bad");
        if message.topic == "bad" { Reaction::Close } else { Reaction::Take }
    });
    assert_eq!(distinct(taken), (1..200).step_by(2).collect::<Vec<_>>());
    assert_eq!((rig.discarded.len(), rig.session.backlog()), (100, 0));
    assert!(failures < 10, "{failures}");

    rig.now.running += 60 * SECOND;
    rig.publish(&[Message::new("bad", "200")]);
    let expected = [200].into_iter().chain((0..=200).step_by(2)).map(|number| number.to_string());
    assert_eq!(rig.run(50, |_, _| Reaction::Take), expected.collect::<Vec<_>>());
}

#[test]
fn a_refused_filter_is_requested_again_and_reported_once() {
    let mut rig = Rig::new(Version::V311);
    rig.session.set_filter("a", Some(Qos::AtLeastOnce)).unwrap();
    for code in [0x80, 0x80, 1] {
        let [high, low] = rig.sent()[0].filters(Version::V311).unwrap().0.to_be_bytes();
        rig.receive(kind::SUBACK, &[high, low, code]).unwrap();
        rig.now.running = rig.session.next_wakeup().unwrap_or_default();
    }
    assert_eq!((rig.discarded.len(), rig.session.subscriptions.is_refused("a")), (1, false));
}

#[test]
fn a_broker_that_ignores_exactly_once_messages_and_their_releases_gets_the_others() {
    let mut rig = Rig::new(Version::V311);
    let mut expiring = Message { qos: Qos::ExactlyOnce, ..Message::new("a", "0") };
    expiring.properties.expiry = Some(0);
    rig.publish(&[expiring, Message::new("a", "1")]);
    assert_eq!(rig.sent(), [Packet::new(kind::PUBREL, &[0, 1])]);
    assert_eq!(rig.run(10, |_, _| Reaction::Take), ["1"]);
}
