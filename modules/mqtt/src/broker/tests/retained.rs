//! The retained messages on both sides of a bridge, through outages and restarts.

use super::bridge::{SECOND, answer, serve};
use super::*;

struct Site {
    lab: Lab,
    device: Peer,
}

fn site(lines: &str) -> Site {
    let mut lab = Lab::new(&format!("connection cloud\naddress remote\nnotifications false\n{lines}"));
    let device = lab.connect(&clean("device"));
    Site { lab, device }
}

fn state(topic: &str, payload: &str, qos: Qos) -> Message {
    Message { qos, retain: true, ..Message::new(topic, payload) }
}

fn describe(message: &Message) -> String {
    let sign = if message.retain { '=' } else { ':' };
    format!("{}{sign}{}", message.topic, str::from_utf8(&message.payload).unwrap())
}

impl Site {
    fn set(&mut self, topic: &str, payload: &str, qos: Qos) {
        self.lab.publish(&mut self.device, &state(topic, payload, qos));
    }

    /// Lets the bridge resume its session at a remote broker that has these retained messages.
    fn link(&mut self, retained: &[(&str, &str)]) -> Peer {
        let (remote, _) = answer(&mut self.lab);
        self.lab.send(&remote, &Packet::new(kind::CONNACK, &[1, 0]));
        self.lab.wait(SECOND);
        self.lab.send(&remote, &Packet::new(kind::SUBACK, &[0, 1, 1]));
        for (topic, payload) in retained {
            let message = state(topic, payload, Qos::AtMostOnce);
            self.lab.send(&remote, &Packet::publish(Version::V311, &message, 0).unwrap());
        }
        remote
    }

    /// What the remote broker gets within some seconds.
    fn sent(&mut self, remote: &mut Peer, seconds: u32) -> Vec<String> {
        let mut all = Vec::new();
        for _ in 0..seconds {
            while let Some(packet) = self.lab.next(remote) {
                if packet.kind == kind::PINGREQ {
                    self.lab.send(remote, &Packet::new(kind::PINGRESP, &[]));
                } else if packet.kind == kind::PUBLISH {
                    let (message, id) = packet.message(Version::V311).unwrap();
                    all.push(describe(&message));
                    if id > 0 {
                        self.lab.acknowledge(remote, kind::PUBACK, id);
                    }
                }
            }
            self.lab.wait(SECOND);
        }
        all
    }

    fn retained(&mut self) -> Vec<String> {
        let mut reader = self.lab.connect(&clean("reader"));
        self.lab.subscribe(&mut reader, "#", Qos::AtMostOnce);
        self.lab.drain(&mut reader).iter().map(describe).collect()
    }
}

#[test]
fn each_connection_brings_the_present_state_once_and_behind_the_backlog() {
    let mut site = site("topic # out 1\ntopic a out 1");
    site.set("a", "1", Qos::AtLeastOnce);
    site.set("a", "2", Qos::AtMostOnce);
    site.set("b", "1", Qos::AtLeastOnce);
    let mut remote = site.link(&[]);
    assert_eq!(site.sent(&mut remote, 5), ["a=1", "b=1", "a=2"]);
    site.lab.leave(remote);
    let mut remote = site.link(&[]);
    assert_eq!(site.sent(&mut remote, 5), ["a=2", "b=1"]);
}

#[test]
fn a_removal_of_qos_0_arrives_after_an_outage_and_a_power_cut() {
    let mut site = site("topic # out 0");
    site.set("a", "1", Qos::AtLeastOnce);
    site.set("a", "", Qos::AtMostOnce);
    site.lab.crash();
    let mut remote = site.link(&[]);
    assert_eq!(site.sent(&mut remote, 5), ["a="]);
}

#[test]
fn a_removal_is_repeated_only_if_it_went_into_a_dead_connection() {
    let mut site = site("topic # out 1");
    let mut remote = site.link(&[]);
    site.set("a", "1", Qos::AtMostOnce);
    site.set("a", "", Qos::AtMostOnce);
    for expected in [&["a="][..], &[]] {
        site.lab.leave(remote);
        remote = site.link(&[]);
        assert_eq!(site.sent(&mut remote, 5), expected);
    }
}

#[test]
fn a_state_of_qos_0_does_not_pass_the_backlog_as_other_messages_do() {
    let mut site = site("topic # out 1\nmax_inflight_messages 1");
    for payload in ["1", "2", "3"] {
        site.set("a", payload, Qos::AtLeastOnce);
    }
    let mut remote = site.link(&[]);
    site.set("a", "4", Qos::AtMostOnce);
    site.lab.publish(&mut site.device, &Message { qos: Qos::AtMostOnce, ..Message::new("live", "1") });
    assert_eq!(site.sent(&mut remote, 5), ["a=1", "live:1", "a=2", "a=3", "a=4"]);
}

#[test]
fn of_a_two_way_topic_the_side_that_has_changed_wins() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        let mut site = site("topic # both 1");
        let mut remote = site.link(&[]);
        for topic in ["both", "here", "neither", "removed", "there"] {
            site.set(topic, "old", qos);
        }
        site.sent(&mut remote, 5);
        site.lab.leave(remote);
        site.set("both", "mine", qos);
        site.set("here", "mine", qos);
        site.set("removed", "", qos);
        let mut watcher = site.lab.connect(&clean("watcher"));
        site.lab.subscribe(&mut watcher, "#", Qos::AtMostOnce);
        site.lab.drain(&mut watcher);
        let theirs = [
            ("both", "theirs"),
            ("here", "old"),
            ("neither", "old"),
            ("removed", "old"),
            ("there", "theirs"),
        ];
        let mut remote = site.link(&theirs);
        assert_eq!(site.sent(&mut remote, 5), ["both=mine", "here=mine", "removed=", "both=mine"]);
        assert_eq!(site.retained(), ["both=mine", "here=mine", "neither=old", "there=theirs"]);
        let seen: Vec<_> = site.lab.drain(&mut watcher).iter().map(describe).collect();
        assert_eq!(seen, ["both:theirs", "there:theirs"]);
    }
}

#[test]
fn a_change_of_a_two_way_topic_still_wins_after_a_restart() {
    let mut site = site("topic # both 1");
    site.set("a", "1", Qos::AtMostOnce);
    site.set("a", "2", Qos::AtMostOnce);
    site.lab.wait(15 * SECOND);
    site.lab.crash();
    let mut remote = site.link(&[("a", "0")]);
    assert_eq!(site.sent(&mut remote, 5).last().unwrap(), "a=2");
    assert_eq!(site.retained(), ["a=2"]);
}

#[test]
fn a_state_that_a_full_queue_has_missed_follows_later() {
    let mut site = site("topic # out 1\nmax_inflight_messages 1\nmax_queued_messages 1");
    let mut remote = site.link(&[]);
    for payload in ["1", "2", "3", "4"] {
        site.set("a", payload, Qos::AtLeastOnce);
    }
    assert_eq!(site.sent(&mut remote, 15), ["a=1", "a=2", "a=4"]);
}

#[test]
fn a_late_rejected_message_does_not_replace_a_newer_state() {
    let mut site = site("topic # out 1");
    for payload in ["bad", "1", "2"] {
        site.set("a", payload, Qos::AtLeastOnce);
    }
    serve(&mut site.lab, 200 * SECOND, |message| message.payload == b"bad");
    let taken = serve(&mut site.lab, Duration::from_mins(20), |_| false);
    assert!(taken.iter().any(|message| describe(message) == "a:bad"));
    assert_eq!(taken.iter().rfind(|message| message.retain).map(describe).unwrap(), "a=2");
}

#[test]
fn a_forbidden_retained_message_neither_costs_every_connection_nor_fills_the_log() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        let mut site = site("topic # out 1");
        site.set("bad", "1", qos);
        super::bridge::publish_all(&mut site.lab, 0..3, |_| "good");
        let taken = serve(&mut site.lab, Duration::from_hours(3), |message| message.topic == "bad");
        assert!(taken.len() >= 3);
        let connections = site.lab.metric("bridge_connections_total{bridge=\"cloud\"}");
        assert!(connections < 50, "{connections} connections with {qos:?}");
        assert!(site.lab.metric("backlog_messages") <= 2);
    }
}
