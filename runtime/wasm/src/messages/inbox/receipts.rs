//! The acknowledgements that one session owes, in the order in which its messages arrived. Pure.

use std::collections::VecDeque;

use sampan_mqtt_wire::Qos;

use super::Key;

/// A message as the broker knows it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Receipt {
    pub qos: Qos,
    pub id: u16,
    /// A hash of its topic and payload.
    pub fingerprint: u64,
}

/// See the module's description.
#[derive(Default)]
pub(super) struct Receipts {
    /// Those that the present connection awaits.
    owed: VecDeque<(Receipt, Key)>,
    /// Those of ended connections, which the broker will send again.
    former: Vec<(Receipt, Key)>,
}

impl Receipts {
    pub(super) fn len(&self) -> usize {
        self.owed.len()
    }

    /// The keys of the messages, the oldest first.
    pub(super) fn keys(&self) -> impl DoubleEndedIterator<Item = Key> {
        self.owed.iter().map(|(_, key)| *key)
    }

    pub(super) fn push(&mut self, receipt: Receipt, key: Key) {
        self.owed.push_back((receipt, key));
    }

    /// Takes a redelivery; tells whether its message is known from an earlier connection.
    pub(super) fn push_again(&mut self, receipt: Receipt) -> bool {
        let index = self.former.iter().position(|(known, _)| *known == receipt);
        index.map(|index| self.owed.push_back(self.former.remove(index))).is_some()
    }

    /// No further redelivery will come.
    pub(super) fn forget_former(&mut self) {
        self.former = Vec::new();
    }

    /// The connection has ended. Messages that are not `is_kept` will count as new ones.
    pub(super) fn disconnected(&mut self, is_kept: impl Fn(Key) -> bool) {
        self.former.extend(self.owed.drain(..).filter(|(_, key)| is_kept(*key)));
        self.former.drain(..self.former.len().saturating_sub(super::CAPACITY));
    }

    /// The oldest acknowledgement, if its message is settled.
    pub(super) fn pop(&mut self, is_settled: impl Fn(Key) -> bool) -> Option<Receipt> {
        self.owed.pop_front_if(|(_, key)| is_settled(*key)).map(|(receipt, _)| receipt)
    }
}
