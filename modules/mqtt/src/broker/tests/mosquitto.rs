//! Where MQTT leaves a choice, the broker makes Mosquitto's.

use super::bridge::{SECOND, accept, answer};
use super::*;

#[test]
fn a_publisher_learns_that_nobody_has_subscribed() {
    let mut lab = Lab::new("");
    let mut writer = lab.connect(&clean("writer"));
    assert_eq!(lab.publish_exactly(&mut writer, &numbered("t", 0, 1)), Some(0x10));
    lab.register("reader", "t");
    assert_eq!(lab.publish_exactly(&mut writer, &numbered("t", 0, 1)), Some(0));
}

#[test]
fn a_client_that_takes_over_its_own_session_publishes_no_will() {
    let will = numbered("will", 7, 1);
    for (successor, wills) in [(login("a"), vec![]), (clean("a"), vec![7])] {
        let mut lab = Lab::new("");
        lab.register("reader", "will");
        lab.connect(&Connect { will: Some(&will), ..login("a") });
        lab.connect(&successor);
        assert_eq!(lab.numbers_of("reader"), wills);
    }
}

#[test]
fn a_mount_point_confines_its_clients_also_with_a_session_from_another_listener() {
    let mut lab = Lab::new("");
    lab.register("guest", "#");
    let mut writer = lab.connect(&clean("writer"));
    lab.publish(&mut writer, &numbered("secret", 0, 1));
    lab.publish(&mut writer, &numbered("a/t", 1, 1));
    lab.config += "mount_point a/";
    lab.crash();
    let mut guest = lab.connect(&login("guest"));
    let seen: Vec<_> = lab.drain(&mut guest).into_iter().map(|message| message.topic).collect();
    assert_eq!(seen, ["t"]);
    lab.send(
        &guest,
        &Packet::publish(Version::V5, &Message { retain: true, ..numbered("u", 2, 1) }, 1).unwrap(),
    );
    assert!(lab.broker.state.retained.contains_key("a/u"));
}

#[test]
fn a_stored_subscription_gets_the_system_topics_after_a_restart() {
    let mut lab = Lab::new("");
    lab.register("monitor", "$SYS/broker/uptime");
    lab.crash();
    let mut monitor = lab.connect(&login("monitor"));
    lab.wait(11 * SECOND);
    assert_eq!(lab.drain(&mut monitor).last().unwrap().payload, b"10 seconds");
}

#[test]
fn a_bridge_falls_back_from_mqtt_5() {
    let mut lab = Lab::new("connection c\naddress r\ntopic # out 1\nbridge_protocol_version mqttv50");
    let (remote, _) = answer(&mut lab);
    lab.send(&remote, &Packet::new(kind::CONNACK, &[0, 1]));
    assert_eq!(answer(&mut lab).0.version, Version::V311);
}

#[test]
fn a_bridge_returns_to_its_first_address_unless_all_are_equal() {
    for (round_robin, probe) in [(false, Some((0, "first".to_owned(), 1883))), (true, None)] {
        let mut lab = Lab::new(&format!(
            "connection c\naddress first second\ntopic # out 1\nround_robin {round_robin}"
        ));
        let (remote, _) = answer(&mut lab);
        lab.leave(remote);
        let remote = accept(&mut lab, &[]);
        lab.wait(6 * SECOND);
        assert_eq!(lab.broker.next_probe(), probe);
        lab.broker.return_to_first_address(0);
        lab.wait(SECOND);
        assert_eq!(lab.broker.output(remote.id).1, !round_robin);
        assert_eq!(lab.broker.next_dial().map(|dial| dial.host), probe.map(|(_, host, _)| host));
    }
}
