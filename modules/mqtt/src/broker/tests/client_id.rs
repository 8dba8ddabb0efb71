//! The client ID of a bridge at its remote broker.

use super::bridge::accept;
use super::*;
use crate::store::Disk as _;

const BRIDGE: &str = "connection cloud\naddress remote\ntopic meters/# out 1\n";

/// The client ID in the next CONNECT. The attempt then fails.
fn client_id(lab: &mut Lab) -> String {
    let dial = lab.broker.next_dial().unwrap();
    let bytes = lab.broker.output(dial.id).0.to_vec();
    lab.broker.remove(dial.id, None);
    Frame::split(&bytes, 999).unwrap().unwrap().login().unwrap().client_id.to_owned()
}

#[test]
fn each_broker_has_its_own_id_and_keeps_it() {
    let mut lab = Lab::new(&format!("sampan_log_size 256Ki\n{BRIDGE}"));
    let first = client_id(&mut lab);
    assert!(first.starts_with("cloud") && first.len() == 17, "{first}");
    lab.crash();
    assert_eq!(client_id(&mut lab), first);

    // A snapshot replaces the first segments.
    let mut writer = lab.connect(&clean("writer"));
    for number in 0..600 {
        lab.publish(&mut writer, &Message { retain: true, ..numbered("state", number, 1000) });
    }
    lab.crash();
    assert_eq!(client_id(&mut lab), first);

    lab.disk = Simulated::default();
    lab.restart();
    assert_ne!(client_id(&mut lab), first);
}

#[test]
fn long_names_give_different_ids_that_every_broker_accepts() {
    let ids = ["1", "2"].map(|end| {
        client_id(&mut Lab::new(
            &BRIDGE.replace("cloud", &format!("zähler-to-the-cloud-of-the-company-{end}")),
        ))
    });
    assert_ne!(ids[0], ids[1]);
    assert!(ids.iter().all(|id| id.len() == 23 && id.bytes().all(|byte| byte.is_ascii_alphanumeric())));
}

#[test]
fn the_file_decides_first_and_a_broker_without_persistence_uses_the_name() {
    assert_eq!(client_id(&mut Lab::new(&format!("{BRIDGE}remote_clientid site"))), "site");
    assert_eq!(client_id(&mut Lab::new(&format!("persistence false\n{BRIDGE}"))), "cloud");
}

#[test]
fn the_state_has_the_name_here_and_the_id_at_the_remote_broker() {
    let mut lab = Lab::new(&format!("{BRIDGE}notifications true"));
    let id = client_id(&mut lab);
    let mut remote = accept(&mut lab, &[]);
    assert_eq!(lab.drain(&mut remote)[0].topic, format!("$SYS/broker/connection/{id}/state"));
    let mut script = lab.connect(&clean("script"));
    lab.subscribe(&mut script, "$SYS/broker/connection/cloud/state", Qos::AtLeastOnce);
    assert_eq!(lab.numbers(&mut script), [1]);
}

#[test]
fn a_bridge_of_version_0_5_keeps_its_name_and_asks_for_an_id_when_it_is_thrown_out() {
    let mut lab = Lab::new(BRIDGE);
    lab.disk = Simulated::default();
    let log = include_bytes!("../../../tests/bridge-0.5.log");
    lab.disk.write("0000000001-d9694f6ce6d01848.log", 0, log).unwrap();
    for _ in 0..2 {
        lab.restart();
        assert_eq!(client_id(&mut lab), "cloud");
        assert_eq!(lab.metric("queue_messages{kind=\"bridge\",name=\"cloud\"}"), 50);
        assert_eq!(lab.metric("log_damaged_records_total"), 0);
    }
    for _ in 0..3 {
        let remote = accept(&mut lab, &[]);
        lab.leave(remote);
    }
    assert!(
        lab.broker.problems().iter().any(|problem| problem.message.contains("remote_clientid is needed"))
    );
    assert!(lab.broker.bridges[0].has_logged_unstable);
}
