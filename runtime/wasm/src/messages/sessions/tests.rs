//! Sessions and their stored messages, on a real directory.

use sampan_mqtt_wire::{Message, Packet, Version};

use super::record::{NODE_LIMIT, SESSION_LIMIT};
use super::*;
use crate::messages::spool::{Found, Spool};
use sampan_mqtt_delivery::inbox::FileId;

struct Node {
    directory: tempfile::TempDir,
    sessions: Arc<Sessions>,
    events: broadcast::Receiver<ContainerEvent>,
}

fn record(workload: &str, pod: &str, filter: &str) -> Record {
    Record {
        family: format!("plant/Deployment/{workload}/c"),
        pod: pod.into(),
        broker: "mqtt://broker:1883".into(),
        client_id: pod.into(),
        naming: Naming::Generated,
        filters: vec![filter.into()],
        is_established: false,
        expiry: 3600,
        idle_hours: 0,
    }
}

impl Node {
    fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap(), &[])
    }

    fn at(directory: tempfile::TempDir, earlier_pods: &[&str]) -> Self {
        let (sender, events) = broadcast::channel(64);
        let earlier_pods = earlier_pods.iter().map(|pod| (*pod).to_owned()).collect();
        Self {
            sessions: Sessions::open(directory.path().join("messages"), earlier_pods, sender),
            directory,
            events,
        }
    }

    fn claim(&self, record: Record) -> Arc<Claim> {
        let claim = self.sessions.register(record).unwrap().claim().unwrap();
        claim.save().unwrap();
        claim
    }

    fn reasons(&mut self) -> Vec<&'static str> {
        let reason = |event| if let ContainerEvent::NodeWarning { reason, .. } = event { reason } else { "" };
        std::iter::from_fn(|| self.events.try_recv().ok()).map(reason).collect()
    }
}

fn store(claim: &Arc<Claim>, payload: &str) -> FileId {
    let (spool, _) = Spool::open(claim.clone(), 1000).unwrap();
    let bytes = Packet::publish(Version::V5, &Message::new("a", payload), 1).unwrap().encode();
    let mut draft = spool.begin(Version::V5, bytes.len()).unwrap();
    draft.append(&bytes).unwrap();
    spool.finish(draft).unwrap()
}

#[test]
fn a_successor_continues_the_session_of_a_pod_that_is_gone_and_knows_its_filters() {
    let node = Node::new();
    drop(node.claim(record("alarm", "first", "old")));
    let node = Node::at(node.directory, &["first"]);
    let _second = node.claim(record("alarm", "second", "new"));
    let id = SandboxId("1".into());
    let pod = PodRef { namespace: "".into(), name: "".into(), uid: "first".into() };
    node.sessions.sandbox_started(&id, &pod);
    node.sessions.sandbox_stopped(&id);
    let third = node.claim(record("alarm", "third", "new")).record().unwrap();
    assert_eq!(
        (third.client_id.as_str(), third.filters),
        ("first", vec!["new".to_owned(), "old".to_owned()])
    );
}

#[test]
fn only_the_pods_from_before_the_directory_existed_are_inherited() {
    let node = Node::at(tempfile::tempdir().unwrap(), &["old"]);
    let node = Node::at(node.directory, &["old", "new"]);
    assert_eq!(node.sessions.inherited, HashSet::from(["old".to_owned()]));
}

#[test]
fn a_newer_container_gets_the_session_before_the_one_that_has_yielded_it() {
    let node = Node::new();
    let ticket = |pod| {
        node.sessions.register(Record { client_id: "same".into(), ..record("alarm", pod, "a") }).unwrap()
    };
    let mut old = ticket("old");
    let mut new = ticket("new");
    let held = old.claim().unwrap();
    new.demand();
    assert!(new.claim().is_none() && held.yielded.is_cancelled() && held.withdraw().has_waiter);
    drop(held);
    assert!(old.claim().is_none());
    let held = new.claim().unwrap();
    assert!(old.claim().is_none() && !held.yielded.is_cancelled());
    drop(held);
    assert!(old.claim().is_some());
}

#[test]
fn an_orphan_is_adopted_by_its_workload_or_by_its_group_in_the_same_namespace() {
    let node = Node::new();
    let stranger = node.claim(record("other", "stranger", "$share/h/a"));
    let foreign =
        node.claim(Record { family: "office/Pod/p/c".into(), ..record("", "foreign", "$share/g/a") });
    let sibling = node.claim(record("blue", "sibling", "b"));
    let member = node.claim(record("green", "member", "$share/g/a"));
    store(&node.claim(record("blue", "gone", "$share/g/a")), "left");
    assert!(stranger.adopt(&[]).is_none() && foreign.adopt(&[]).is_none() && sibling.adopt(&[]).is_some());
    let orphan = member.adopt(&[]).unwrap();
    let (spool, _) = Spool::open(member.clone(), 1000).unwrap();
    let (moved, result) = spool.take_over(&orphan);
    result.unwrap();
    assert_eq!(spool.load(moved[0]).unwrap().unwrap().payload, b"left");
    orphan.end().unwrap();
    assert!(!orphan.directory.exists());
    drop(orphan);
    assert!(member.adopt(&[]).is_none());
}

#[test]
fn a_torn_or_damaged_file_costs_only_its_own_message() {
    let node = Node::new();
    let claim = node.claim(record("alarm", "pod", "a"));
    let files = ["cut", "changed", "whole", &"large".repeat(300)].map(|payload| store(&claim, payload));
    let path = |id: FileId| claim.directory.join(format!("{:012}.message", id.0));
    let bytes = std::fs::read(path(files[0])).unwrap();
    std::fs::write(path(files[0]), &bytes[..bytes.len() - 2]).unwrap();
    let mut bytes = std::fs::read(path(files[1])).unwrap();
    bytes[10] ^= 1;
    std::fs::write(path(files[1]), bytes).unwrap();
    std::fs::write(claim.directory.join("000000000005.message.new"), "torn").unwrap();
    std::fs::write(claim.directory.join(RECORD_FILE), "{").unwrap();
    drop(claim);

    let node = Node::at(node.directory, &[]);
    let claim = node.claim(record("alarm", "pod", "a"));
    let (spool, found) = Spool::open(claim.clone(), 1000).unwrap();
    let found: Vec<_> = found.into_iter().map(|id| spool.inspect(id, |_| true)).collect();
    assert!(matches!(found[..], [Found::Damaged, Found::Damaged, Found::Message { .. }, Found::TooLarge]));
    assert_eq!(std::fs::read_dir(&claim.directory).unwrap().count(), 4);
    let losses = || sampan_util::kept::findings(&claim.directory, sampan_util::kept::Outcome::Lost);
    assert!(losses()[0].contains("message.damaged"), "{:?}", losses());
    std::fs::remove_file(claim.directory.join("message.damaged")).unwrap();
    assert!(losses().is_empty());
    assert_eq!(node.sessions.state.lock().usage().messages, 2);
}

#[test]
fn a_session_and_the_node_store_no_more_than_their_limits() {
    let node = Node::new();
    let claims: Vec<_> = ["a", "b", "c", "d", "e"].map(|name| node.claim(record(name, name, "a"))).into();
    let refusal = |claim: &Claim| claim.reserve(Usage::of_file(1)).unwrap_err().to_string();
    claims[0].set_usage(SESSION_LIMIT);
    assert!(refusal(&claims[0]).starts_with("the session's store has reached its limit of 4096 messages"));
    for claim in &claims[..4] {
        claim.set_usage(SESSION_LIMIT);
    }
    assert!(refusal(&claims[4]).starts_with("the node's store"));
    assert_eq!(node.sessions.state.lock().usage(), NODE_LIMIT);
}

#[test]
fn the_messages_of_a_workload_without_a_pod_are_announced_daily_and_never_discarded() {
    let mut node = Node::new();
    store(&node.claim(record("gone", "gone", "a")), "left");
    drop(node.claim(record("empty", "empty", "a")));
    let running = node.claim(record("running", "running", "a"));
    running.set_usage(NODE_LIMIT);
    node.sessions.sweep();
    assert_eq!(node.reasons(), ["MessagesLeft"]);
    node.sessions.sweep();
    assert_eq!(node.sessions.state.lock().slots.len(), 2);

    for slot in node.sessions.state.lock().slots.values_mut() {
        slot.record.idle_hours = 365 * 24;
    }
    node.sessions.sweep();
    assert_eq!(node.reasons(), ["MessagesLeft"]);
    drop(running);
    let node = Node::at(node.directory, &[]);
    let (spool, files) = Spool::open(node.claim(record("gone", "successor", "a")), 1000).unwrap();
    assert_eq!(spool.load(files[0]).unwrap().unwrap().payload, b"left");
}

#[test]
fn an_expired_session_keeps_messages_that_the_node_has_not_counted() {
    let node = Node::new();
    let claim = node.claim(Record { expiry: 0, ..record("gone", "gone", "a") });
    store(&claim, "left");
    claim.set_usage(Usage::default());
    let directory = claim.directory.clone();
    drop(claim);
    node.sessions.sweep();
    assert_eq!(stored_in(&directory).unwrap().messages, 1);
}

#[test]
fn deleting_the_directory_of_a_session_makes_room_at_once() {
    let node = Node::new();
    let gone = node.claim(record("gone", "gone", "a"));
    let running = node.claim(record("on", "on", "a"));
    gone.set_usage(NODE_LIMIT);
    let directory = gone.directory.clone();
    drop(gone);
    assert!(running.reserve(Usage::of_file(1)).is_err());
    std::fs::remove_dir_all(directory).unwrap();
    std::fs::remove_dir_all(&running.directory).unwrap();
    store(&running, "new");
    assert!(running.directory.join(RECORD_FILE).exists());
}

#[test]
fn another_workload_of_the_group_does_not_replace_a_session_that_has_filters_of_its_own() {
    let node = Node::new();
    let member = node.claim(record("green", "member", "$share/g/a"));
    member.set_subscribed(Broker::parse("broker").as_ref());
    let filters = vec!["$share/g/a".into(), "b".into()];
    assert!(!node.claim(Record { filters, ..record("mixed", "mixed", "") }).withdraw().has_member);
    assert!(node.claim(record("blue", "plain", "$share/g/a")).withdraw().has_member);
}
