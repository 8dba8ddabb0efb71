//! How a consumer asks a poller for the values that have not changed. A subscription reports only changes, so a consumer that
//! comes later would never learn a setpoint. Repeating all values on a timer instead would cost flash and metered traffic. Pure.

use sampan_guest::mqtt::Message;

/// The level after the poller's prefix of a retained request to publish those values as readings. Its payload identifies it.
pub const REPUBLISH: &str = "republish";
/// That of a request to publish them with QoS 0, in topics whose last level is [`CURRENT`].
pub const READ: &str = "read";
pub const CURRENT: &str = "current";

/// What was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    pub republish: bool,
    pub read: bool,
}

impl Requests {
    pub fn add(&mut self, other: Self) {
        self.republish |= other.republish;
        self.read |= other.read;
    }
}

/// Collects a poller's requests.
#[derive(Default)]
pub(crate) struct Inbox {
    pub requests: Requests,
    /// The payload of the last retained request, which the broker repeats on each connection.
    last: Vec<u8>,
}

impl Inbox {
    /// Takes a message if it is a request, and returns whether it is.
    pub fn take(&mut self, prefix: &str, message: &Message) -> bool {
        match message.topic.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/')) {
            Some(READ) => self.requests.read = true,
            Some(REPUBLISH) => {
                let is_repeated = message.retain && message.payload == self.last;
                self.requests.republish |= !is_repeated;
                self.last.clone_from(&message.payload);
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retained_request_counts_once() {
        let mut inbox = Inbox::default();
        for (payload, retain, counts) in
            [("1", true, true), ("1", true, false), ("2", true, true), ("2", false, true)]
        {
            assert!(inbox.take("p", &Message { retain, ..Message::new("p/republish", payload) }));
            assert_eq!(std::mem::take(&mut inbox.requests).republish, counts, "{payload} {retain}");
        }
        assert!(!inbox.take("p", &Message::new("p/plc/set/read", "1")));
    }
}
