//! Carries out the [`Trial`] of the first message: chooses probes, and sets the message aside.

use std::io;

use super::{Flight, Limits, Message, Now, Packet, Qos, Sender, Step, Trial};

/// The most records that are read to choose one probe.
const MAX_CANDIDATES: usize = 256;

struct Candidate {
    message: Message,
    start: u64,
    end: u64,
}

/// Whether the broker would hardly reject both messages for the same reason.
fn differs(message: &Message, other: &Message) -> bool {
    message.topic != other.topic || message.payload.len() < other.payload.len() / 2
}

impl Sender {
    /// Sends a probe ahead of the first message, or says why that message is given up, or does neither.
    pub(super) fn judge(
        &mut self,
        first: &Message,
        limits: Limits,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<String>> {
        let trial = self.trial();
        let Some((start, end)) = self.flights.front().map(|flight| (flight.start, flight.end)) else {
            return Ok(None);
        };
        if trial.step() == Step::Reject {
            let Some(report) = self.give_way(start, &first.topic) else { return Ok(None) };
            self.flights.retain(|flight| flight.start == start || flight.start >= trial.delivered);
            self.flights.iter_mut().take(1).for_each(|flight| flight.end = end.max(trial.delivered));
            return Ok(Some(report));
        }
        let Some(candidate) = self.choose(first, end, limits, now)? else {
            // This is no proof, so the message gives way only if it is kept.
            let gives_way =
                trial.is_overdue() && end < self.store.outbox.end() && self.store.set_aside(start).is_ok();
            if gives_way {
                self.store.mark_unproven();
            }
            return Ok(gives_way.then(|| format!("a message to {}: {}", first.topic, self.symptom)));
        };
        let (id, message) = (self.next_id(), self.fit(candidate.message, limits));
        output.extend(Packet::publish(self.version, &message, id)?.encode());
        self.probe =
            Some(Flight { stage: self.sent(now), ..Flight::new(candidate.start, candidate.end, id) });
        self.pace.sent(now.running);
        Ok(None)
    }

    /// Moves a message that has failed its trial out of the way, and returns the report. The cause may be a policy that
    /// is mended later, so the message stays first if it cannot be kept elsewhere.
    fn give_way(&mut self, start: u64, topic: &str) -> Option<String> {
        let report = format!("a message to {topic}: {}", self.symptom);
        let Err(error) = self.store.set_aside(start) else { return Some(report) };
        match self.store.outbox.repeat(start) {
            Ok(()) => {
                Some(format!("{report}; it is sent again later, since it could not be set aside: {error}"))
            }
            Err(error) => {
                log::warn!("failed to set aside {report}; it holds up the others: {error}");
                None
            }
        }
    }

    /// The probe for the first message, which ends at `second`.
    fn choose(
        &self,
        first: &Message,
        second: u64,
        limits: Limits,
        now: Now,
    ) -> io::Result<Option<Candidate>> {
        let trial = self.trial();
        let mut candidates = Candidates { sender: self, position: trial.probe.max(second), limits, now };
        let Some(last) = candidates.next(MAX_CANDIDATES)? else {
            return Candidates { position: second, ..candidates }.next(MAX_CANDIDATES);
        };
        if trial.probe == 0 {
            return Ok(Some(last));
        }
        if trial.has_proof() {
            // Only a message like the last probe is as likely to be taken.
            let next = candidates.next(1)?.filter(|next| !differs(&last.message, &next.message));
            return Ok(next.or(Some(last)));
        }
        // The search goes on from the last probe, and begins anew at the end of the outbox.
        let mut farthest = None;
        for _ in 0..MAX_CANDIDATES {
            match candidates.next(1)? {
                Some(next) if differs(&next.message, first) && differs(&next.message, &last.message) => {
                    return Ok(Some(next));
                }
                next => farthest = next.or(farthest),
            }
        }
        match farthest {
            None => Candidates { position: second, ..candidates }.next(MAX_CANDIDATES),
            some => Ok(some),
        }
    }

    /// The broker has acknowledged the probe.
    pub(super) fn probe_taken(&mut self, probe: &Flight) {
        let trial = self.trial().probe_taken(probe.start);
        let gap = self.flights.front().map_or(0, |first| first.end).max(trial.delivered);
        let delivered = if probe.start == gap { probe.end } else { trial.delivered };
        self.note(probe, trial.with_delivered(delivered));
    }

    /// Stores a probe's result, unless a full outbox has dropped the message on trial meanwhile.
    pub(super) fn note(&mut self, probe: &Flight, trial: Trial) {
        if trial.has_begun() && probe.start > self.store.outbox.head() {
            self.store.outbox.set_note(trial.encode());
        }
    }
}

/// Reads the messages that can be probes. A probe may arrive twice, so they are those that are sent at least once.
struct Candidates<'a> {
    sender: &'a Sender,
    position: u64,
    limits: Limits,
    now: Now,
}

impl Candidates<'_> {
    /// The next one among so many records.
    fn next(&mut self, records: usize) -> io::Result<Option<Candidate>> {
        for _ in 0..records {
            let start = self.position;
            if start >= self.sender.store.outbox.end() {
                break;
            }
            let (message, end) = self.sender.store.read(start, self.now.unix)?;
            self.position = end;
            let fits = |message: &Message| {
                message.qos.min(self.limits.qos) == Qos::AtLeastOnce
                    && message.properties.expiry != Some(0)
                    && end - start < self.limits.packet_bytes.into()
            };
            if let Some(message) = message.filter(fits) {
                return Ok(Some(Candidate { message, start, end }));
            }
        }
        Ok(None)
    }
}
