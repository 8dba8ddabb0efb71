//! With `sampan_write_delay_ms`, a message is acknowledged when it is delivered or written, and never before.

use std::collections::BTreeSet;

use super::*;

const DELAY: Duration = Duration::from_millis(500);

/// A broker with a publisher and two subscribers.
fn connected() -> (Lab, Peer, [Peer; 2]) {
    let mut lab = Lab::new("sampan_write_delay_ms 500\nsampan_log_size 256Ki");
    lab.register("a", "t");
    lab.register("b", "t");
    let (writer, readers) = (lab.connect(&clean("writer")), ["a", "b"].map(|name| lab.connect(&login(name))));
    lab.wait(Duration::from_mins(1));
    (lab, writer, readers)
}

#[test]
fn messages_that_all_subscribers_acknowledge_in_time_are_never_written() {
    let (mut lab, mut writer, mut readers) = connected();
    let writes = lab.disk.0.borrow().writes;
    for number in 0..100 {
        assert_eq!(lab.publish(&mut writer, &numbered("t", number, 100)), None);
        for reader in &mut readers {
            assert_eq!((lab.next(&mut writer), lab.numbers(reader)), (None, vec![number]));
        }
        assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
        lab.wait(2 * DELAY);
    }
    assert_eq!(lab.disk.0.borrow().writes, writes);
}

#[test]
fn a_slow_subscriber_delays_one_acknowledgement_and_loses_nothing() {
    let (mut lab, mut writer, [mut fast, _slow]) = connected();
    assert_eq!((lab.publish(&mut writer, &numbered("t", 0, 1)), lab.numbers(&mut fast)), (None, vec![0]));
    lab.wait(DELAY);
    assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
    assert_eq!(lab.publish(&mut writer, &numbered("t", 1, 1)), Some(0));
    lab.crash();
    assert_eq!((lab.numbers_of("a"), lab.numbers_of("b")), (vec![1], vec![0, 1]));
}

#[test]
fn a_subscriber_that_publishes_before_it_acknowledges_does_not_wait() {
    let (mut lab, mut writer, [mut handler, _other]) = connected();
    lab.register("cloud", "alarm");
    let _cloud = lab.connect(&login("cloud"));
    lab.wait(Duration::from_mins(1));
    assert_eq!(lab.publish(&mut writer, &numbered("t", 0, 1)), None);
    assert_eq!(lab.next(&mut handler).unwrap().kind, kind::PUBLISH);
    assert_eq!(lab.publish(&mut handler, &numbered("alarm", 1, 1)), Some(0));
}

#[test]
fn bursts_retained_messages_and_those_of_qos_2_do_not_wait() {
    let plain = || numbered("t", 0, 1);
    for (message, waiting) in [
        (plain(), 8),
        (Message { retain: true, ..plain() }, 0),
        (Message { qos: Qos::ExactlyOnce, ..plain() }, 0),
    ] {
        let (mut lab, mut writer, _readers) = connected();
        assert_eq!((0..20).position(|_| lab.publish(&mut writer, &message).is_some()), Some(waiting));
    }
}

#[test]
fn every_acknowledged_message_arrives_in_order_through_random_faults() {
    let (mut lab, mut writer, mut readers) = connected();
    let (mut acknowledged, mut received, mut random) = (BTreeSet::new(), [Vec::new(), Vec::new()], 1_u32);
    for number in 1..20_000 {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let one = (random >> 31) as usize;
        match (random >> 16) % 100 {
            0 => {
                lab.crash();
                (writer, readers) =
                    (lab.connect(&clean("writer")), ["a", "b"].map(|name| lab.connect(&login(name))));
            }
            1 => {
                lab.disk.0.borrow_mut().is_broken = true;
                lab.wait(DELAY);
                received[one].extend(lab.numbers(&mut readers[one]));
                lab.disk.0.borrow_mut().is_broken = false;
                lab.wait(Duration::from_mins(1));
            }
            2..6 => readers[one] = lab.connect(&login(["a", "b"][one])),
            6..20 => lab.wait(DELAY / 2),
            20..45 => lab.send(
                &writer,
                &Packet::publish(Version::V5, &numbered("t", number.into(), 50), number).unwrap(),
            ),
            _ => received[one].extend(lab.numbers(&mut readers[one])),
        }
        while let Some(packet) = lab.next(&mut writer) {
            acknowledged.insert(usize::from(packet.acknowledgement(Version::V5).unwrap().0));
        }
    }
    lab.crash();
    for (name, mut numbers) in ["a", "b"].into_iter().zip(received) {
        numbers.extend(lab.numbers_of(name));
        let mut seen = BTreeSet::new();
        numbers.retain(|number| seen.insert(*number));
        assert!(numbers.is_sorted() && acknowledged.is_subset(&seen) && acknowledged.len() > 4000);
    }
}
