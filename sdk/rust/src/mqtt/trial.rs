//! Decides whether the broker rejects the first message of the outbox, or all messages.
//!
//! A broker of MQTT 3.1.1 can reject a message only by closing the connection or by not acknowledging it. It does the
//! same when it is over its quota, and so does a bad network. Only a comparison tells them apart: after some failures,
//! a later message is sent ahead as a probe. The first message counts as rejected when the broker has taken two probes
//! in a row, and has failed at that message before, between and after them.

/// The failures before the first probe, and between two probes.
const FAILURES_AT_FIRST: u8 = 3;
const FAILURES_BETWEEN: u8 = 2;
const PROOFS: u8 = 2;
/// The failures after which a message gives way to later ones of which none can be a probe.
const FAILURES_WITHOUT_PROBE: u8 = 60;

/// What is known about the first message. It outlasts a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Trial {
    failures: u8,
    /// The failures since the last probe.
    recent: u8,
    /// The probes that the broker has taken in a row.
    proofs: u8,
    /// The position of the last probe; 0 before the first.
    pub probe: u64,
    /// The broker has taken all messages between the first one and this position; 0 if it has taken none.
    pub delivered: u64,
}

/// What to do with the first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send,
    Probe,
    Reject,
}

impl Trial {
    /// Earlier versions stored only the failures.
    pub(super) fn decode(note: &[u8]) -> Self {
        let byte = |index| note.get(index).copied().unwrap_or(0);
        let position =
            |index| note.get(index..).and_then(<[u8]>::first_chunk).copied().map_or(0, u64::from_le_bytes);
        Self {
            failures: byte(0),
            recent: byte(1),
            proofs: byte(2),
            probe: position(3),
            delivered: position(11),
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [
            &[self.failures, self.recent, self.proofs][..],
            &self.probe.to_le_bytes(),
            &self.delivered.to_le_bytes(),
        ]
        .concat()
    }

    pub(super) fn has_begun(self) -> bool {
        self.failures > 0
    }

    /// Whether the broker has taken the last probe.
    pub(super) fn has_proof(self) -> bool {
        self.proofs > 0
    }

    /// Whether the failures are more than those of an ordinary loss of the connection.
    pub(super) fn has_failed_often(self) -> bool {
        self.failures >= FAILURES_AT_FIRST
    }

    pub(super) fn is_overdue(self) -> bool {
        self.failures >= FAILURES_WITHOUT_PROBE
    }

    pub(super) fn step(self) -> Step {
        if self.proofs >= PROOFS && self.recent > 0 {
            Step::Reject
        } else if self.has_failed_often() && self.recent >= FAILURES_BETWEEN {
            Step::Probe
        } else {
            Step::Send
        }
    }

    pub(super) fn with_delivered(self, delivered: u64) -> Self {
        Self { delivered, ..self }
    }

    pub(super) fn failed(self) -> Self {
        Self { failures: self.failures.saturating_add(1), recent: self.recent.saturating_add(1), ..self }
    }

    pub(super) fn probe_failed(self, probe: u64) -> Self {
        Self { recent: 0, proofs: 0, probe, ..self }
    }

    pub(super) fn probe_taken(self, probe: u64) -> Self {
        Self { recent: 0, proofs: self.proofs.saturating_add(1), probe, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of failures until the rejection, with a broker that takes these probes.
    fn failures(mut takes: impl Iterator<Item = bool>) -> Option<u8> {
        let mut trial = Trial::default();
        for _ in 0..1000 {
            trial = match Trial::decode(&trial.encode()).step() {
                Step::Send => trial.failed(),
                Step::Probe if takes.next()? => trial.probe_taken(1),
                Step::Probe => trial.probe_failed(1),
                Step::Reject => return Some(trial.failures),
            };
        }
        None
    }

    #[test]
    fn only_two_probes_in_a_row_prove_a_rejection() {
        assert_eq!(failures(std::iter::repeat(true)), Some(6));
        assert_eq!(failures(std::iter::repeat(false)), None);
        assert_eq!(failures([true, false].into_iter().cycle()), None);
        assert_eq!(Trial::decode(&[200]).step(), Step::Send);
    }
}
