//! What is acknowledged survives cut power, a full log, a full volume and damage.

use super::*;

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn every_acknowledged_message_survives_cut_power_in_order() {
    let (mut lab, mut received, mut next) = (Lab::new("sampan_log_size 1Mi"), Vec::new(), 0);
    lab.register("reader", "t");
    for round in 0..40 {
        lab.crash();
        let mut writer = lab.connect(&clean("writer"));
        for _ in 0..round * 37 % 150 {
            assert_eq!(lab.publish(&mut writer, &numbered("t", next, 700)), Some(0));
            next += 1;
        }
        let mut reader = lab.connect(&login("reader"));
        for _ in 0..round * 53 % 170 {
            let Some((message, id)) = lab.message(&mut reader) else { break };
            received.push(number_of(&message));
            lab.acknowledge(&reader, kind::PUBACK, id);
        }
        lab.wait(Duration::from_secs(round as u64 % 2 * 11));
    }
    lab.crash();
    received.extend(lab.numbers_of("reader"));
    let mut seen = std::collections::BTreeSet::new();
    received.retain(|number| seen.insert(*number));
    assert_eq!(received, up_to(next));
    assert!(lab.disk.used() < 512 << 10, "{}", lab.disk.used());
}

#[test]
fn nothing_is_acknowledged_while_the_disk_fails_but_the_backlog_drains() {
    let mut lab = Lab::new("");
    lab.register("reader", "t");
    lab.register("other", "u");
    let (mut writer, mut new) = (lab.connect(&clean("writer")), lab.connect(&login("new")));
    lab.publish(&mut writer, &numbered("t", 0, 1));
    lab.disk.0.borrow_mut().is_broken = true;
    assert_eq!(lab.publish(&mut writer, &numbered("t", 1, 1)), None);
    lab.send(&new, &Packet::subscription(Version::V5, "x", Some(Qos::AtLeastOnce), 1).unwrap());
    assert_eq!(lab.next(&mut new), None);
    let (mut other, response) = lab.try_connect(&clean("other"));
    assert_eq!(response, None);
    let mut reader = lab.connect(&login("reader"));
    assert_eq!((lab.numbers(&mut reader), lab.subscribe(&mut reader, "t", Qos::AtLeastOnce)), (vec![0], 1));
    let writes = lab.disk.0.borrow().writes;
    lab.wait(HOUR);
    assert!(lab.disk.0.borrow().writes - writes < 500);
    lab.disk.0.borrow_mut().is_broken = false;
    lab.wait(Duration::from_secs(20));
    let kinds = [&mut writer, &mut new, &mut other].map(|peer| lab.next(peer).unwrap().kind);
    assert_eq!((kinds, lab.numbers(&mut reader)), ([kind::PUBACK, kind::SUBACK, kind::CONNACK], vec![1]));
}

#[test]
fn a_message_of_qos_2_passes_once_through_cut_power_at_each_step() {
    let mut lab = Lab::new("");
    let mut reader = lab.connect(&login("reader"));
    lab.subscribe(&mut reader, "t", Qos::ExactlyOnce);
    let message = Message { qos: Qos::ExactlyOnce, ..numbered("t", 0, 1) };
    for _ in 0..2 {
        lab.crash();
        let mut writer = lab.connect(&login("writer"));
        assert_eq!(lab.publish(&mut writer, &message), Some(0));
    }
    reader = lab.connect(&login("reader"));
    let (_, id) = lab.message(&mut reader).unwrap();
    lab.crash();
    reader = lab.connect(&login("reader"));
    assert_eq!((lab.message(&mut reader).unwrap().1, lab.next(&mut reader)), (id, None));
    lab.acknowledge(&reader, kind::PUBREC, id);
    let mut writer = lab.connect(&login("writer"));
    lab.acknowledge(&writer, kind::PUBREL, 1);
    assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBCOMP);
    lab.crash();
    (reader, writer) = (lab.connect(&login("reader")), lab.connect(&login("writer")));
    assert_eq!(lab.next(&mut reader), Some(Packet::new(kind::PUBREL, &id.to_be_bytes())));
    lab.publish(&mut writer, &Message { payload: b"1".to_vec(), ..message });
    assert_eq!(lab.message(&mut reader).unwrap().0.payload, b"1");
}

#[test]
fn a_full_log_holds_back_only_the_topics_of_the_long_queue() {
    let mut lab = Lab::new("sampan_log_size 1Mi");
    lab.register("reader", "t");
    lab.register("other", "u");
    let [mut writer, mut second] = ["writer", "second"].map(|name| lab.connect(&clean(name)));
    let count = lab.fill(&mut writer, "t");
    assert!(count > 800 && lab.metric("log_bytes") <= 1 << 20);
    let mut other = lab.connect(&login("other"));
    for number in 0..1000 {
        assert_eq!(lab.publish(&mut second, &numbered("u", number, 1000)), Some(0));
        assert_eq!(lab.numbers(&mut other), [number]);
    }
    assert_eq!(lab.numbers_of("reader"), up_to(count + 1));
    assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
}

#[test]
fn a_full_volume_is_drained_after_a_restart_and_then_takes_messages_again() {
    for capacity in [400 << 10, 700 << 10, 2 << 20] {
        let mut lab = Lab::new("");
        lab.disk.0.borrow_mut().capacity = Some(capacity);
        lab.register("reader", "t");
        let mut writer = lab.connect(&clean("writer"));
        let count = lab.fill(&mut writer, "t");
        assert_eq!(lab.metric("log_writable"), 0);
        lab.crash();
        assert_eq!(lab.numbers_of("reader"), up_to(count));
        lab.wait(Duration::from_secs(60));
        writer = lab.connect(&clean("writer"));
        assert_eq!(lab.publish(&mut writer, &numbered("t", 0, 1)), Some(0), "{capacity}");
    }
}

#[test]
fn a_session_with_few_messages_does_not_pin_the_log() {
    let mut lab = Lab::new("sampan_log_size 256Ki");
    lab.register("away", "rare");
    let (mut writer, mut reader) = (lab.connect(&clean("writer")), lab.connect(&login("reader")));
    lab.subscribe(&mut reader, "t", Qos::AtLeastOnce);
    for number in 0..3000 {
        assert_eq!(lab.publish(&mut writer, &numbered("t", number, 1000)), Some(0));
        assert_eq!(lab.numbers(&mut reader), [number]);
        if number % 10 == 0 {
            assert_eq!(lab.publish(&mut writer, &numbered("rare", number / 10, 1)), Some(0));
        }
    }
    assert!(lab.disk.0.borrow().files.len() < 30);
    let mut away = lab.connect(&login("away"));
    assert_eq!(std::iter::from_fn(|| lab.message(&mut away)).count(), 20);
    lab.wait(HOUR);
    lab.crash();
    assert_eq!(lab.numbers_of("away"), up_to(300));
}

#[test]
fn an_abandoned_session_ends_only_when_it_blocks_messages() {
    let mut lab = Lab::new("sampan_log_size 256Ki\nsampan_abandoned_after 2h");
    lab.register("small", "u");
    lab.register("large", "t");
    let mut writer = lab.connect(&clean("writer"));
    lab.publish(&mut writer, &numbered("u", 0, 1));
    lab.fill(&mut writer, "t");
    lab.wait(HOUR);
    assert_eq!(lab.next(&mut writer), None);
    lab.wait(2 * HOUR);
    assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
    assert_eq!((lab.metric("abandoned_sessions_total"), lab.numbers_of("small")), (1, vec![0]));
}

#[test]
fn the_oldest_messages_give_way_if_that_is_configured() {
    let mut lab = Lab::new("sampan_log_size 256Ki\nsampan_log_full drop_oldest");
    lab.register("reader", "t");
    let mut writer = lab.connect(&clean("writer"));
    (0..1000).for_each(|number| assert_eq!(lab.publish(&mut writer, &numbered("t", number, 1000)), Some(0)));
    let dropped = lab.dropped("log_full") as usize;
    lab.crash();
    assert!((700..850).contains(&dropped), "{dropped}");
    assert_eq!(lab.numbers_of("reader"), (dropped..1000).collect::<Vec<_>>());
}

#[test]
fn damage_anywhere_costs_only_the_record_that_it_hits() {
    for (extension, offset) in
        [(".log", 0), (".log", 3000), (".log", 9001), (".state", 2), (".state", 20), (".state", 60)]
    {
        let mut lab = Lab::new("sampan_log_size 256Ki");
        lab.register("reader", "t");
        let mut writer = lab.connect(&clean("writer"));
        (0..100).for_each(|number| _ = lab.publish(&mut writer, &numbered("t", number, 500)));
        let volume = lab.disk.0.clone();
        volume.borrow_mut().files.iter_mut().find(|(name, _)| name.ends_with(extension)).unwrap().1.bytes
            [offset] ^= 0x55;
        lab.broker = start(&lab.config, &lab.disk, 9);
        let numbers = lab.numbers_of("reader");
        assert!(numbers.len() >= 99 && numbers.is_sorted(), "{extension} {offset}: {numbers:?}");
        assert_eq!(lab.metric("log_damaged_records_total"), 1, "{extension} {offset}");
    }
}

#[test]
fn a_reading_a_second_costs_one_sync_and_an_idle_broker_does_nothing() {
    let mut lab = Lab::new("");
    let (mut writer, mut reader) = (lab.connect(&clean("writer")), lab.connect(&login("reader")));
    lab.subscribe(&mut reader, "t", Qos::AtLeastOnce);
    lab.register("away", "t");
    let syncs = lab.disk.0.borrow().syncs;
    for number in 0..100 {
        lab.publish(&mut writer, &Message { retain: true, ..numbered("t", number, 100) });
        lab.drain(&mut reader);
        lab.wait(Duration::from_secs(1));
    }
    assert_eq!(lab.disk.0.borrow().syncs - syncs, 100);
    lab.wait(HOUR);
    assert_eq!(lab.broker.deadline(), None);
}

#[test]
fn a_broker_whose_log_another_has_opened_acknowledges_nothing() {
    let mut lab = Lab::new("");
    lab.register("reader", "t");
    let mut writer = lab.connect(&clean("writer"));
    let second = start(&lab.config, &lab.disk, 9);
    assert_eq!(lab.publish(&mut writer, &numbered("t", 0, 1)), None);
    assert!(lab.broker.is_displaced());
    lab.broker = second;
    writer = lab.connect(&clean("writer"));
    (1..5).for_each(|number| assert_eq!(lab.publish(&mut writer, &numbered("t", number, 1)), Some(0)));
    lab.crash();
    assert!(lab.numbers_of("reader").ends_with(&[1, 2, 3, 4]));
}

#[test]
fn a_log_in_the_first_format_is_read() {
    let mut lab = Lab::new("");
    lab.disk.0.borrow_mut().files.clear();
    let segment = include_bytes!("../../../tests/first-format.log");
    crate::store::Disk::write(&mut lab.disk, "0000000000-123456789abcdef0.log", 0, segment).unwrap();
    lab.broker = start(&lab.config, &lab.disk, 1);
    assert_eq!((lab.numbers_of("reader"), lab.metric("retained_messages")), (vec![1, 2], 1));
}
