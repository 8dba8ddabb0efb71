//! Follows the log's records across its segments, and decides what a gap in them costs. No I/O.
//!
//! A gap costs nothing if the tables hold all entries in it. Otherwise the log ends at the gap: the entries behind it
//! presuppose the lost ones, and without these they could give a state that never existed, such as a volume without its claim.

use std::collections::VecDeque;

use bytes::Bytes;

use super::LostEntries;
use super::record::{LogId, LogState, Record, Vote};

/// An entry that does not follow the one before it, although no record is missing.
#[derive(Debug, thiserror::Error)]
#[error("has entry {entry} after entry {previous}")]
pub(super) struct Disorder {
    entry: LogId,
    previous: LogId,
}

/// The stream's state while it is read.
#[derive(Default)]
pub(super) struct Replay {
    /// The last entry that the tables hold.
    applied: LogId,
    started: bool,
    /// The entry before the first that is left.
    begins_after: LogId,
    pub(super) state: LogState,
    entries: VecDeque<(LogId, Bytes)>,
    /// Set while records are missing, and no later one has connected with the entries before them or with the tables.
    gap: Option<Gap>,
    /// Whether there was any gap.
    pub(super) had_gap: bool,
    /// The newest vote that was seen anywhere, also behind a gap.
    newest_vote: Option<Vote>,
}

/// What was seen behind a gap.
#[derive(Default)]
struct Gap {
    /// The newest entry that is known to have existed.
    last: Option<LogId>,
    payloads: Vec<Bytes>,
}

/// The log after its last record.
pub(super) struct Replayed {
    pub(super) state: LogState,
    pub(super) entries: Vec<(LogId, Bytes)>,
    /// The entry of the tables, if the log ends before it.
    pub(super) jump: Option<LogId>,
    pub(super) had_gap: bool,
    pub(super) lost: Option<LostEntries>,
}

impl Replay {
    pub(super) fn new(applied: LogId) -> Self {
        Self { applied, ..Self::default() }
    }

    /// Notes that records are missing here.
    pub(super) fn gap(&mut self) {
        self.had_gap = true;
        self.gap.get_or_insert_default();
    }

    pub(super) fn record(&mut self, record: &Record) -> Result<(), Disorder> {
        match record {
            Record::Head { state, .. } => self.head(state),
            Record::Entry { id, payload } => self.entry(*id, payload)?,
            Record::Vote(vote) => self.see_vote(Some(*vote)),
            Record::TruncateAfter(id) if self.gap.is_none() => self.truncate_after(*id),
            Record::TruncateAfter(_) | Record::Purge(_) | Record::Committed(_) | Record::Resumed { .. } => {}
        }
        if self.gap.is_none() {
            self.state.apply(record);
        }
        Ok(())
    }

    fn head(&mut self, head: &LogState) {
        self.see_vote(head.vote);
        let follows_entries = match self.gap {
            None => self.started && head.last.index <= self.state.last.index,
            // The gap may hide a truncation, so the term must match too.
            Some(_) => self.started && self.entries.iter().any(|(id, _)| *id == head.last),
        };
        if follows_entries {
            self.truncate_after(head.last);
            self.gap = None;
        } else if head.last.index > self.applied.index {
            self.gap();
            self.see_entry(head.last);
        } else if self.started || self.gap.is_some() {
            self.gap();
            self.begin_at_tables();
        } else {
            self.started = true;
            self.begins_after = head.last;
        }
    }

    fn entry(&mut self, id: LogId, payload: &Bytes) -> Result<(), Disorder> {
        let previous = self.state.last;
        let is_next = id.index == previous.index + 1;
        match &mut self.gap {
            None if !is_next => return Err(Disorder { entry: id, previous }),
            None => {}
            // Within one term nothing is truncated, so the gap held no entry.
            Some(_) if self.started && is_next && id.term == previous.term => self.gap = None,
            Some(_) if id.index <= self.applied.index + 1 => self.begin_at_tables(),
            Some(gap) => {
                gap.payloads.push(payload.clone());
                self.see_entry(id);
                return Ok(());
            }
        }
        self.entries.push_back((id, payload.clone()));
        Ok(())
    }

    /// Closes a gap by dropping all entries before it.
    fn begin_at_tables(&mut self) {
        self.entries.clear();
        self.begins_after = self.applied;
        self.started = true;
        self.gap = None;
    }

    fn see_entry(&mut self, id: LogId) {
        if let Some(gap) = &mut self.gap {
            gap.last = gap.last.max(Some(id));
        }
        // Whoever has an entry of a term must never vote in that term again.
        self.see_vote(Some(Vote { term: id.term, node: 0, committed: false }));
    }

    fn see_vote(&mut self, vote: Option<Vote>) {
        let rank = |vote: Option<Vote>| vote.map(|vote| (vote.term, vote.committed, vote.node != 0));
        if rank(vote) > rank(self.newest_vote) {
            self.newest_vote = vote;
        }
    }

    fn truncate_after(&mut self, id: LogId) {
        while self.entries.back().is_some_and(|(last, _)| last.index > id.index) {
            self.entries.pop_back();
        }
    }

    /// Ends the replay. `recorded` is the state in the file `end`, if that is newer than the last gap; `installed` is as for [`super::Wal::open`].
    pub(super) fn finish(mut self, recorded: Option<LogState>, installed: LogId) -> Replayed {
        let applied = self.applied;
        let is_short = self.state.last.index < applied.index;
        // After a whole state was installed, the program may have ended before the log was cut to it.
        if is_short && applied != installed {
            self.gap();
        }
        if is_short {
            self.state.apply(&Record::Purge(applied));
        }
        if self.had_gap {
            if let Some(recorded) = recorded {
                self.see_vote(recorded.vote);
                self.see_entry(recorded.last);
            }
            self.see_vote(Some(Vote { term: self.state.last.term, node: 0, committed: false }));
            self.state.vote = self.newest_vote;
        }
        let mut state = self.state;
        let lost = self.gap.and_then(|gap| {
            // Evidence that ends before the tables does not say where the log ended.
            let count = match gap.last.filter(|last| last.index >= applied.index) {
                Some(last) if last <= state.last => return None,
                // A later term may have replaced entries, and then their number is not known.
                last => {
                    last.and_then(|last| last.index.checked_sub(state.last.index)).filter(|count| *count > 0)
                }
            };
            Some(LostEntries { after: state.last, count, payloads: gap.payloads })
        });
        state.purged = state.purged.max(self.begins_after);
        let mut entries = Vec::from(self.entries);
        entries.retain(|(id, _)| id.index > state.purged.index);
        Replayed { state, entries, jump: is_short.then_some(applied), had_gap: self.had_gap, lost }
    }
}
