//! The inbox's decisions, as lists of actions.

use super::attempts::RETRY_SPACING;
use super::storing::{BLOCKED_AFTER, MAX_HELD, PATIENCE, STORE_AFTER};
use super::*;

const POLICY: Policy =
    Policy { order: Order::Relaxed, concurrency: 2, max_bytes: 100_000, ..Policy::HANDLER };
const SCRIPT: Policy = Policy { max_attempts: Some(3), max_bytes: 100_000, ..Policy::SCRIPT };
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// An inbox whose messages have their keys as identifiers and as the numbers of their files.
struct Run(Inbox<u16>, Instant);

impl Run {
    fn new(policy: Policy, topics: &[&str]) -> Self {
        let mut run = Self(Inbox::new(policy), Instant::now());
        topics.iter().for_each(|topic| run.receive(Message::new(*topic, ""), Disposition::Handle));
        run
    }

    fn receive(&mut self, message: Message, disposition: Disposition) {
        let id = u16::try_from(self.0.last_key + 1).unwrap();
        self.0.receive(
            Delivery { origin: Origin::Own, message, id, is_duplicate: false, disposition, token: id },
            self.1,
        );
    }

    fn redeliver(&mut self, topic: &str, id: u16) {
        let message = Message::new(topic, "");
        let disposition = Disposition::Handle;
        self.0.receive(
            Delivery { origin: Origin::Own, message, id, is_duplicate: true, disposition, token: id },
            self.1,
        );
    }

    fn actions(&mut self) -> String {
        let actions = std::iter::from_fn(|| self.0.next_action(self.1)).map(|action| match action {
            Action::Acknowledge(_, id) => format!("ack {id}"),
            Action::Store(batch) => {
                format!("store {:?}", batch.iter().map(|(key, _)| key.0).collect::<Vec<_>>())
            }
            Action::Remove(_, FileId(number)) => format!("remove {number}"),
            Action::Discarded(topic) => format!("discard {topic}"),
            Action::Dropped(topic) => format!("drop {topic}"),
        });
        let mut all: Vec<_> = actions.collect();
        while let Some(Call { key: Key(key), is_dead_letter, .. }) = self.0.next_call(self.1) {
            all.push(format!("{} {key}", if is_dead_letter { "move" } else { "call" }));
        }
        all.join(", ")
    }

    fn finish(&mut self, key: u64, outcome: Outcome) -> String {
        self.0.finish(Key(key), outcome, self.1);
        self.actions()
    }

    fn stored(&mut self, keys: &[u64]) -> String {
        self.0.stored(keys.iter().map(|key| (Key(*key), FileId(*key))));
        self.actions()
    }

    fn after(&mut self, pause: Duration) -> String {
        self.1 += pause;
        self.actions()
    }
}

#[test]
fn a_topics_messages_are_handled_in_order_and_all_are_acknowledged_in_the_order_of_arrival() {
    let mut run = Run::new(POLICY, &["a", "a", "b", "c"]);
    assert_eq!(run.actions(), "call 1, call 3");
    assert_eq!(run.finish(3, Outcome::Handled), "call 4");
    assert_eq!(run.finish(1, Outcome::Handled), "ack 1, call 2");
    assert_eq!(run.finish(2, Outcome::Handled), "ack 2, ack 3");
}

#[test]
fn a_failed_message_is_acknowledged_once_it_is_stored_and_retried_from_there() {
    let mut run = Run::new(POLICY, &["a", "a"]);
    run.actions();
    assert_eq!(run.finish(1, Outcome::Failed), "store [1], call 2");
    assert_eq!(run.finish(2, Outcome::Handled), "");
    assert_eq!(run.stored(&[1]), "ack 1, ack 2");
    for _ in 0..20 {
        assert_eq!(run.after(MINUTE), "call 1");
        assert_eq!(run.finish(1, Outcome::Failed), "");
    }
    assert!(run.0.next_call_time().unwrap() >= run.1 + MINUTE / 2);
    run.after(MINUTE);
    assert_eq!(run.finish(1, Outcome::Handled), "remove 1");
}

#[test]
fn the_backlog_of_a_slow_topic_is_stored_and_takes_turns_with_other_topics() {
    let mut run = Run::new(Policy { concurrency: 1, ..POLICY }, &["a", "a"]);
    assert_eq!((run.actions().as_str(), run.0.next_time(run.1)), ("call 1", Some(run.1 + STORE_AFTER)));
    assert_eq!(run.after(STORE_AFTER), "store [1, 2]");
    assert_eq!(run.stored(&[1, 2]), "ack 1, ack 2");
    ["a", "b"].into_iter().for_each(|topic| run.receive(Message::new(topic, ""), Disposition::Handle));
    assert_eq!(run.after(RETRY_SPACING), "store [3]");
    assert_eq!(run.finish(1, Outcome::Handled), "remove 1, call 4");
    assert_eq!(run.finish(4, Outcome::Handled), "call 2");
    assert_eq!(run.finish(2, Outcome::Handled), "remove 2, call 3");
    assert_eq!(run.finish(3, Outcome::Handled), "ack 3, ack 4");
    assert_eq!(run.stored(&[3]), "remove 3");
}

#[test]
fn a_message_that_cannot_be_stored_stays_unacknowledged_and_blocks_the_inbox() {
    let mut run = Run::new(POLICY, &["a", "b"]);
    run.actions();
    run.finish(2, Outcome::Handled);
    assert_eq!(run.finish(1, Outcome::Failed), "store [1]");
    run.0.store_failed(run.1);
    assert_eq!((run.stored(&[]).as_str(), run.0.is_blocked(run.1)), ("", false));
    assert_eq!((run.after(BLOCKED_AFTER).as_str(), run.0.is_blocked(run.1)), ("store [1], call 1", true));
    assert_eq!((run.stored(&[1]).as_str(), run.0.is_blocked(run.1)), ("ack 1, ack 2", false));
}

#[test]
fn a_crowd_of_failed_messages_loses_those_without_attempts_left() {
    let policy = Policy { concurrency: 16, max_attempts: Some(2), ..POLICY };
    let mut run = Run::new(policy, &["a", "b", "c", "d", "e", "f", "g", "h"]);
    run.actions();
    assert!((1..=8).all(|key| !run.finish(key, Outcome::Failed).contains("discard")));
    run.stored(&[1, 2, 3, 4, 5, 6, 7, 8]);
    run.after(MINUTE);
    assert_eq!(run.finish(2, Outcome::Failed), "discard b, remove 2");
    assert_eq!(run.finish(1, Outcome::Failed), "");
}

#[test]
fn stored_messages_that_no_filter_selects_are_kept_whatever_the_limit_of_attempts() {
    let mut run = Run::new(Policy { max_attempts: Some(1), ..POLICY }, &[]);
    for number in 1..=20 {
        run.0.restore(FileId(number), Summary::of(&Message::new("old", "")), Disposition::Ignore, run.1);
    }
    run.0.store_failed(run.1);
    assert_eq!((run.actions() + &run.after(MINUTE), run.0.stored_count()), (String::new(), 20));
}

#[test]
fn a_dead_letter_is_forgotten_only_after_the_broker_has_it() {
    let mut run = Run::new(Policy { has_dead_letters: true, max_attempts: Some(2), ..POLICY }, &["a", "b"]);
    run.actions();
    assert_eq!(run.finish(1, Outcome::Rejected), "move 1");
    assert_eq!(run.finish(1, Outcome::Handled), "ack 1");
    run.finish(2, Outcome::Failed);
    assert_eq!(run.stored(&[2]), "ack 2");
    assert_eq!(run.after(MINUTE), "call 2");
    assert_eq!(run.finish(2, Outcome::Failed) + &run.after(RETRY_SPACING), "move 2");
    assert_eq!(run.finish(2, Outcome::Failed), "");
    assert_eq!(run.after(MINUTE), "move 2");
    assert_eq!(run.finish(2, Outcome::Handled), "remove 2");
}

#[test]
fn rejected_messages_and_those_of_qos_0_are_not_retried() {
    let mut run = Run::new(POLICY, &["a"]);
    run.receive(Message { qos: Qos::AtMostOnce, ..Message::new("b", "") }, Disposition::Handle);
    run.receive(Message::new("c", ""), Disposition::Ignore);
    run.receive(Message::new("d", ""), Disposition::Hold);
    assert_eq!(run.actions(), "call 1, call 2");
    assert_eq!(run.finish(1, Outcome::Rejected), "discard a, ack 1, ack 3");
    assert_eq!(run.finish(2, Outcome::Failed), "discard b");
    assert_eq!(run.after(MINUTE), "");
}

#[test]
fn a_full_inbox_stores_its_messages_and_drops_those_of_qos_0_only_for_a_waiting_call() {
    let mut run = Run::new(Policy { max_bytes: 1000, ..POLICY }, &["a"]);
    run.receive(Message { qos: Qos::AtMostOnce, ..Message::new("a", [0; 1000]) }, Disposition::Handle);
    assert_eq!(run.actions(), "store [1], call 1");
    assert_eq!((run.stored(&[1]).as_str(), run.0.has_room()), ("ack 1", false));
    run.0.must_read = true;
    assert_eq!((run.actions().as_str(), run.0.has_room()), ("drop a", true));
}

#[test]
fn a_new_connection_gets_acknowledgements_only_for_what_it_has_delivered() {
    let mut run = Run::new(POLICY, &["a", "b"]);
    run.actions();
    run.0.disconnected(Origin::Own);
    run.redeliver("a", 1);
    assert_eq!(run.actions(), "");
    assert_eq!(run.finish(1, Outcome::Handled), "ack 1");
    assert_eq!(run.finish(2, Outcome::Handled), "");
    // The identifier is free again, so this is another message.
    run.redeliver("a", 1);
    assert_eq!(run.actions(), "call 4");
}

#[test]
fn a_stop_stores_what_holds_back_handled_messages_unless_the_pod_leaves_the_node() {
    for (mode, expected) in [(Mode::Pausing, "store [2]"), (Mode::Moving, "")] {
        let mut run = Run::new(POLICY, &["a", "a", "b", "b"]);
        run.actions();
        run.0.mode = mode;
        assert_eq!(run.finish(1, Outcome::Handled), "ack 1");
        assert_eq!(run.finish(3, Outcome::Handled), expected);
    }
}

#[test]
fn a_pod_that_leaves_the_node_moves_its_failed_messages_to_the_dead_letter_topic() {
    let mut run = Run::new(Policy { has_dead_letters: true, max_attempts: Some(10), ..POLICY }, &["a"]);
    run.actions();
    run.finish(1, Outcome::Failed);
    run.stored(&[1]);
    run.0.mode = Mode::Moving;
    assert_eq!(run.actions(), "move 1");
    assert_eq!(run.finish(1, Outcome::Failed) + &run.after(MINUTE), "");
}

#[test]
fn each_message_of_a_long_backlog_gets_its_first_attempt_in_order() {
    let mut run = Run::new(POLICY, &[]);
    for number in 1..=100 {
        run.0.restore(FileId(number), Summary::of(&Message::new("a", "")), Disposition::Handle, run.1);
    }
    run.receive(Message::new("a", ""), Disposition::Handle);
    assert_eq!(run.actions(), "store [101], call 1");
    assert_eq!(run.stored(&[101]), "ack 101");
    assert_eq!(run.finish(1, Outcome::NoRoom), "");
    assert_eq!((run.0.lanes.firsts().count(), run.0.stored_count()), (1, 101));
    assert_eq!(run.after(MINUTE), "call 1");
    assert_eq!(run.finish(1, Outcome::Failed), "call 2");
    assert_eq!(run.finish(2, Outcome::Rejected), "remove 2, discard a, call 3");
    for key in 3..=100 {
        assert_eq!(run.finish(key, Outcome::Handled), format!("remove {key}, call {}", key + 1));
    }
    assert_eq!(run.finish(101, Outcome::Handled), "remove 101");
    assert_eq!((run.after(MINUTE).as_str(), run.0.stored_count()), ("call 1", 1));
}

#[test]
fn stored_messages_keep_their_order_around_one_in_memory_and_beside_another_topic() {
    let mut run = Run::new(POLICY, &["a", "b"]);
    run.receive(Message { qos: Qos::AtMostOnce, ..Message::new("a", "") }, Disposition::Handle);
    ["a", "b"].into_iter().for_each(|topic| run.receive(Message::new(topic, ""), Disposition::Handle));
    assert_eq!(run.after(STORE_AFTER), "store [1, 2, 4, 5], call 1, call 2");
    assert_eq!(run.stored(&[1, 2, 4, 5]), "ack 1, ack 2, ack 4, ack 5");

    assert_eq!(run.finish(1, Outcome::Handled), "remove 1, call 3");
    run.0.mode = Mode::Moving;
    assert_eq!(run.finish(2, Outcome::Handled), "remove 2, call 5");
    assert_eq!(run.finish(3, Outcome::Handled), "call 4");
}

#[test]
fn skipped_messages_are_fetched_after_the_others_have_had_an_attempt_or_their_time() {
    let mut run = Run::new(POLICY, &["a", "a"]);
    run.receive(Message { qos: Qos::AtMostOnce, ..Message::new("b", "") }, Disposition::Handle);
    run.actions();
    run.finish(1, Outcome::Handled);
    run.0.skip_until(Origin::Own, run.1);
    assert!(
        run.0.skips(Origin::Own, Qos::AtLeastOnce, run.1)
            && !run.0.skips(Origin::Own, Qos::AtMostOnce, run.1)
    );
    assert!(!run.0.wants_redelivery(Origin::Own, run.1));
    assert!(run.0.wants_redelivery(Origin::Own, run.1 + MAX_CATCH_UP));
    run.finish(2, Outcome::Failed);
    assert!(run.0.wants_redelivery(Origin::Own, run.1));

    run.receive(Message::new("a", "x".repeat(POLICY.max_bytes / 2)), Disposition::Handle);
    run.actions();
    run.finish(4, Outcome::Failed);
    assert!(!run.0.wants_redelivery(Origin::Own, run.1 + MAX_FINAL_CATCH_UP), "it is half full");
    run.0.mode = Mode::Leaving;
    assert!(run.0.wants_redelivery(Origin::Own, run.1 + MAX_FINAL_CATCH_UP));
}

#[test]
fn by_default_a_handler_gets_no_message_after_a_newer_one_of_its_topic_and_requests_do_not_wait() {
    let mut run = Run::new(Policy::HANDLER, &[]);
    run.0.leave_requests_unordered();
    let mut request = Message::new("a", "");
    request.properties.response_topic = Some("response".to_owned());
    for message in [Message::new("a", "open"), Message::new("a", "close"), request] {
        run.receive(message, Disposition::Handle);
    }
    assert_eq!(run.actions(), "call 1, call 3");
    assert!(!run.finish(1, Outcome::Failed).contains("call"));
    assert!(run.after(SECOND).ends_with("call 1"));
    assert!(run.finish(1, Outcome::Handled).ends_with("call 2"));
}

#[test]
fn in_strict_order_a_failed_message_holds_up_its_topic_and_no_other() {
    let mut run = Run::new(SCRIPT, &["a", "a", "b", "b"]);
    assert_eq!(run.actions(), "call 1, call 3");
    assert_eq!(run.finish(1, Outcome::Failed), "");
    assert_eq!(run.finish(3, Outcome::Handled), "call 4");
    assert_eq!(run.after(SECOND), "call 1");
    run.0.postpone(Key(1), run.1);
    assert_eq!(run.actions(), "call 1");
    assert_eq!(run.finish(1, Outcome::Failed), "");
    assert_eq!(run.0.next_call_time(), Some(run.1 + 2 * SECOND));
    run.finish(4, Outcome::Handled);
    assert_eq!(run.after(2 * SECOND), "call 1");
    assert_eq!(run.finish(1, Outcome::Failed), "discard a, ack 1, call 2");
}

#[test]
fn a_failing_message_that_cannot_be_stored_is_hurried_before_the_window_is_full_unless_attempts_have_no_limit()
 {
    for (max_attempts, expected) in [(Some(3), "call 1"), (None, "")] {
        let mut run = Run::new(Policy { max_attempts, ..SCRIPT }, &["bad"]);
        run.actions();
        run.finish(1, Outcome::Failed);
        run.0.store_failed(run.1);
        for _ in 1..15 {
            assert_eq!(run.actions(), "");
            run.receive(Message::new("other", ""), Disposition::Ignore);
        }
        assert_eq!(run.actions(), expected);
    }
}

#[test]
fn a_stuck_topic_is_stored_late_in_one_place_and_keeps_its_turn() {
    let mut run = Run::new(Policy { concurrency: 1, ..SCRIPT }, &["a", "a", "b"]);
    assert_eq!(run.actions(), "call 1");
    assert_eq!(run.0.next_time(run.1), Some(run.1 + PATIENCE));
    assert_eq!(run.finish(1, Outcome::Failed), "call 3");
    run.finish(3, Outcome::Handled);
    for _ in 3..=MAX_HELD {
        assert_eq!(run.actions(), "");
        run.receive(Message::new("other", ""), Disposition::Ignore);
    }
    assert_eq!(run.actions(), "store [1, 2]");
    run.0.stored([(Key(1), FileId(7)), (Key(2), FileId(7))]);
    assert!(run.actions().starts_with("ack 1, ack 2, ack 3"));
    run.receive(Message::new("a", ""), Disposition::Handle);
    run.0.forgive(run.1);
    assert_eq!(run.actions(), "call 1");
    run.0.finish(Key(1), Outcome::Handled, run.1);
    assert_eq!(run.0.next_action(run.1), Some(Action::Remove(Key(1), FileId(7))));
    run.0.refill(Key(1), FileId(7), Summary::of(&Message::new("a", "")), run.1);
    assert_eq!(run.actions(), "call 1");
    assert_eq!(run.finish(1, Outcome::Handled), "remove 7, call 10");
}

#[test]
fn in_strict_order_messages_of_qos_0_behind_others_leave_half_of_the_memory() {
    let mut run = Run::new(Policy { max_bytes: 1500, ..SCRIPT }, &["a", "b"]);
    run.actions();
    for topic in ["a", "c", "d", "e"] {
        run.receive(Message { qos: Qos::AtMostOnce, ..Message::new(topic, "") }, Disposition::Handle);
    }
    assert_eq!(run.actions(), "drop a, drop e, call 4, call 5");
}

#[test]
fn a_topic_ends_with_its_newest_message_after_a_lost_acknowledgement() {
    for policy in [POLICY, SCRIPT] {
        let mut run = Run::new(policy, &["a", "a", "a"]);
        run.actions();
        assert_eq!(run.finish(1, Outcome::Handled), "ack 1, call 2");
        run.0.disconnected(Origin::Own);
        (1..=3).for_each(|id| run.redeliver("a", id));
        assert_eq!(run.finish(2, Outcome::Handled), "call 4");
        assert_eq!(run.finish(4, Outcome::Handled), "ack 1, call 5");
        assert_eq!(run.finish(5, Outcome::Handled), "ack 2, call 6");
        assert_eq!(run.finish(6, Outcome::Handled), "ack 3");
    }
}

#[test]
fn a_message_whose_acknowledgement_is_withheld_is_not_handled_again_on_a_new_connection() {
    let mut run = Run::new(SCRIPT, &["a"]);
    run.actions();
    assert!(run.0.withhold(Key(1)));
    assert_eq!(run.finish(1, Outcome::Handled), "");
    for _ in 0..3 {
        run.0.disconnected(Origin::Own);
        run.redeliver("a", 1);
        assert_eq!(run.actions(), "");
    }
    run.0.release(Key(1));
    assert_eq!(run.actions(), "ack 1");
}
