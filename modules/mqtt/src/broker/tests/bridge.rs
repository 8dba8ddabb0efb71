//! Bridges to remote brokers that behave like those in the cloud.

use super::*;

pub const SECOND: Duration = Duration::from_secs(1);
const V5: &str = "bridge_protocol_version mqttv50\n";

fn bridged(more: &str, count: usize) -> Lab {
    let mut lab = Lab::new(&format!("connection cloud\naddress remote\ntopic # both 2 t/ site/\n{more}"));
    let mut writer = lab.connect(&clean("writer"));
    (0..count).for_each(|number| assert_eq!(lab.publish(&mut writer, &numbered("t/a", number, 1)), Some(0)));
    lab
}

/// Waits for the next connection, and returns whether its CONNECT has the mark of a bridge.
pub fn answer(lab: &mut Lab) -> (Peer, bool) {
    let dial = (0..1000).find_map(|_| lab.broker.next_dial().or_else(|| (lab.wait(SECOND), None).1)).unwrap();
    let mut peer = Peer { id: dial.id, version: Version::V5, input: Vec::new(), last_id: 0 };
    let bytes = lab.next(&mut peer).unwrap().encode();
    let login = Frame::split(&bytes, 999).unwrap().unwrap().login().unwrap();
    (Peer { version: login.version, ..peer }, login.is_bridge)
}

pub fn accept(lab: &mut Lab, properties: &[u8]) -> Peer {
    let (peer, _) = answer(lab);
    let section = if peer.version == Version::V5 {
        [&[properties.len() as u8], properties].concat()
    } else {
        Vec::new()
    };
    lab.send(&peer, &Packet::new(kind::CONNACK, &[&[0, 0], &section[..]].concat()));
    peer
}

#[test]
fn a_backlog_leaves_in_order_at_the_set_rate() {
    let mut lab = bridged("sampan_bridge_rate 10", 50);
    lab.crash();
    let (mut remote, mut all) = (accept(&mut lab, &[]), Vec::new());
    for _ in 0..6 {
        lab.wait(SECOND);
        let messages = lab.drain(&mut remote);
        assert!(messages.len() <= 11 && messages.iter().all(|message| message.topic == "site/a"));
        all.extend(messages.iter().map(number_of));
    }
    assert_eq!(all, up_to(50));
}

#[test]
fn messages_that_are_dropped_above_a_rate_are_sent_again_more_slowly() {
    let (mut lab, mut taken) = (bridged("", 500), std::collections::BTreeSet::new());
    let (mut remote, mut quota) = (accept(&mut lab, &[]), 0);
    for tick in 0..600 {
        quota = if tick % 10 == 0 { 100 } else { quota };
        while let Some((message, id)) = lab.message(&mut remote) {
            if quota > 0 {
                quota -= 1;
                taken.insert(number_of(&message));
                lab.acknowledge(&remote, kind::PUBACK, id);
            }
        }
        lab.send(&remote, &Packet::new(kind::PINGRESP, &[]));
        if lab.broker.output(remote.id).1 {
            lab.leave(remote);
            (remote, quota) = (accept(&mut lab, &[]), 100);
        }
        lab.wait(SECOND / 10);
    }
    assert_eq!((taken.len(), lab.metric("bridge_connections_total{bridge=\"cloud\"}")), (500, 2));
}

#[test]
fn a_broker_that_accepts_and_drops_each_connection_costs_no_message() {
    let mut lab = bridged("", 30);
    for _ in 0..40 {
        let mut remote = accept(&mut lab, &[]);
        assert!(lab.message(&mut remote).is_some());
        lab.leave(remote);
    }
    assert!(lab.now > 600 * SECOND);
    let mut remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), up_to(30));
}

#[test]
fn a_refused_message_is_kept_and_a_missing_permission_holds_up_no_other() {
    for (reason, at_once) in [(0x87, vec![1, 2]), (0x90, vec![1, 2]), (0x97, vec![])] {
        let mut lab = bridged(V5, 3);
        let mut remote = accept(&mut lab, &[0x21, 0, 1]);
        let (_, id) = lab.message(&mut remote).unwrap();
        lab.send(&remote, &Packet::new(kind::PUBACK, &[&id.to_be_bytes()[..], &[reason]].concat()));
        assert_eq!(lab.numbers(&mut remote), at_once);
        lab.wait(31 * SECOND);
        assert_eq!(lab.numbers(&mut remote), if at_once.is_empty() { up_to(3) } else { vec![0] });
    }
}

#[test]
fn the_remote_brokers_limits_are_kept() {
    let mut lab = bridged(V5, 0);
    let mut writer = lab.connect(&clean("writer"));
    lab.publish(&mut writer, &Message { qos: Qos::ExactlyOnce, retain: true, ..numbered("t/a", 0, 1) });
    let mut remote = accept(&mut lab, &[0x24, 1, 0x25, 0]);
    let (message, _) = lab.message(&mut remote).unwrap();
    assert_eq!((message.qos, message.retain), (Qos::AtLeastOnce, false));
}

#[test]
fn a_message_does_not_loop_through_a_broker_that_knows_no_bridges() {
    let mut lab = bridged("", 0);
    let (first, is_marked) = answer(&mut lab);
    lab.send(&first, &Packet::new(kind::CONNACK, &[0, 1]));
    let (mut remote, is_still_marked) = answer(&mut lab);
    assert!(is_marked && !is_still_marked);
    lab.send(&remote, &Packet::new(kind::CONNACK, &[0, 0]));
    let [mut writer, mut reader] = ["writer", "reader"].map(|name| lab.connect(&clean(name)));
    lab.subscribe(&mut reader, "t/#", Qos::AtLeastOnce);
    lab.publish(&mut writer, &numbered("t/a", 0, 1));
    let echo = lab.drain(&mut remote).remove(0);
    assert_eq!(lab.publish(&mut remote, &echo), Some(0));
    assert_eq!(lab.publish(&mut remote, &Message::new("site/a", vec![0; 500_000])), Some(0));
    assert_eq!(lab.publish(&mut remote, &numbered("site/a", 2, 1)), Some(0));
    assert_eq!((lab.numbers(&mut reader), lab.numbers(&mut remote)), (vec![0, 2], up_to(0)));
    assert_eq!(lab.dropped("too_large"), 1);
}

#[test]
fn a_bridge_that_is_removed_for_a_while_keeps_its_backlog() {
    let mut lab = bridged("", 5);
    let config = std::mem::replace(&mut lab.config, OPEN.to_owned());
    lab.crash();
    lab.config = config;
    lab.crash();
    let mut remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), up_to(5));
}

#[test]
fn a_bridge_that_is_renamed_after_a_long_outage_keeps_its_backlog() {
    let mut lab = bridged("sampan_log_size 256Ki\nsampan_abandoned_after 2h", 0);
    let mut writer = lab.connect(&clean("writer"));
    let count = lab.fill(&mut writer, "t/a");
    lab.wait(Duration::from_hours(3));
    lab.broker.stop();
    let config = lab.config.clone();
    lab.config = config.replace("connection cloud", "connection clod");
    lab.crash();
    writer = lab.connect(&clean("writer"));
    lab.fill(&mut writer, "t/a");
    lab.wait(60 * SECOND);
    lab.config = config;
    lab.crash();
    let mut remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), up_to(count));
}

#[test]
fn new_sessions_replace_empty_ones_first_and_never_a_removed_bridge() {
    let mut lab = bridged("", 5);
    lab.register("reader", "u");
    let mut writer = lab.connect(&clean("writer"));
    lab.publish(&mut writer, &numbered("u", 0, 1));
    let config = std::mem::replace(&mut lab.config, OPEN.to_owned());
    lab.crash();
    lab.wait(SECOND);
    let crowd = |lab: &mut Lab, prefix: &str, count: usize| {
        for number in 0..count {
            let (peer, _) = lab.try_connect(&login(&format!("{prefix}{number}")));
            lab.leave(peer);
        }
    };
    crowd(&mut lab, "a", 400);
    lab.wait(Duration::from_hours(25));
    crowd(&mut lab, "b", 10);
    assert_eq!(lab.numbers_of("reader"), [0]);
    crowd(&mut lab, "c", 400);
    assert!(lab.metric("abandoned_sessions_total") > 200);
    lab.config = config;
    lab.crash();
    let mut remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), up_to(5));
}

#[test]
fn a_bridge_goes_on_after_an_overtaken_message_has_left_a_full_log() {
    let mut lab = bridged("sampan_log_size 256Ki\nsampan_log_full drop_oldest", 2);
    let mut remote = accept(&mut lab, &[]);
    let [first, second] = [(); 2].map(|()| lab.message(&mut remote).unwrap().1);
    lab.acknowledge(&remote, kind::PUBACK, second);
    let mut writer = lab.connect(&clean("writer"));
    (2..400).for_each(|number| _ = lab.publish(&mut writer, &numbered("t/a", number, 1000)));
    lab.acknowledge(&remote, kind::PUBACK, first);
    assert_eq!(lab.numbers(&mut remote).last(), Some(&399));
}

#[test]
fn a_mistyped_pattern_costs_the_backlog_only_if_that_is_configured() {
    for (option, kept) in [("", 50), ("sampan_bridge_drop_unselected true", 0)] {
        let mut lab = bridged(option, 50);
        let config = lab.config.clone();
        lab.config = config.replace(" t/ ", " u/ ");
        for number in [100, 101] {
            lab.crash();
            let (mut remote, mut writer) = (accept(&mut lab, &[]), lab.connect(&clean("writer")));
            lab.publish(&mut writer, &numbered("u/a", number, 1));
            assert_eq!(lab.numbers(&mut remote), [number]);
            lab.wait(60 * SECOND);
        }
        lab.config = config;
        lab.crash();
        let mut remote = accept(&mut lab, &[]);
        assert_eq!(lab.numbers(&mut remote), up_to(kept));
    }
}

#[test]
fn a_retained_message_that_a_new_subscription_repeats_is_not_forwarded() {
    let retained = |number| Message { retain: true, ..numbered("site/set", number, 1) };
    for version in ["", V5] {
        let mut lab = bridged(version, 0);
        lab.register("device", "t/#");
        let rounds = [
            (vec![retained(41)], vec![41]),
            (vec![numbered("site/set", 5, 1), retained(41)], vec![5]),
            (vec![retained(41), retained(41)], vec![41]),
            (vec![retained(42), retained(42)], vec![42, 42]),
        ];
        for (sent, forwarded) in rounds {
            let mut remote = accept(&mut lab, &[]);
            assert_eq!(lab.next(&mut remote).unwrap().kind, kind::SUBSCRIBE);
            sent.iter().for_each(|message| assert_eq!(lab.publish(&mut remote, message), Some(0)));
            assert_eq!(lab.numbers_of("device"), forwarded);
            lab.wait(15 * SECOND);
            lab.crash();
        }
        // The remote broker had nothing to repeat, and much later gets the same message again.
        let mut remote = accept(&mut lab, &[]);
        for _ in 0..30 {
            lab.wait(5 * SECOND);
            lab.drain(&mut remote);
            lab.send(&remote, &Packet::new(kind::PINGRESP, &[]));
        }
        assert_eq!(lab.publish(&mut remote, &retained(42)), Some(0));
        assert_eq!(lab.numbers_of("device"), [42]);
    }
}

#[test]
fn a_bridge_whose_remote_session_is_present_subscribes_again_after_its_queued_messages() {
    let mut lab = bridged("", 0);
    let remote = accept(&mut lab, &[]);
    lab.send(&remote, &Packet::new(kind::SUBACK, &[0, 1, 1]));
    lab.leave(remote);
    let (mut remote, _) = answer(&mut lab);
    lab.send(&remote, &Packet::new(kind::CONNACK, &[1, 0]));
    for number in 0..5 {
        assert_eq!(lab.publish(&mut remote, &numbered("site/a", number, 1)), Some(0));
        lab.wait(SECOND);
    }
    assert!(lab.next(&mut remote).is_none());
    lab.wait(SECOND);
    assert_eq!(lab.next(&mut remote).unwrap().kind, kind::SUBSCRIBE);
}

#[test]
fn clients_get_a_deferred_message_only_when_the_bridge_or_the_disk_has_it() {
    let mut lab = Lab::new("sampan_write_delay_ms 500\nconnection cloud\naddress remote\ntopic t out 1");
    let mut remote = accept(&mut lab, &[]);
    lab.drain(&mut remote);
    let [mut writer, mut reader] = ["writer", "reader"].map(|name| lab.connect(&clean(name)));
    lab.subscribe(&mut reader, "t", Qos::AtLeastOnce);
    assert_eq!((lab.publish(&mut writer, &numbered("t", 0, 1)), lab.next(&mut reader)), (None, None));
    assert_eq!((lab.numbers(&mut remote), lab.numbers(&mut reader)), (vec![0], vec![0]));
    assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
    assert_eq!((lab.publish(&mut writer, &numbered("t", 1, 1)), lab.next(&mut reader)), (None, None));
    lab.wait(SECOND);
    assert_eq!(lab.numbers(&mut reader), [1]);
    lab.crash();
    remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), [1]);
}

/// Serves a bridge for a time as a broker of MQTT 3.1.1 that closes the connection at some messages. Returns those that it
/// has taken.
pub fn serve(lab: &mut Lab, time: Duration, rejects: impl Fn(&Message) -> bool) -> Vec<Message> {
    let end = lab.now + time;
    let mut taken = Vec::new();
    while lab.now < end {
        let mut remote = accept(lab, &[]);
        while lab.now < end && !lab.broker.output(remote.id).1 {
            let Some(packet) = lab.next(&mut remote) else {
                lab.wait(SECOND);
                continue;
            };
            match (packet.kind, packet.message(Version::V311)) {
                (kind::PUBLISH, Some((message, _))) if rejects(&message) => break,
                (kind::PUBLISH, Some((message, id))) => {
                    lab.acknowledge(&remote, kind::PUBACK, id);
                    taken.push(message);
                }
                (kind::PINGREQ, _) => lab.send(&remote, &Packet::new(kind::PINGRESP, &[])),
                _ => {}
            }
        }
        // The end of the time is not the remote broker's doing.
        if lab.now >= end {
            lab.broker.close(remote.id, super::super::Ending::gone());
        }
        lab.leave(remote);
    }
    taken
}

/// Publishes numbered messages, each to the topic that its number selects.
pub fn publish_all(lab: &mut Lab, numbers: std::ops::Range<usize>, topic: impl Fn(usize) -> &'static str) {
    let mut writer = lab.connect(&clean("writer"));
    for number in numbers {
        assert_eq!(lab.publish(&mut writer, &numbered(topic(number), number, 8)), Some(0));
    }
    lab.leave(writer);
}

/// The numbers in the order of their last arrival: a probe may come early, and then again in its place.
fn last_arrivals(messages: &[Message]) -> Vec<usize> {
    let mut seen = std::collections::BTreeSet::new();
    let mut numbers: Vec<_> =
        messages.iter().rev().map(number_of).filter(|number| seen.insert(*number)).collect();
    numbers.reverse();
    numbers
}

#[test]
fn thousands_of_messages_of_a_forbidden_topic_hold_up_no_other_and_follow_in_order_once_it_is_permitted() {
    let connections = |lab: &Lab| lab.metric("bridge_connections_total{bridge=\"cloud\"}");
    let is_forbidden = |message: &Message| message.topic == "site/bad";
    let mut lab = bridged("", 0);
    publish_all(&mut lab, 0..2500, |_| "t/bad");
    publish_all(&mut lab, 2500..2700, |number| if number % 2 == 0 { "t/good" } else { "t/bad" });
    let taken = serve(&mut lab, 300 * SECOND, is_forbidden);
    assert_eq!(last_arrivals(&taken), (2500..2700).step_by(2).collect::<Vec<_>>());
    assert_eq!(lab.metric("queue_messages{kind=\"bridge\",name=\"cloud (rejected)\"}"), 2600);
    assert_eq!(lab.metric("queue_messages{kind=\"bridge\",name=\"cloud\"}"), 0);

    lab.crash();
    publish_all(&mut lab, 2700..2710, |number| if number % 2 == 0 { "t/good" } else { "t/bad" });
    let taken = serve(&mut lab, Duration::from_hours(2), is_forbidden);
    assert_eq!(last_arrivals(&taken), (2700..2710).step_by(2).collect::<Vec<_>>());
    assert!(connections(&lab) < 40, "{} connections", connections(&lab));

    let taken = serve(&mut lab, Duration::from_mins(16), |_| false);
    assert_eq!(last_arrivals(&taken), (0..2500).chain((2501..2710).step_by(2)).collect::<Vec<_>>());
    assert_eq!(lab.metric("backlog_messages"), 0);
}

#[test]
fn single_bad_messages_of_a_topic_are_kept_or_dropped_as_configured_while_the_others_go_on() {
    for (option, kept) in [("", 3), ("sampan_bridge_drop_rejected true", 0)] {
        let mut lab = bridged(option, 40);
        let taken =
            serve(&mut lab, Duration::from_hours(1), |message| [5, 6, 30].contains(&number_of(message)));
        let good: Vec<_> = (0..40).filter(|number| ![5, 6, 30].contains(number)).collect();
        assert_eq!(last_arrivals(&taken), good);
        assert_eq!((lab.metric("backlog_messages"), lab.dropped("invalid")), (kept, 3 - kept));
    }
}

#[test]
fn a_power_cut_while_messages_are_set_aside_loses_none() {
    for seconds in 1..40 {
        let mut lab = bridged("", 0);
        publish_all(&mut lab, 0..20, |number| if number % 2 == 0 { "t/bad" } else { "t/good" });
        let mut taken = serve(&mut lab, seconds * SECOND, |message| message.topic == "site/bad");
        lab.crash();
        taken.extend(serve(&mut lab, 60 * SECOND, |_| false));
        let mut numbers = last_arrivals(&taken);
        numbers.sort_unstable();
        assert_eq!(numbers, up_to(20), "after {seconds} seconds");
    }
}

#[test]
fn a_message_that_is_larger_than_the_remote_broker_announces_waits_for_a_higher_limit() {
    let mut lab = bridged(V5, 0);
    let mut writer = lab.connect(&clean("writer"));
    lab.publish(&mut writer, &numbered("t/a", 0, 300));
    lab.publish(&mut writer, &numbered("t/a", 1, 1));
    let mut remote = accept(&mut lab, &[0x27, 0, 0, 0, 200]);
    assert_eq!(lab.numbers(&mut remote), [1]);
    lab.wait(15 * SECOND);
    lab.crash();
    remote = accept(&mut lab, &[]);
    assert_eq!(lab.numbers(&mut remote), [0]);
}

#[test]
fn a_good_message_that_was_set_aside_behind_bad_ones_of_a_quiet_topic_gets_its_turn() {
    let mut lab = bridged("", 0);
    publish_all(&mut lab, 0..8, |number| if number < 5 { "t/alarm" } else { "t/good" });
    let taken = serve(&mut lab, Duration::from_hours(2), |message| number_of(message) < 4);
    assert_eq!(last_arrivals(&taken), [5, 6, 7, 4]);
}

#[test]
fn the_limit_of_a_queue_applies_to_rejected_messages_apart_from_the_others() {
    let mut lab =
        Lab::new("max_queued_messages 10\nconnection cloud\naddress remote\ntopic # out 1 t/ site/");
    for start in [0, 10, 20] {
        publish_all(&mut lab, start..start + 10, |number| if number % 10 < 9 { "t/bad" } else { "t/good" });
        let taken = serve(&mut lab, 300 * SECOND, |message| message.topic == "site/bad");
        assert_eq!(last_arrivals(&taken), [start + 9]);
    }
    assert_eq!((lab.metric("backlog_messages"), lab.dropped("queue_limit")), (10, 17));
}

#[test]
fn a_new_message_of_a_topic_that_is_permitted_again_follows_those_that_were_set_aside() {
    for count in [1, 5] {
        let mut lab = bridged("", 0);
        publish_all(&mut lab, 0..count + 2, |number| if number < 2 { "t/good" } else { "t/state" });
        publish_all(&mut lab, 100..102, |_| "t/good");
        serve(&mut lab, Duration::from_hours(1), |message| message.topic == "site/state");
        publish_all(&mut lab, 200..201, |_| "t/state");
        let taken: Vec<_> = serve(&mut lab, 10 * SECOND, |_| false).iter().map(number_of).collect();
        assert_eq!(taken, (2..count + 2).chain([200]).collect::<Vec<_>>());
    }
}

#[test]
fn messages_that_are_refused_one_by_one_keep_their_order_with_those_that_were_never_sent() {
    for pause in [Duration::ZERO, SECOND / 100, SECOND / 10] {
        let mut lab = bridged(V5, 50);
        let mut remote = accept(&mut lab, &[]);
        while let Some((_, id)) = lab.message(&mut remote) {
            lab.send(&remote, &Packet::new(kind::PUBACK, &[&id.to_be_bytes()[..], &[0x87]].concat()));
            lab.wait(pause);
        }
        let mut taken = Vec::new();
        for _ in 0..400 {
            lab.wait(SECOND / 10);
            taken.extend(lab.numbers(&mut remote));
        }
        assert_eq!(taken, up_to(50), "{pause:?}");
    }
}

#[test]
fn messages_of_qos_0_do_not_shorten_the_pauses_of_a_rejected_message_of_their_topic() {
    let mut lab = bridged("", 0);
    publish_all(&mut lab, 0..3, |number| if number == 0 { "t/mixed" } else { "t/good" });
    serve(&mut lab, Duration::from_hours(1), |message| number_of(message) == 0);
    let mut remote = accept(&mut lab, &[]);
    let mut writer = lab.connect(&clean("writer"));
    let mut taken = Vec::new();
    for number in 10..15 {
        lab.wait(3 * SECOND);
        lab.publish(&mut writer, &Message { qos: Qos::AtMostOnce, ..numbered("t/mixed", number, 1) });
        taken.extend(lab.numbers(&mut remote));
    }
    assert_eq!(taken, [10, 11, 12, 13, 14]);
}
