//! Tells what is wrong with the broker, for the pod's condition. What only a client does wrong is not among it.
//!
//! Some problems follow from the state. Others are events, such as a dropped message, and stay for a while after the last.

use std::collections::BTreeMap;
use std::time::Duration;

use sampan_guest::problems::{Cause, Problem};

use super::Broker;
use super::metrics::Loss;
use crate::message::QueueId;

const EVENT_TIME: Duration = Duration::from_mins(5);
const DAMAGE_TIME: Duration = Duration::from_hours(1);
/// So many takeovers of one client ID, each within this time of the last, show two clients with that ID.
const TAKEOVERS: u32 = 4;
const TAKEOVER_TIME: Duration = Duration::from_mins(1);
const MAX_CONTESTED_IDS: usize = 64;
/// Names from clients are cut to this many characters.
const NAME_LENGTH: usize = 80;
pub const MORE_MEMORY: &str = "raise the container's resources.limits.memory, and memory_limit if it is set";

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    Dropped(Loss),
    SessionAbandoned,
    /// The broker has refused a packet or a message for its size.
    TooLarge,
    /// A limit has refused a connection, a session or a subscription.
    LimitReached,
    /// The remote broker of the bridge with this index has refused a message.
    RefusedRemotely(usize),
    SharedClientId,
    Damage,
    /// An edit has ended a log that is not persistent, with messages in it.
    BacklogDiscarded,
}

/// The losses of data that no edit cures, each with the time for which it is still reported.
#[derive(Default)]
pub struct Losses(Vec<(Incident, Problem, Duration)>);

#[derive(Default)]
pub struct Incidents {
    /// The first problem of each kind, so that its text stays the same, and when it ends.
    recent: BTreeMap<Incident, (Problem, Duration)>,
    /// The takeovers in a row of each session, and the time of the last.
    takeovers: BTreeMap<QueueId, (u32, Duration)>,
    /// How much damage was reported.
    damaged: u64,
    /// Whether the log has refused a message, and has not become much smaller since.
    pub is_log_full: bool,
}

impl Incidents {
    pub fn record(&mut self, incident: Incident, now: Duration, message: impl FnOnce() -> String) {
        let (reason, cause, time) = match incident {
            Incident::Dropped(_) | Incident::SessionAbandoned => {
                ("MessagesDropped", Cause::Other, EVENT_TIME)
            }
            Incident::TooLarge => ("MessagesRejected", Cause::Other, EVENT_TIME),
            Incident::LimitReached => ("LimitReached", Cause::Other, EVENT_TIME),
            Incident::RefusedRemotely(_) => ("MessagesRejected", Cause::Peer, 2 * TAKEOVER_TIME),
            Incident::SharedClientId => ("DuplicateClientId", Cause::Peer, TAKEOVER_TIME),
            Incident::Damage | Incident::BacklogDiscarded => ("DataLost", Cause::Other, DAMAGE_TIME),
        };
        let entry =
            self.recent.entry(incident).or_insert_with(|| (Problem::new(reason, cause, message()), now));
        entry.1 = now + time;
    }

    /// Records that a connection has thrown out another with its client ID.
    pub fn record_takeover(&mut self, session: QueueId, client_id: &str, now: Duration) {
        self.takeovers.retain(|_, (_, last)| now < *last + TAKEOVER_TIME);
        if self.takeovers.len() >= MAX_CONTESTED_IDS && !self.takeovers.contains_key(&session) {
            return;
        }
        let (count, last) = self.takeovers.entry(session).or_default();
        *count = count.saturating_add(1);
        *last = now;
        if *count >= TAKEOVERS {
            self.record(Incident::SharedClientId, now, || {
                let name = quoted(client_id);
                format!("clients with the ID {name} throw each other out again and again; give each its own client ID")
            });
        }
    }
}

/// A name that a client has chosen, fit for a message.
pub fn quoted(name: &str) -> String {
    format!("{:?}", name.chars().take(NAME_LENGTH).collect::<String>())
}

impl Broker {
    /// All that is wrong now.
    pub fn problems(&mut self) -> Vec<Problem> {
        let now = self.state.now;
        self.record_damage();
        self.incidents.recent.retain(|_, (_, until)| now < *until);
        let mut all: Vec<_> = self.incidents.recent.values().map(|(problem, _)| problem.clone()).collect();
        all.extend(self.storage_problem());
        for index in 0..self.bridges.len() {
            let count = all.len();
            self.add_bridge_problems(index, &mut all);
            // Any other problem of the bridge explains its backlog.
            let is_sound = all.len() == count;
            all.extend(self.lag_problem(index, is_sound));
        }
        all
    }

    /// What the broker that follows this one in its container must go on reporting.
    pub fn take_losses(&mut self) -> Losses {
        let now = self.state.now;
        self.record_damage();
        let has_backlog = self.state.queues.keys().any(|id| self.log.backlog(*id).messages > 0);
        if has_backlog && !self.log.keeps_state() {
            self.incidents.record(Incident::BacklogDiscarded, now, || {
                "an edit of the configuration has discarded queued messages, because persistence is off; mount a volume \
                 at persistence_location, and remove `persistence false` if it is set"
                    .to_owned()
            });
        }
        let mut losses = Vec::new();
        for incident in [Incident::Damage, Incident::BacklogDiscarded] {
            if let Some((problem, until)) = self.incidents.recent.remove(&incident) {
                losses.push((incident, problem, until.saturating_sub(now)));
            }
        }
        Losses(losses)
    }

    /// Goes on reporting the losses of the former broker.
    pub fn inherit(&mut self, losses: Losses) {
        for (incident, problem, time) in losses.0 {
            self.incidents.recent.insert(incident, (problem, self.state.now + time));
        }
    }

    /// Records the damage that the log has found since the last call.
    fn record_damage(&mut self) {
        let statistics = &self.log.statistics;
        if std::mem::replace(&mut self.incidents.damaged, statistics.damaged) < statistics.damaged {
            self.incidents.record(Incident::Damage, self.state.now, || {
                format!(
                    "{} in {} is damaged or missing, so messages, sessions or retained messages may be lost; the \
                     container's log has the details; check the volume's disk",
                    statistics.damaged_file,
                    self.config.persistence_location.display()
                )
            });
        }
    }

    fn storage_problem(&mut self) -> Option<Problem> {
        if !self.storage.wants_room && self.log.used_bytes() < self.log.max_bytes() / 2 {
            self.incidents.is_log_full = false;
        }
        let message = if !self.log.is_writable() && self.log.statistics.write_errors > 0 {
            "the log's volume is full or fails, so new messages are held back; enlarge or repair the volume, or lower \
             sampan_log_size"
                .to_owned()
        } else if self.incidents.is_log_full {
            let longest = self.state.queues.keys().max_by_key(|id| self.log.backlog(**id).bytes)?;
            format!(
                "the log is full, mostly with messages for {}, so new ones are held back; {}, or set sampan_log_full \
                 drop_oldest",
                self.subject(*longest),
                self.more_log()
            )
        } else {
            return None;
        };
        Some(Problem::new("StorageFull", Cause::Other, message))
    }

    /// What gives the log more room.
    fn more_log(&self) -> &'static str {
        if self.log.max_bytes() >= self.config.log_bytes {
            "raise sampan_log_size"
        } else if self.log.keeps_state() {
            "enlarge the volume, which limits sampan_log_size"
        } else {
            "mount a volume at persistence_location, without which sampan_log_size cannot be reached"
        }
    }

    fn lag_problem(&mut self, index: usize, is_sound: bool) -> Option<Problem> {
        let link = self.bridges.get_mut(index)?;
        let is_flowing = is_sound && link.connection.is_some();
        let waiting = if is_flowing { self.log.backlog(link.session).messages } else { 0 };
        let acknowledged = link.sender.acknowledged;
        link.lag.observe(acknowledged, acknowledged + waiting, self.state.now);
        if !link.lag.is_behind(self.state.now) {
            return None;
        }
        let message = format!(
            "messages wait for more than two minutes although bridge {} is connected; if that lasts, send fewer, or \
             raise max_inflight_messages",
            self.config.bridges.get(index)?.name
        );
        Some(Problem::new("FallingBehind", Cause::Peer, message))
    }

    fn add_bridge_problems(&self, index: usize, all: &mut Vec<Problem>) {
        let Some((link, bridge)) = self.bridges.get(index).zip(self.config.bridges.get(index)) else {
            return;
        };
        let name = &bridge.name;
        all.extend(link.watch.problem(self.state.now));
        if self.log.backlog(link.rejected).messages > 0 {
            let what = link
                .first_rejected
                .as_ref()
                .map_or("messages".to_owned(), |topic| format!("messages of {topic}"));
            let message = format!(
                "bridge {name} keeps {what} that the remote broker rejects; permit their topic and size there, or set \
                 sampan_bridge_drop_rejected true"
            );
            all.push(Problem::new("MessagesRejected", Cause::Peer, message));
        }
        if let Some(topic) = &link.first_unselected
            && let Some(queue) = self.state.queues.get(&link.session)
            && queue.taken.iter().any(|taken| taken.holder.is_none() && taken.not_before > self.state.now)
        {
            let message = format!(
                "bridge {name} keeps messages of {topic}, which no line `topic` selects any more; restore that line, or \
                 set sampan_bridge_drop_unselected true"
            );
            all.push(Problem::new("TopicStuck", Cause::Other, message));
        }
        if let Some(rule) = bridge.incoming.iter().find(|rule| link.subscriptions.is_refused(&rule.filter)) {
            let message = format!(
                "the remote broker of bridge {name} refuses the subscription {:?}; permit it there, or correct its line \
                 `topic`",
                rule.filter
            );
            all.push(Problem::new("SubscriptionRefused", Cause::Peer, message));
        }
    }

    pub(super) fn subject(&self, queue: QueueId) -> String {
        let (kind, name) = self.state.describe(queue);
        format!("{kind} {}", quoted(name))
    }

    /// Records dropped messages, unless they are what the clients or the ACL have asked for.
    pub(super) fn record_loss(&mut self, loss: Loss, queue: QueueId, why: &str) {
        let cure = match loss {
            Loss::LogFull => self.more_log(),
            Loss::QueueLimit => "raise or remove that limit",
            Loss::RetainedFull => MORE_MEMORY,
            Loss::SlowClient => {
                "give it a persistent session with QoS 1, or raise max_queued_messages or the container's resources.limits.memory"
            }
            Loss::Invalid => {
                "permit their topic at the remote broker; sampan_bridge_drop_rejected false keeps those of QoS 1 and 2"
            }
            // Where the size is the pod's own trouble, the caller knows the limit, and records that.
            Loss::TooLarge | Loss::Denied | Loss::Expired | Loss::NoRule | Loss::SessionEnded => return,
        };
        // A flood of losses must not pay for a text each.
        let incident = Incident::Dropped(loss);
        let subject =
            if self.incidents.recent.contains_key(&incident) { String::new() } else { self.subject(queue) };
        let message = || format!("messages of {subject} are dropped, because {why}; {cure}");
        self.incidents.record(incident, self.state.now, message);
    }

    /// Records that a packet from a client or a remote broker exceeds the largest one.
    pub(super) fn record_large_packet(&mut self, session: QueueId) {
        let limit = self.max_packet_bytes;
        let cure = if self.config.max_packet_bytes == Some(limit) {
            "raise max_packet_size"
        } else if limit == self.state.memory.packet_bytes {
            MORE_MEMORY
        } else {
            self.more_log()
        };
        let subject = self.subject(session);
        let message =
            || format!("a packet of {subject} is refused, because it has over {limit} bytes; {cure}");
        self.incidents.record(Incident::TooLarge, self.state.now, message);
    }

    /// Records that the memory has no room for more of something, such as `connections`.
    pub(super) fn record_memory_limit(&mut self, what: &str) {
        let message = || format!("the memory allows no more {what}; {MORE_MEMORY}");
        self.incidents.record(Incident::LimitReached, self.state.now, message);
    }
}
