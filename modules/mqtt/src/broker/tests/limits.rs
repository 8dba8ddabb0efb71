//! All that a client can make grow has a bound, and reaching it harms that client.

use super::*;

#[test]
fn a_client_that_reads_nothing_loses_only_its_own_messages() {
    let mut lab = Lab::new("");
    let [mut writer, mut fast] = ["writer", "fast"].map(|name| lab.connect(&clean(name)));
    lab.subscribe(&mut fast, "#", Qos::AtLeastOnce);
    for number in 0..8 {
        let mut slow = lab.connect(&clean(&format!("slow{number}")));
        lab.subscribe(
            &mut slow,
            &format!("t{number}"),
            if number < 4 { Qos::AtMostOnce } else { Qos::AtLeastOnce },
        );
    }
    for number in 0..4000 {
        assert_eq!(lab.publish(&mut writer, &numbered(&format!("t{}", number % 8), number, 800)), Some(0));
        assert_eq!(lab.numbers(&mut fast), [number]);
    }
    assert!(lab.dropped("slow_client") > 0);
    assert!(
        lab.metric("memory_bytes{part=\"messages\"}") <= lab.metric("memory_limit_bytes{part=\"messages\"}")
    );
}

#[test]
fn the_backlog_of_a_persistent_session_needs_no_memory() {
    let mut lab = Lab::new("");
    let (mut writer, mut reader) = (lab.connect(&clean("writer")), lab.connect(&login("reader")));
    lab.subscribe(&mut reader, "t", Qos::AtLeastOnce);
    (0..300).for_each(|number| assert_eq!(lab.publish(&mut writer, &numbered("t", number, 30_000)), Some(0)));
    assert_eq!((lab.metric("memory_bytes{part=\"messages\"}"), lab.numbers(&mut reader)), (0, up_to(300)));
}

#[test]
fn subscriptions_retained_messages_and_sessions_are_refused_at_their_bounds() {
    let mut lab = Lab::new("");
    let mut peer = lab.connect(&clean("greedy"));
    assert!(
        (0..5000).any(|number| lab.subscribe(&mut peer, &format!("s/{number}"), Qos::AtMostOnce) == 0x97)
    );
    let retained = |number, size| Message { retain: true, ..numbered(&format!("r/{number}"), number, size) };
    assert!((0..5000).any(|number| lab.publish(&mut peer, &retained(number, 1000)) == Some(0x97)));
    assert_eq!(lab.publish(&mut peer, &retained(0, 1000)), Some(0));
    assert!((0..5000).any(|number| {
        let (peer, response) = lab.try_connect(&login(&format!("c{number}")));
        lab.leave(peer);
        response.unwrap().connection_code() == Some(0x97)
    }));
    lab.connect(&clean("newcomer"));
    lab.connect(&login("c0"));
    lab.wait(Duration::from_hours(25));
    lab.connect(&login("later"));
}

#[test]
fn connections_that_never_log_in_keep_nobody_out() {
    let mut lab = Lab::new("");
    let count = std::iter::from_fn(|| lab.broker.accept(0, PEER)).take(1000).count();
    assert!((100..200).contains(&count), "{count}");
    lab.wait(Duration::from_secs(2));
    lab.connect(&clean("client"));
}

#[test]
fn large_or_endless_input_ends_its_connection() {
    let mut lab = Lab::new("");
    let early = lab.broker.accept(0, PEER).unwrap();
    lab.broker.receive(early, b"\x10\x80\x80\x04");
    assert!(lab.broker.output(early).1);
    let [mut large, pinger] = ["large", "pinger"].map(|name| lab.connect(&clean(name)));
    lab.broker.receive(large.id, b"\x30\x80\x80\x80\x01");
    assert_eq!(lab.next(&mut large).unwrap().disconnection().0, 0x95);
    (0..100).for_each(|_| lab.broker.receive(pinger.id, &b"\xc0\x00".repeat(8000)));
    assert!(lab.broker.output(pinger.id).1);
}

#[test]
fn a_publisher_that_is_held_back_can_make_room_itself() {
    let mut lab = Lab::new("sampan_log_size 256Ki");
    lab.register("both", "t");
    let mut writer = lab.connect(&clean("writer"));
    let count = lab.fill(&mut writer, "t");
    lab.leave(writer);
    let mut both = lab.connect(&login("both"));
    for id in 1..200 {
        lab.send(
            &both,
            &Packet::publish(Version::V5, &numbered("t", count + id - 1, 1000), id as u16).unwrap(),
        );
    }
    let mut numbers = lab.numbers(&mut both);
    assert!(lab.broker.output(both.id).1);
    numbers.extend(lab.numbers_of("both"));
    let mut seen = std::collections::BTreeSet::new();
    numbers.retain(|number| seen.insert(*number));
    assert!(numbers.len() > count);
    assert_eq!(numbers, up_to(numbers.len()));
}

#[test]
fn mutated_files_and_packets_cause_no_panic() {
    let mut lab = Lab::new("");
    let mutate = |lab: &mut Lab, bytes: &[u8]| {
        let (mut bytes, random) = (bytes.to_vec(), lab.broker.next_random());
        let index = random as usize % bytes.len();
        bytes[index] =
            if random >> 63 == 0 { (random >> 40) as u8 } else { b"\"# /%:$\n"[(random >> 40) as usize % 8] };
        bytes
    };
    let will = numbered("w", 1, 1);
    let packets = [
        Packet::connect(&Connect { will: Some(&will), ..login("a") }),
        Packet::subscription(Version::V5, "$share/g/+", Some(Qos::ExactlyOnce), 1),
        Packet::publish(Version::V5, &Message { qos: Qos::ExactlyOnce, retain: true, ..will.clone() }, 2),
        Packet::subscription(Version::V5, "$share/g/+", None, 3),
    ];
    let session: Vec<u8> = packets.into_iter().flat_map(|packet| packet.unwrap().encode()).collect();
    let config = b"listener 1 ::1\nconnection a\naddress h:1\ntopic # both 1 a/ \"b/\"\nrestart_timeout 1 9\nsampan_log_size 1Mi";
    for _ in 0..1000 {
        let (id, bytes) = (lab.broker.accept(0, PEER).unwrap(), mutate(&mut lab, &session));
        bytes.chunks(7).for_each(|part| lab.broker.receive(id, part));
        lab.broker.step();
        lab.broker.remove(id, None);
        let mut parser = Parser::new();
        _ = parser
            .parse("test", &String::from_utf8_lossy(&mutate(&mut lab, config)), 0)
            .and_then(|()| parser.finish(None));
    }
    lab.crash();
    assert_eq!(lab.metric("log_damaged_records_total"), 0);
}

#[test]
fn slow_clients_leave_room_for_a_fast_clients_large_messages() {
    let mut lab = Lab::new("");
    let [mut writer, mut fast] = ["writer", "fast"].map(|name| lab.connect(&clean(name)));
    lab.subscribe(&mut fast, "large", Qos::AtMostOnce);
    for number in 0..10 {
        let mut slow = lab.connect(&clean(&format!("slow{number}")));
        lab.subscribe(&mut slow, "small", Qos::AtMostOnce);
    }
    (0..200).for_each(|number| _ = lab.publish(&mut writer, &numbered("small", number, 500)));
    lab.publish(&mut writer, &numbered("large", 7, 60_000));
    assert_eq!((lab.numbers(&mut fast), lab.metric("clients")), (vec![7], 12));
}
