//! No path around the ACL.

use super::*;

const PASSWORDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/passwords.txt");

struct Site {
    lab: Lab,
    acl: tempfile::NamedTempFile,
    /// The user `new` may do everything, and `old` what the test says.
    admin: Peer,
}

fn site(rules: &str) -> Site {
    let acl = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&acl, format!("user new\ntopic #\nuser old\n{rules}")).unwrap();
    let mut lab = Lab::new(&format!("password_file {PASSWORDS}\nacl_file {}", acl.path().display()));
    let admin = lab.connect(&Connect { login: Some(&("new".into(), "secret".into())), ..login("admin") });
    Site { lab, acl, admin }
}

fn old() -> (String, String) {
    ("old".into(), "other".into())
}

#[test]
fn wills_retained_messages_and_groups_obey_the_acl() {
    let Site { mut lab, mut admin, acl: _acl } = site("topic open/#");
    for (number, topic) in ["secret", "open/a"].into_iter().enumerate() {
        lab.publish(&mut admin, &Message { retain: true, ..numbered(topic, number, 1) });
    }
    let will = numbered("will", 9, 1);
    let mut guest = lab.connect(&Connect { login: Some(&old()), will: Some(&will), ..clean("guest") });
    for (filter, result) in
        [("secret", 0x87), ("$share/g/secret", 0x87), ("$share/open/#", 0x87), ("$queue/#", 0x87), ("#", 1)]
    {
        assert_eq!(lab.subscribe(&mut guest, filter, Qos::AtLeastOnce), result, "{filter}");
    }
    lab.publish(&mut admin, &numbered("secret", 2, 1));
    assert_eq!(lab.numbers(&mut guest), [1]);
    lab.subscribe(&mut admin, "will", Qos::AtLeastOnce);
    assert_eq!(lab.publish(&mut guest, &will), Some(0x87));
    lab.leave(guest);
    assert_eq!((lab.numbers(&mut admin), lab.dropped("denied")), (up_to(0), 2));
}

#[test]
fn a_users_session_can_be_neither_read_nor_discarded_by_another() {
    let Site { mut lab, mut admin, acl: _acl } = site("topic #");
    lab.subscribe(&mut admin, "t", Qos::AtLeastOnce);
    lab.crash();
    let user = old();
    for attempt in [login("admin"), clean("admin"), Connect { login: Some(&user), ..login("admin") }] {
        assert_eq!(lab.try_connect(&attempt).1.unwrap().connection_code(), Some(0x87));
    }
}

#[test]
fn queued_messages_are_checked_against_the_present_acl() {
    let Site { mut lab, mut admin, acl } = site("topic #");
    let user = old();
    let guest = Connect { login: Some(&user), ..login("guest") };
    let mut peer = lab.connect(&guest);
    lab.subscribe(&mut peer, "#", Qos::AtLeastOnce);
    lab.publish(&mut admin, &numbered("secret", 0, 1));
    lab.leave(peer);
    lab.publish(&mut admin, &numbered("secret", 1, 1));
    lab.publish(&mut admin, &numbered("open", 2, 1));
    std::fs::write(&acl, "user old\ntopic open").unwrap();
    lab.broker.set_access(super::access(&lab.broker.config));
    peer = lab.connect(&guest);
    assert_eq!(lab.numbers(&mut peer), [2]);
}

#[test]
fn clients_cannot_write_the_brokers_own_topics() {
    let mut lab = Lab::new("");
    let mut peer = lab.connect(&clean("a"));
    assert_eq!(lab.publish(&mut peer, &numbered("$SYS/broker/uptime", 0, 1)), Some(0x87));
    lab.subscribe(&mut peer, "$SYS/broker/clients/connected", Qos::AtMostOnce);
    lab.connect(&clean("b"));
    lab.wait(Duration::from_secs(30));
    assert_eq!(lab.numbers(&mut peer), [1, 2]);
}
