//! The acknowledgements of received messages. MQTT requires them in the order in which the messages arrived.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use super::wire::{self, Packet, kind};
use super::{Delivery, Qos};

struct Unacknowledged {
    delivery: Delivery,
    qos: Qos,
    is_handled: bool,
}

pub(super) struct Inbox {
    waiting: VecDeque<Unacknowledged>,
    /// The message that has arrived last.
    pub last: Delivery,
    /// Received exactly-once messages that the broker has not released.
    unreleased: BTreeSet<u16>,
}

impl Inbox {
    pub(super) fn new() -> Self {
        let last = Delivery { number: 0, id: 0, is_duplicate: false };
        Self { waiting: VecDeque::new(), last, unreleased: BTreeSet::new() }
    }

    /// Returns whether the message is new to the program.
    pub(super) fn arrived(&mut self, packet: &Packet, id: u16, qos: Qos) -> io::Result<bool> {
        // A broker has no more identifiers.
        if self.waiting.len() > u16::MAX.into() {
            return Err(wire::malformed());
        }
        let is_duplicate = packet.flags & wire::DUPLICATE != 0;
        self.last = Delivery { number: self.last.number + 1, id, is_duplicate };
        let is_new = qos != Qos::ExactlyOnce || self.unreleased.insert(id);
        if qos != Qos::AtMostOnce {
            self.waiting.push_back(Unacknowledged { delivery: self.last, qos, is_handled: !is_new });
        }
        Ok(is_new)
    }

    pub(super) fn handled(&mut self, delivery: Delivery) {
        let index = self.waiting.binary_search_by_key(&delivery, |message| message.delivery);
        if let Some(message) = index.ok().and_then(|index| self.waiting.get_mut(index)) {
            message.is_handled = true;
        }
    }

    /// Adds the acknowledgements whose turn has come.
    pub(super) fn fill(&mut self, output: &mut Vec<u8>) {
        while let Some(message) = self.waiting.pop_front_if(|message| message.is_handled) {
            let kind = if message.qos == Qos::ExactlyOnce { kind::PUBREC } else { kind::PUBACK };
            output.extend(Packet::new(kind, &message.delivery.id.to_be_bytes()).encode());
        }
    }

    pub(super) fn released(&mut self, id: u16) {
        self.unreleased.remove(&id);
    }

    /// The broker sends again what it has no acknowledgement for, and the program gets what it has not handled.
    pub(super) fn disconnected(&mut self) {
        for message in
            self.waiting.drain(..).filter(|message| message.qos == Qos::ExactlyOnce && !message.is_handled)
        {
            self.unreleased.remove(&message.delivery.id);
        }
    }

    pub(super) fn session_lost(&mut self) {
        self.unreleased.clear();
    }
}
