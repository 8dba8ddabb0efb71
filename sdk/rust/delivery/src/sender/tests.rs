//! How a sender repeats the messages of a connection that has ended, counted in round trips.

use std::collections::BTreeSet;

use sampan_mqtt_wire::kind;

use super::*;

const WINDOW: usize = 256;
const NOW: Duration = Duration::ZERO;

/// A shell whose keys are also its packet identifiers. Each message has its own topic.
struct Shell {
    sender: Sender,
    queue: BTreeSet<u16>,
    rejected: Vec<u16>,
}

fn outline(id: u16) -> Outline {
    Outline::new(id.into(), &id.to_string(), &[], Qos::AtLeastOnce)
}

impl Shell {
    fn new(policy: Policy, count: u16) -> Self {
        Self { sender: Sender::new(policy), queue: (1..=count).collect(), rejected: Vec::new() }
    }

    /// Sends what the sender admits, and returns it.
    fn send(&mut self) -> Vec<u16> {
        let mut sent = Vec::new();
        for id in self.queue.clone() {
            let message = outline(id);
            let mut admission = self.sender.admit(&message, NOW);
            if let Admission::NeedsProbe(from) = admission {
                let later = self.queue.iter().copied().map(outline).filter(|other| other.key >= from);
                admission = self.sender.choose_probe(&message, later, NOW);
            }
            match admission {
                Admission::Send if sent.len() < WINDOW => {
                    self.sender.sent(message, id, NOW);
                    sent.push(id);
                }
                Admission::Probe(key) => {
                    let probe = key.try_into().unwrap();
                    self.sender.sent_probe(outline(probe), probe, NOW);
                    return vec![probe];
                }
                Admission::Delivered => _ = self.queue.remove(&id),
                Admission::Rejected(_) => {
                    self.sender.withdraw(message.key);
                    self.queue.remove(&id);
                    self.rejected.push(id);
                }
                _ => break,
            }
        }
        sent
    }

    fn acknowledge(&mut self, ids: &[u16]) {
        for id in ids {
            if self.sender.respond(kind::PUBACK, (*id, 0), None, NOW) != Response::ProbeTaken {
                self.queue.remove(id);
            }
        }
    }

    /// Ends the connection with a window in flight.
    fn interrupt(&mut self, ending: Ending) {
        self.send();
        self.sender.disconnected(ending, NOW);
    }

    /// The numbers of messages in the next round trips to a broker that takes all.
    fn round_trips<const COUNT: usize>(&mut self) -> [usize; COUNT] {
        std::array::from_fn(|_| {
            let sent = self.send();
            self.acknowledge(&sent);
            sent.len()
        })
    }
}

#[test]
fn after_each_cut_the_oldest_message_is_repeated_alone_and_the_others_together() {
    for policy in [Policy::OUTBOX, Policy::HANDLER, Policy::BRIDGE] {
        let mut shell = Shell::new(policy, 2000);
        for _ in 0..3 {
            shell.interrupt(Ending::Closed);
            assert_eq!(shell.round_trips(), [1, WINDOW]);
        }
    }
}

#[test]
fn a_cut_at_the_oldest_message_alone_says_nothing_about_the_others() {
    let mut shell = Shell::new(Policy::OUTBOX, 1000);
    shell.interrupt(Ending::Closed);
    shell.interrupt(Ending::Closed);
    assert_eq!(shell.round_trips(), [1, WINDOW]);
}

#[test]
fn messages_whose_repetition_is_cut_too_are_sent_one_at_a_time() {
    let mut shell = Shell::new(Policy::OUTBOX, 1000);
    shell.interrupt(Ending::Closed);
    assert_eq!(shell.round_trips(), [1]);
    shell.interrupt(Ending::Closed);
    assert_eq!(shell.round_trips(), [1; WINDOW]);
    assert_eq!(shell.round_trips(), [WINDOW]);
}

#[test]
fn messages_are_sent_one_at_a_time_at_once_if_the_broker_blames_one() {
    const PACKET_TOO_LARGE: u8 = 0x95;
    let mut shell = Shell::new(Policy::OUTBOX, 1000);
    shell.interrupt(Ending::Dismissed(PACKET_TOO_LARGE));
    assert_eq!(shell.round_trips(), [1; WINDOW]);
}

#[test]
fn a_message_that_closes_the_connection_is_found_although_earlier_acknowledgements_are_lost() {
    const BAD: u16 = 100;
    // A handler's call fails at the third attempt alone, and an outbox's message after a trial of six.
    for (policy, expected) in [(Policy::HANDLER, 2 + 3), (Policy::OUTBOX, 2 + 6)] {
        let mut shell = Shell::new(policy, 300);
        let mut closed = 0;
        for _ in 0..1000 {
            let sent = shell.send();
            if sent.contains(&BAD) {
                shell.sender.disconnected(Ending::Closed, NOW);
                closed += 1;
            } else {
                shell.acknowledge(&sent);
            }
        }
        assert_eq!((shell.rejected, shell.queue.len(), closed), (vec![BAD], 0, expected));
    }
}

#[test]
fn a_message_of_qos_0_waits_until_the_repeated_ones_are_acknowledged() {
    let mut shell = Shell::new(Policy::OUTBOX, 3);
    shell.interrupt(Ending::Closed);
    assert_eq!(shell.round_trips(), [1]);
    assert_eq!(shell.send(), [2, 3]);
    let message = Outline { qos: Qos::AtMostOnce, ..outline(4) };
    assert_eq!(shell.sender.admit(&message, NOW), Admission::Wait);
    shell.acknowledge(&[2, 3]);
    assert_eq!(shell.sender.admit(&message, NOW), Admission::Send);
}
