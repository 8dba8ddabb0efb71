//! Decides when the log is committed and tidied, and what gives way when it is full.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_mqtt_wire::Qos;

use super::connection::Phase;
use super::metrics::Loss;
use super::problems::Incident;
use super::queue::Source;
use super::state::{Session, rejected_session_name};
use super::{Broker, earliest};
use crate::config::WhenFull;
use crate::message::{Message, QueueId, Sequence, Target};

/// Records for which nobody waits join the next commit, or get their own after this time.
const LAZY_DELAY: Duration = Duration::from_secs(10);
/// How often held-back messages are tried again while nothing happens.
const ROOM_RETRY: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);

#[derive(Default)]
pub struct Schedule {
    commit_at: Option<Duration>,
    /// When the deferred messages are committed, unless they are delivered before.
    deferred_until: Option<Duration>,
    committed_at: Option<Duration>,
    commit_backoff: Backoff,
    maintenance_backoff: Backoff,
    /// Queues whose progress is not in the log.
    dirty: BTreeSet<QueueId>,
    /// Queues with messages in the next commit.
    pub awaiting: BTreeSet<QueueId>,
    /// Whether a message is held back.
    pub wants_room: bool,
    /// Whether queues have moved on since the log was tidied.
    is_untidy: bool,
}

impl Schedule {
    fn next_commit(&self) -> Option<Duration> {
        self.commit_at.into_iter().chain(self.deferred_until).min()
    }
}

#[derive(Default)]
struct Backoff {
    until: Option<Duration>,
    pause: Duration,
}

impl Backoff {
    fn fail(&mut self, now: Duration) {
        self.pause = (2 * self.pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        self.until = Some(now + self.pause);
    }

    fn allows(&self, now: Duration) -> bool {
        self.until.is_none_or(|until| until <= now)
    }
}

impl Broker {
    /// Asks for a commit for which a client waits.
    pub(super) fn commit_soon(&mut self) {
        let next =
            self.storage.committed_at.map_or(Duration::ZERO, |last| last + self.config.commit_interval);
        earliest(&mut self.storage.commit_at, next);
    }

    pub(super) fn commit_later(&mut self) {
        earliest(&mut self.storage.commit_at, self.state.now + LAZY_DELAY);
    }

    /// Notes that a record about a session was appended, which the response to its client waits for.
    pub(super) fn note_change(&mut self, id: QueueId) {
        if let Some(session) = self.state.sessions.get_mut(&id).filter(|_| self.log.needs_commit()) {
            session.commit = self.log.commits() + 1;
            self.commit_soon();
        }
    }

    /// A client that changes nothing waits for no commit, so it can drain the log while the disk fails.
    pub(super) fn has_uncommitted_change(&self, id: QueueId) -> bool {
        self.state.sessions.get(&id).is_some_and(|session| session.commit > self.log.commits())
    }

    /// Whether more records of sessions may wait for a commit.
    pub(super) fn accepts_changes(&self) -> bool {
        !(self.log.is_failing() && self.log.has_full_batch())
    }

    /// Notes that a queue has moved on. With QoS 2 that is committed before the packet leaves, if the disk allows.
    pub(super) fn note_progress(&mut self, id: QueueId, qos: Qos) {
        self.storage.is_untidy = true;
        if self.log.keeps_state() && self.state.queues.get(&id).is_some_and(|queue| queue.is_durable) {
            self.storage.dirty.insert(id);
            let delay = if qos == Qos::ExactlyOnce { Duration::ZERO } else { LAZY_DELAY };
            earliest(&mut self.storage.commit_at, self.state.now + delay);
        }
    }

    /// Notes that a queue has taken or finished a message. For a deferred one, that is recorded only if it is committed.
    pub(super) fn note_delivery(&mut self, id: QueueId, sequence: Sequence, qos: Qos) {
        if !self.log.is_deferred(sequence) {
            self.note_progress(id, qos);
        }
    }

    /// Offers a message to its queues before it is written.
    pub(super) fn defer(&mut self, message: &Message, targets: &[Target]) {
        self.log.defer(message, targets);
        self.ready.extend(targets.iter().map(|target| target.queue));
        earliest(&mut self.storage.deferred_until, self.state.now + self.config.write_delay);
    }

    /// Clients get a deferred message after the bridges, so that they never act on one that a crash keeps from a bridge.
    pub(super) fn waits_for_bridge(&self, id: QueueId, sequence: Sequence) -> bool {
        let is_bridge = |id| self.state.sessions.get(&id).and_then(Session::bridge_name).is_some();
        self.log.queues_awaiting(sequence).any(is_bridge) && !is_bridge(id) && !self.log.is_failing()
    }

    /// Whether a session has yet to acknowledge a deferred message. A handler does so only when its own are acknowledged.
    pub(super) fn owes_deferred(&self, session: QueueId) -> bool {
        let is_member = |id| self.state.queues.get(&id).is_some_and(|queue| queue.members.contains(&session));
        self.log.queues_awaiting_any().any(|id| id == session || is_member(id))
    }

    pub(super) fn storage_deadline(&self) -> Option<Duration> {
        let Schedule { commit_backoff, maintenance_backoff, wants_room, is_untidy, .. } = &self.storage;
        let now = self.state.now;
        let commit =
            self.storage.next_commit().map(|time| time.max(commit_backoff.until.unwrap_or_default()));
        let maintenance = maintenance_backoff.until.filter(|_| !self.log.has_pending());
        let room = wants_room.then_some(if *is_untidy { now } else { now + ROOM_RETRY });
        [commit, maintenance, room].into_iter().flatten().min()
    }

    pub(super) fn commit_if_due(&mut self) {
        if self.log.discard_delivered() {
            self.release_held();
        }
        let now = self.state.now;
        let is_due = self.storage.next_commit().is_some_and(|time| time <= now) || self.log.has_full_batch();
        if is_due && self.storage.commit_backoff.allows(now) {
            self.commit();
        }
    }

    /// Commits the log, and then lets the acknowledgements and the new messages go.
    pub(super) fn commit(&mut self) {
        self.storage.dirty.extend(self.log.deferred_queues());
        self.has_progress |= self.storage.deferred_until.is_some();
        if !self.log.is_failing() {
            for id in std::mem::take(&mut self.storage.dirty) {
                self.state.progress_record(id, &mut |record| self.log.append(record));
            }
        }
        if let Err(error) = self.log.commit() {
            let report = format!("failed to write the log, so new messages are held back: {error}");
            self.counters.report_disk(self.state.now, &report);
            self.storage.commit_backoff.fail(self.state.now);
            return self.commit_soon();
        }
        (self.storage.commit_at, self.storage.committed_at) = (None, Some(self.state.now));
        (self.storage.commit_backoff, self.storage.is_untidy) = (Backoff::default(), true);
        if !self.storage.dirty.is_empty() {
            self.commit_later();
        }
        self.ready.append(&mut self.storage.awaiting);
        self.release_held();
    }

    /// Sends the responses that have waited for the pending records.
    fn release_held(&mut self) {
        self.has_progress |= self.storage.deferred_until.take().is_some();
        let mut accepted = Vec::new();
        for connection in self.connections.values_mut().filter(|connection| !connection.held.is_empty()) {
            connection.output.extend(std::mem::take(&mut connection.held));
            if connection.phase == Phase::Accepting {
                connection.phase = Phase::Open;
                accepted.push(connection.session);
            }
        }
        accepted.into_iter().for_each(|session| self.wake_session(session));
    }

    /// Frees what the queues no longer need.
    pub(super) fn tidy_log(&mut self) {
        let now = self.state.now;
        self.storage.is_untidy = false;
        if self.storage.wants_room {
            self.end_largest_abandoned();
        }
        if self.log.collect() {
            (self.storage.commit_backoff.until, self.storage.maintenance_backoff.until) = (None, None);
        }
        if self.storage.wants_room && self.storage.commit_backoff.allows(now) && self.log.has_pending() {
            self.commit();
        }
        if !self.storage.maintenance_backoff.allows(now) || self.log.has_pending() {
            return;
        }
        let used = self.log.used_bytes();
        match self.log.maintain(&self.state) {
            Ok(()) => self.storage.maintenance_backoff = Backoff::default(),
            Err(error) => {
                let effect = if self.log.is_writable() { "" } else { ", so new messages are held back" };
                self.counters
                    .report_disk(now, &format!("failed to write to the log's volume{effect}: {error}"));
                self.storage.maintenance_backoff.fail(now);
            }
        }
        self.storage.is_untidy |= self.log.used_bytes() < used;
    }

    /// Whether the log takes a message, after giving up old ones if that is configured.
    pub(super) fn make_room(&mut self, message: &Message, targets: &[Target]) -> bool {
        if self.log.has_full_batch() {
            self.commit_if_due();
            self.log.collect();
        }
        if self.log.has_room(message.size(), targets) {
            return true;
        }
        // Space that is only not collected yet is no reason to drop or hold back.
        if !self.storage.wants_room && !self.log.is_failing() {
            self.commit();
            self.tidy_log();
        }
        // On a full volume one segment goes at each attempt, because the space may be another program's fault.
        while !self.log.has_room(message.size(), targets)
            && self.config.when_full == WhenFull::DropOldest
            && self.drop_oldest()
        {
            self.tidy_log();
            if !self.log.is_writable() {
                break;
            }
        }
        let has_room = self.log.has_room(message.size(), targets);
        if !has_room && self.log.is_writable() {
            self.incidents.is_log_full = true;
            self.counters.report_disk(
                self.state.now,
                "the log is full, so new messages for long queues are held back",
            );
        }
        has_room
    }

    fn drop_oldest(&mut self) -> bool {
        let Some((last, losses)) = self.log.drop_oldest() else { return false };
        for (id, count) in losses {
            if let Some(queue) = self.state.queues.get_mut(&id) {
                queue.cursor = queue.cursor.max(last);
                queue
                    .taken
                    .retain(|taken| taken.flight.sequence > last || !matches!(taken.source, Source::Log(_)));
            }
            self.count_loss(Loss::LogFull, id, count.into());
            self.note_progress(id, Qos::AtLeastOnce);
        }
        true
    }

    fn is_abandoned(&self, session: &Session) -> bool {
        let is_configured = |name: &str| {
            self.config
                .bridges
                .iter()
                .any(|bridge| bridge.name == name || session.name == rejected_session_name(&bridge.name))
        };
        let is_long_away =
            self.config.abandoned_after.is_some_and(|limit| session.away(self.state.now) >= limit);
        session.connection.is_none() && is_long_away && !session.bridge_name().is_some_and(is_configured)
    }

    /// Ends the abandoned session or group with the longest backlog, if such backlogs are what fills the log.
    fn end_largest_abandoned(&mut self) {
        let is_abandoned =
            |id: &QueueId| self.state.sessions.get(id).is_some_and(|session| self.is_abandoned(session));
        let queues = self.state.queues.iter();
        let abandoned = queues.filter(|(id, queue)| {
            is_abandoned(id) || (queue.filter.is_some() && queue.members.iter().all(is_abandoned))
        });
        let sizes: Vec<_> = abandoned.map(|(id, _)| (self.log.backlog(*id).bytes, *id)).collect();
        let is_cause = sizes.iter().map(|(bytes, _)| bytes).sum::<u64>()
            > self.log.used_bytes().max(self.log.max_bytes() / 64) / 4;
        let Some((_, id)) = sizes.into_iter().max().filter(|_| is_cause) else { return };
        let members = self.state.queues.get(&id).map(|queue| queue.members.clone()).unwrap_or_default();
        members.into_iter().chain([id]).for_each(|session| self.end_abandoned(session, "the log is full"));
    }

    /// Ends the client's session, other than `spared`, that was abandoned first, and returns whether there is one. Those
    /// without messages come before the others.
    pub(super) fn end_longest_abandoned(&mut self, spared: QueueId) -> bool {
        let clients = self.state.sessions.iter().filter(|(_, session)| session.bridge_name().is_none());
        let abandoned = clients.filter(|(id, session)| **id != spared && self.is_abandoned(session));
        let rank = |(id, session): &(&QueueId, &Session)| {
            let is_empty = session.groups().chain([**id]).all(|queue| self.log.backlog(queue).messages == 0);
            (is_empty, session.away(self.state.now))
        };
        let oldest = abandoned.max_by_key(rank).map(|(id, _)| *id);
        oldest.inspect(|id| self.end_abandoned(*id, "the memory for sessions is full")).is_some()
    }

    fn end_abandoned(&mut self, id: QueueId, why: &str) {
        if self.state.sessions.contains_key(&id) {
            let (kind, name) = self.state.describe(id);
            log::warn!(
                "ending the session of {kind} {name:?}: it was away for longer than sampan_abandoned_after, and {why}"
            );
            self.counters.abandoned += 1;
            let queues = self.state.sessions.get(&id).into_iter().flat_map(Session::groups).chain([id]);
            if queues.map(|queue| self.log.backlog(queue).messages).sum::<u64>() > 0 {
                let subject = self.subject(id);
                self.incidents.record(Incident::SessionAbandoned, self.state.now, || {
                    format!("the session of {subject} has ended with its messages, because {why}; raise sampan_abandoned_after to keep it longer")
                });
            }
            self.end_session(id);
        }
    }
}
