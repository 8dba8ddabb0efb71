//! Decides whether the broker rejects one message, or all messages.
//!
//! A broker of MQTT 3.1.1 can reject a message only by closing the connection or by not acknowledging it. It does the
//! same when it is over its quota, and so does a bad network. Only a comparison tells them apart: after some failures,
//! a copy of a later message is sent ahead as a *probe*. The suspect counts as rejected when the broker has taken two
//! probes in a row, and has failed at the suspect before, between and after them.

use sampan_mqtt_wire::Qos;

use super::Outline;

/// The failures before the first probe, and between two probes.
const FAILURES_AT_FIRST: u8 = 3;
const FAILURES_BETWEEN: u8 = 2;
const PROOFS: u8 = 2;
/// The failures after which a message gives way to later ones of which none can be a probe.
const FAILURES_WITHOUT_PROBE: u8 = 60;
/// The most messages and bytes that are read to choose one probe. The next search goes on from there.
const MAX_CANDIDATES: usize = 1024;
const MAX_CANDIDATE_BYTES: usize = 1 << 20;

/// What is known about a suspect. A shell may store it, so that it outlasts a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trial {
    failures: u8,
    /// The failures since the last probe.
    recent: u8,
    /// The probes that the broker has taken in a row.
    proofs: u8,
    /// The key of the last probe, or at which the last search has ended; 0 for none.
    pub(super) cursor: u64,
    /// Whether the cursor is at the last probe.
    is_at_probe: bool,
    /// The keys of the last two probes that the broker has taken; 0 for none.
    pub(super) taken: [u64; 2],
}

/// What to do with the suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send,
    Probe,
    Reject,
}

/// The result of the search for a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    Found(Outline),
    /// The suspect is sent again.
    Nothing,
    /// Later messages have waited long enough, and none of them can be a probe.
    Hopeless,
}

/// Whether the broker would hardly reject both messages for the same reason.
fn differs(message: &Outline, other: &Outline) -> bool {
    message.topic != other.topic || message.bytes < other.bytes / 2
}

impl Trial {
    /// Reads what [`Self::encode`] has written. Earlier versions stored less.
    pub fn decode(bytes: &[u8]) -> Self {
        let byte = |index| bytes.get(index).copied().unwrap_or(0);
        let key =
            |index| bytes.get(index..).and_then(<[u8]>::first_chunk).copied().map_or(0, u64::from_le_bytes);
        Self {
            failures: byte(0),
            recent: byte(1),
            proofs: byte(2),
            cursor: key(3),
            is_at_probe: true,
            taken: [key(19), key(27)],
        }
    }

    /// The bytes to store.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.failures, self.recent, self.proofs];
        // Earlier versions take the second number for a position up to which all is delivered.
        for key in [self.cursor, 0].into_iter().chain(self.taken) {
            bytes.extend(key.to_le_bytes());
        }
        bytes
    }

    /// Whether the failures are more than those of an ordinary loss of the connection.
    pub(super) fn has_failed_often(self) -> bool {
        self.failures >= FAILURES_AT_FIRST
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

    pub(super) fn failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
        self.recent = self.recent.saturating_add(1);
    }

    pub(super) fn probe_failed(&mut self) {
        self.recent = 0;
        self.proofs = 0;
    }

    pub(super) fn probe_taken(&mut self, key: u64) {
        let [_, last] = self.taken;
        self.taken = [last, key];
        self.recent = 0;
        self.proofs = self.proofs.saturating_add(1);
    }

    /// Chooses a probe among the later messages from the cursor on.
    pub(super) fn search(&mut self, suspect: &Outline, later: impl Iterator<Item = Outline>) -> Search {
        let mut later = later.peekable();
        let is_overdue =
            self.failures >= FAILURES_WITHOUT_PROBE && self.cursor == 0 && later.peek().is_some();
        let mut candidates = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        // With fewer than two, the search would never move on.
        while (count < 2 || (count < MAX_CANDIDATES && bytes < MAX_CANDIDATE_BYTES))
            && let Some(message) = later.next()
        {
            count += 1;
            bytes += message.bytes;
            // A probe may arrive twice, so it is a message that is sent at least once.
            if message.qos == Qos::AtLeastOnce {
                candidates.push(message);
            }
        }
        if let Some(probe) = self.choose(suspect, &candidates) {
            self.cursor = probe.key;
            self.is_at_probe = true;
            return Search::Found(*probe);
        }
        // The next search goes on at the first unread message, or begins anew at the end of the queue.
        self.cursor = later.peek().map_or(0, |unread| unread.key);
        self.is_at_probe = false;
        if is_overdue && candidates.is_empty() { Search::Hopeless } else { Search::Nothing }
    }

    fn choose<'a>(&self, suspect: &Outline, candidates: &'a [Outline]) -> Option<&'a Outline> {
        let (first, rest) = candidates.split_first()?;
        // A probe that is like the suspect mostly fails with it, and if the broker has recovered, it arrives before its
        // turn. So these get rarer as the failures go on.
        let is_alike_due = self.recent >= self.failures / 2;
        if !self.is_at_probe || first.key != self.cursor {
            // The next message comes first while the trial is young: if it is taken, it need not be repeated.
            if self.failures == FAILURES_AT_FIRST {
                return Some(first);
            }
            let different = candidates.iter().find(|other| differs(other, suspect));
            return if is_alike_due { different.or(Some(first)) } else { different };
        }
        // The first candidate was the last probe.
        if self.proofs > 0 {
            // Only a message like that is as likely to be taken.
            return rest.first().filter(|next| !differs(first, next)).or(Some(first));
        }
        let different = rest.iter().find(|other| differs(other, suspect) && differs(other, first));
        if is_alike_due { different.or(rest.last()) } else { different }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of failures until the rejection, with a broker that takes these probes.
    fn failures(mut takes: impl Iterator<Item = bool>) -> Option<u8> {
        let mut trial = Trial::default();
        for _ in 0..1000 {
            match Trial::decode(&trial.encode()).step() {
                Step::Send => trial.failed(),
                Step::Probe if takes.next()? => trial.probe_taken(1),
                Step::Probe => trial.probe_failed(),
                Step::Reject => return Some(trial.failures),
            }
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
