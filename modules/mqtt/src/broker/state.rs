//! What outlives a connection: sessions, subscriptions, queues and retained messages, and their records in the log.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use sampan_mqtt_wire::Qos;
use sampan_mqtt_wire::server::{Options, RetainHandling};

use super::ConnectionId;
use super::queue::{Queue, Source, Taken};
use super::routes::{self, Route, Routes};
use crate::access::Identity;
use crate::memory::{Lease, Memory};
use crate::message::{Message, QueueId, Sequence};
use crate::store::{Location, Need, Owner, Record, SessionRecord, Stage};

/// The memory of a session without its names, with its queue and its counts in the log's segments.
pub const SESSION_BYTES: usize = 1536;
const SUBSCRIPTION_BYTES: usize = 256;
/// The first character of a bridge's session name and of a group's queue name. No client ID has control characters.
const BRIDGE_MARK: char = '\u{1}';
const GROUP_MARK: char = '\u{2}';
/// The expiry of a session that never ends.
pub const FOR_EVER: u32 = u32::MAX;

pub struct State {
    pub memory: Memory,
    /// By the identifier of their own queue.
    pub sessions: BTreeMap<QueueId, Session>,
    pub queues: BTreeMap<QueueId, Queue>,
    pub routes: Routes,
    pub retained: BTreeMap<String, Rc<Message>>,
    /// The sequence of the newest message.
    pub sequence: Sequence,
    /// The time since the broker's start. Sessions expire by it, so a jump of the clock ends none.
    pub now: Duration,
}

pub struct Session {
    pub name: String,
    /// The proved name of its last user, and the port of the listener whose ACL applies. A bridge has its generated
    /// client ID in place of a user.
    pub user: Option<String>,
    pub port: u16,
    /// The seconds for which it outlives its connection. It is in the log unless this is 0.
    pub expiry: u32,
    pub connection: Option<ConnectionId>,
    /// When its connection ended, and how long it had been away before the broker's start.
    pub left_at: Duration,
    pub away_before: Duration,
    pub subscriptions: BTreeMap<String, Subscription>,
    /// The identifiers of the client's messages of QoS 2 whose PUBREL has not come.
    pub receipts: Vec<u16>,
    pub will: Option<Will>,
    pub last_id: u16,
    /// The commit with which its last change becomes durable.
    pub commit: u64,
    pub lease: Lease,
}

pub struct Subscription {
    pub options: Options,
    pub id: Option<u32>,
    /// The queue of a shared subscription.
    pub group: Option<QueueId>,
    pub lease: Lease,
}

pub struct Will {
    pub message: Message,
    pub delay: Duration,
}

pub fn bridge_session_name(bridge: &str) -> String {
    format!("{BRIDGE_MARK}{bridge}")
}

/// The name of the session that has the queue of a bridge's rejected messages. To an earlier version it is a bridge that
/// is not configured, whose backlog it keeps.
pub fn rejected_session_name(bridge: &str) -> String {
    bridge_session_name(&format!("{bridge} (rejected)"))
}

/// What a subscription counts for. Any member of a group may be the one that keeps its queue alive.
pub fn subscription_bytes(filter: &str) -> usize {
    SUBSCRIPTION_BYTES + 4 * filter.len() + if routes::is_shared(filter) { SESSION_BYTES / 2 } else { 0 }
}

impl Session {
    pub fn is_durable(&self) -> bool {
        self.expiry > 0
    }

    pub fn bridge_name(&self) -> Option<&str> {
        self.name.strip_prefix(BRIDGE_MARK)
    }

    pub fn identity(&self) -> Identity<'_> {
        Identity { client_id: &self.name, user: self.user.as_deref() }
    }

    /// How long it has had no connection while a broker was running.
    pub fn away(&self, now: Duration) -> Duration {
        if self.connection.is_some() {
            Duration::ZERO
        } else {
            self.away_before + now.saturating_sub(self.left_at)
        }
    }

    pub fn groups(&self) -> impl Iterator<Item = QueueId> {
        self.subscriptions.values().filter_map(|subscription| subscription.group)
    }

    pub fn record(&self, now: Duration) -> Record<'_> {
        let (name, user, away) = (&self.name, self.user.as_deref(), self.away(now).as_secs() as u32);
        Record::Session(SessionRecord { name, user, port: self.port, expiry: self.expiry, away })
    }
}

impl State {
    pub fn new(memory: Memory) -> Self {
        let (sessions, queues, retained) = Default::default();
        Self {
            memory,
            sessions,
            queues,
            routes: Routes::default(),
            retained,
            sequence: 0,
            now: Duration::ZERO,
        }
    }

    /// Creates a session, or changes its user, port and expiry. A new queue begins after `cursor`.
    pub fn put_session(&mut self, record: &SessionRecord<'_>, cursor: Sequence) -> &mut Session {
        let (id, budget) = (QueueId::of(record.name), &self.memory.sessions);
        let queue = self.queues.entry(id).or_insert_with(|| Queue::new(cursor));
        queue.is_durable = record.expiry > 0;
        let session = self.sessions.entry(id).or_insert_with(|| Session {
            name: record.name.to_owned(),
            user: None,
            port: 0,
            expiry: 0,
            connection: None,
            left_at: Duration::ZERO,
            away_before: Duration::ZERO,
            subscriptions: BTreeMap::new(),
            receipts: Vec::new(),
            will: None,
            last_id: 0,
            commit: 0,
            lease: budget.lease(0),
        });
        session.lease = budget.lease(SESSION_BYTES + record.name.len() + record.user.map_or(0, str::len));
        (session.user, session.port, session.expiry) =
            (record.user.map(str::to_owned), record.port, record.expiry);
        (session.left_at, session.away_before) = (self.now, Duration::from_secs(record.away.into()));
        session
    }

    /// Adds or replaces a subscription. The queue of a new group begins after `cursor`.
    pub fn subscribe(&mut self, id: QueueId, filter: &str, wanted: (Options, Option<u32>), cursor: Sequence) {
        let (Some(session), Some(plain)) = (self.sessions.get_mut(&id), routes::plain(filter)) else {
            return;
        };
        let (options, subscription_id) = wanted;
        let group = routes::is_shared(filter).then(|| QueueId::of(&format!("{GROUP_MARK}{filter}")));
        let lease = self.memory.sessions.lease(subscription_bytes(filter));
        session
            .subscriptions
            .insert(filter.to_owned(), Subscription { options, id: subscription_id, group, lease });
        let mut route = Route { filter: plain.to_owned(), queue: id, options, id: subscription_id };
        if let Some(group) = group {
            let queue = self.queues.entry(group).or_insert_with(|| Queue::new(cursor));
            queue.filter = Some(filter.to_owned());
            if !queue.members.contains(&id) {
                queue.members.push_back(id);
            }
            // The options of the member that gets a message are applied when it is sent.
            let (qos, retain_handling) = (Qos::AtLeastOnce, RetainHandling::Never);
            let options = Options { qos, no_local: false, retain_as_published: true, retain_handling };
            route = Route { queue: group, options, id: None, ..route };
        }
        self.routes.insert(route);
    }

    /// Removes a subscription. The caller removes the queue of a group that has no members left.
    pub fn unsubscribe(&mut self, id: QueueId, filter: &str) -> Option<Subscription> {
        let subscription = self.sessions.get_mut(&id)?.subscriptions.remove(filter)?;
        let queue_id = subscription.group.unwrap_or(id);
        let queue = self.queues.get_mut(&queue_id)?;
        queue.members.retain(|member| *member != id);
        if queue.members.is_empty() {
            self.routes.remove(routes::plain(filter)?, queue_id);
        }
        Some(subscription)
    }

    pub fn filters(&self, id: QueueId) -> Vec<String> {
        self.sessions.get(&id).into_iter().flat_map(|session| session.subscriptions.keys().cloned()).collect()
    }

    /// Sets or, for an empty payload, removes the retained message of a topic.
    pub fn retain(&mut self, message: Message) {
        if message.payload.is_empty() {
            self.retained.remove(&message.topic);
        } else {
            message.lease.get_or_init(|| self.memory.retained.lease(message.size() + message.topic.len()));
            self.retained.insert(message.topic.clone(), Rc::new(message));
        }
    }

    /// Applies a record of the log at the start. A queue whose progress is lost begins at the log's start.
    pub fn replay(&mut self, record: Record<'_>) {
        match record {
            Record::Message { message, is_retained, receipt, .. } => {
                self.sequence = self.sequence.max(message.sequence);
                if is_retained {
                    self.retain(message.duplicate());
                }
                receipt.into_iter().for_each(|(session, id)| self.replay(Record::Receipt(session, id)));
            }
            Record::Session(record) => _ = self.put_session(&record, 0),
            Record::End(id) => {
                self.filters(id).iter().for_each(|filter| _ = self.unsubscribe(id, filter));
                self.sessions.remove(&id);
                self.queues.remove(&id);
            }
            Record::Subscribe { session, filter, options, id } => {
                self.subscribe(session, filter, (options, id), 0)
            }
            Record::Unsubscribe { session, filter } => _ = self.unsubscribe(session, filter),
            Record::Progress { queue, cursor, in_flight } => {
                self.sequence =
                    in_flight.iter().fold(self.sequence.max(cursor), |last, one| last.max(one.sequence));
                let queue = self.queues.entry(queue).or_insert_with(|| Queue::new(cursor));
                queue.cursor = cursor;
                queue.taken =
                    in_flight.iter().map(|one| Taken::new(*one, Source::Log(Location::default()))).collect();
            }
            Record::Receipt(session, id) | Record::Release(session, id) => {
                let Some(session) = self.sessions.get_mut(&session) else { return };
                session.receipts.retain(|other| *other != id);
                session.receipts.extend(matches!(record, Record::Receipt(..)).then_some(id));
            }
        }
    }

    /// The records of one session, with those of its queues.
    pub fn session_records(&self, id: QueueId, write: &mut dyn FnMut(&Record<'_>)) {
        let Some(session) = self.sessions.get(&id) else { return };
        write(&session.record(self.now));
        for queue in [id].into_iter().chain(session.groups()) {
            self.progress_record(queue, write);
        }
        for (filter, Subscription { options, id: subscription_id, .. }) in &session.subscriptions {
            write(&Record::Subscribe { session: id, filter, options: *options, id: *subscription_id });
        }
        session.receipts.iter().for_each(|receipt| write(&Record::Receipt(id, *receipt)));
    }

    pub fn progress_record(&self, id: QueueId, write: &mut dyn FnMut(&Record<'_>)) {
        let Some(queue) = self.queues.get(&id) else { return };
        let in_log = queue.taken.iter().filter(|taken| !matches!(taken.source, Source::Memory(_)));
        let in_flight: Vec<_> = in_log.map(|taken| taken.flight).collect();
        write(&Record::Progress { queue: id, cursor: queue.cursor, in_flight: &in_flight });
    }

    /// Names a queue for the log and the metrics.
    pub fn describe(&self, id: QueueId) -> (&'static str, &str) {
        match (self.sessions.get(&id), self.queues.get(&id)) {
            (Some(session), _) => {
                session.bridge_name().map_or(("client", &session.name), |name| ("bridge", name))
            }
            (None, queue) => ("group", queue.and_then(|queue| queue.filter.as_deref()).unwrap_or_default()),
        }
    }
}

impl Owner for State {
    fn need(&self, queue: QueueId, sequence: Sequence) -> Option<Need> {
        let queue = self.queues.get(&queue)?;
        let is_it = |taken: &Taken| {
            taken.flight.sequence == sequence
                && taken.flight.stage == Stage::Published
                && matches!(taken.source, Source::Log(_))
        };
        if sequence > queue.cursor {
            Some(Need::Unread)
        } else {
            queue.taken.iter().any(is_it).then_some(Need::InFlight)
        }
    }

    fn snapshot(&self, write: &mut dyn FnMut(&Record<'_>)) {
        self.sessions(write);
        for message in self.retained.values().filter(|message| !message.topic.starts_with("$SYS/")) {
            write(&Record::Message { message, targets: &[], is_retained: true, receipt: None });
        }
        // A second copy, because one damaged record of a session would otherwise lose all its messages.
        self.sessions(write);
    }

    fn sessions(&self, write: &mut dyn FnMut(&Record<'_>)) {
        for (id, session) in &self.sessions {
            if session.is_durable() {
                self.session_records(*id, write);
            }
        }
    }
}
