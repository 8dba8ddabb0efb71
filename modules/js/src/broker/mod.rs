//! The script's session at the broker: its subscriptions, and the shell around its [`Inbox`]. A message is acknowledged
//! when its call has ended and the broker has everything that was published until then, or when it is set aside.

mod aside;
mod health;
mod session;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};

use log::{error, info, warn};
use sampan_guest::mqtt::{Client, Delivery, Event, Message, Options, Receipt, Version, refusal_cause};
use sampan_guest::net::Pollable;
use sampan_guest::problems::Problem;
use sampan_mqtt_delivery::inbox::{self, ASSUMED_WINDOW, Body, Disposition, Inbox, Key, Origin};

use self::aside::summary;
use self::health::{Health, Incident, Observed};
use self::session::{open_client, read_filters};
use crate::node;
use crate::spool::Spool;

/// The most unacknowledged messages that a broker of MQTT 5 is asked to send.
pub const WINDOW: NonZeroU16 = NonZeroU16::new(1024).unwrap();
/// The most events between two turns of the event loop.
const BATCH: usize = 64;
/// So many rejected messages are logged one by one.
const MAX_REPORTS: u64 = 16;
/// The pause after the volume has failed or was full.
const DISK_PAUSE: Duration = Duration::from_secs(5);
/// The most bytes of the messages that are set aside.
const SPOOL_BYTES: u64 = 16 << 20;
/// How long a full inbox may keep the client from its pings and its outbox.
const MAX_STALL: Duration = Duration::from_secs(3);

pub struct Settings {
    pub options: Options,
    /// Whether the client ID is the same after a restart.
    pub has_session: bool,
    /// The file that lists the filters that the session may have.
    pub filters_file: PathBuf,
    /// Where messages are set aside; `None` without a volume.
    pub spool_directory: Option<PathBuf>,
    pub inbox: inbox::Settings,
    /// How long a connected broker has to take a message before it is written to the outbox.
    pub write_delay: Duration,
}

/// A call of the handlers for one message.
pub struct Attempt {
    key: Key,
    topic: String,
    /// Counted from 1.
    number: u32,
    is_set_aside: bool,
}

impl Attempt {
    /// Whether its message has not failed before.
    pub fn is_first(&self) -> bool {
        self.number == 1
    }
}

/// How an attempt has ended.
pub enum Outcome {
    /// The script has no handler for the topic.
    Unselected,
    Handled,
    Failed(String),
    /// The outbox did not take what was published meanwhile.
    Unsafe,
}

/// The broker's last response to a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grant {
    Awaited,
    Granted,
    Refused,
}

pub struct Broker {
    client: Client,
    pub settings: Settings,
    pub inbox: Inbox<Delivery>,
    spool: Option<Spool>,
    /// Whether the last attempt to set messages aside has failed.
    has_spool_failed: bool,
    full_since: Option<Instant>,
    /// When the outbox was last empty or became shorter, or the connection began.
    outbox_moved_at: Instant,
    /// The filters as they are subscribed, and whether the broker has granted each.
    subscriptions: Vec<(String, Grant)>,
    /// Filters of earlier versions. The client does not report when the broker has dropped one, so each start asks again.
    dropped: Vec<String>,
    /// Of the last publication.
    receipt: Option<Receipt>,
    /// Whether the inbox has further actions, for which the last turn had no time.
    is_behind: bool,
    /// Finished messages, each with what the broker must have before its acknowledgement.
    finished: VecDeque<(Receipt, Key)>,
    /// Why the last connection has ended; `None` before the first has, and while one is open.
    trouble: Option<String>,
    /// Whether a login or TLS has failed since the last connection.
    is_refused: bool,
    /// How many messages of QoS 0 found no room.
    shed: u64,
    /// How many published messages the client has set aside, and the bytes that it had after the last event.
    rejected: u64,
    rejected_bytes: u64,
    /// How many damaged parts of its outbox the client had skipped at the last look.
    damaged: u64,
    is_connected: bool,
    birth: Option<Message>,
    /// Of the last birth message.
    birth_receipt: Option<Receipt>,
    /// When the birth message is tried again, if the outbox has not taken it.
    birth_retry: Option<Instant>,
    /// Whether the outbox has ever refused messages.
    pub has_outbox_failed: bool,
    /// How many messages have arrived since the script was loaded.
    pub received: u64,
    health: Health,
}

impl Broker {
    pub fn open(settings: Settings) -> io::Result<Self> {
        let client = open_client(&settings)?;
        let mut health = Health::new(&settings.options.address, Instant::now());
        let rejected_bytes = client.rejected();
        let dropped = read_filters(&settings.filters_file).unwrap_or_else(|error| {
            error!(
                target: "js",
                "failed to read {}: {error}; filters that the script no longer has may stay subscribed \
                 until it gets a new client ID",
                settings.filters_file.display()
            );
            health.record(Incident::Damage, Instant::now());
            Vec::new()
        });
        let open = |directory: PathBuf| {
            let named = format!("failed to open {}", directory.display());
            // Their entries may take about a quarter of the inbox.
            Spool::open(directory, SPOOL_BYTES, settings.inbox.policy.max_bytes >> 10)
                .map_err(|error| io::Error::other(format!("{named}: {error}")))
        };
        let spool = settings.spool_directory.clone().map(open).transpose()?;
        let mut inbox = Inbox::new(settings.inbox.policy);
        for (file, topic) in spool.iter().flat_map(Spool::queues) {
            inbox.restore(file, summary(topic), Disposition::Handle, Instant::now());
        }
        Ok(Self {
            client,
            inbox,
            spool,
            has_spool_failed: false,
            full_since: None,
            outbox_moved_at: Instant::now(),
            settings,
            subscriptions: Vec::new(),
            dropped,
            receipt: None,
            is_behind: false,
            finished: VecDeque::new(),
            trouble: None,
            is_refused: false,
            shed: 0,
            rejected: 0,
            rejected_bytes,
            damaged: 0,
            is_connected: false,
            birth: None,
            birth_receipt: None,
            birth_retry: None,
            has_outbox_failed: false,
            received: 0,
            health,
        })
    }

    /// Whether the subscriptions let the container be ready. A script that serves HTTP may wait out an outage, but not
    /// a refusal.
    pub fn is_ready(&self, has_http: bool) -> bool {
        self.subscriptions.iter().all(|(_, grant)| match self.trouble {
            None => *grant == Grant::Granted,
            Some(_) => has_http && !self.is_refused && *grant != Grant::Refused,
        })
    }

    /// What is wrong at this time.
    pub fn problems(&mut self, now: Instant) -> Vec<Problem> {
        self.record_outbox_damage(now);
        if self.spool.as_mut().is_some_and(|spool| mem::take(&mut spool.has_damage)) {
            self.health.record(Incident::Damage, now);
        }
        let filters_with = |wanted| {
            let found = self.subscriptions.iter().filter(move |(_, grant)| *grant == wanted);
            found.map(|(filter, _)| filter.as_str())
        };
        let observed = Observed {
            policy: &self.settings.inbox.policy,
            failing: self.inbox.failing().collect(),
            refused_filters: filters_with(Grant::Refused).collect(),
            awaits_subscription: self.is_connected && filters_with(Grant::Awaited).next().is_some(),
            has_rejected: self.client.rejected() > 0,
        };
        self.health.problems(&observed, now)
    }

    /// Returns whether the client has skipped damage since the last call.
    fn record_outbox_damage(&mut self, now: Instant) -> bool {
        let has_grown = mem::replace(&mut self.damaged, self.client.damaged()) < self.client.damaged();
        if has_grown {
            self.health.record(Incident::Damage, now);
        }
        has_grown
    }

    /// Stores messages in the outbox, all or none.
    pub fn publish(&mut self, messages: &[Message]) -> io::Result<()> {
        let stored = self.client.publish_all(messages);
        if stored.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::InvalidInput) {
            self.health.record(Incident::OutboxFull, Instant::now());
            self.has_outbox_failed = true;
        }
        self.receipt = Some(stored?);
        Ok(())
    }

    /// Begins an attempt for the message that has been due for longest.
    pub fn start(&mut self, now: Instant) -> Option<(Attempt, Message)> {
        while let Some(call) = self.inbox.next_call(now) {
            let is_set_aside = matches!(call.body, Body::Stored(_));
            let loaded = match call.body {
                Body::Memory(message) => Ok(Some(Arc::unwrap_or_clone(message))),
                Body::Stored(file) => self.spool.as_mut().map_or(Ok(None), |spool| spool.first(file)),
            };
            match loaded {
                Ok(Some(message)) if call.is_dead_letter => self.move_to_dead_letters(call.key, message, now),
                Ok(Some(message)) => {
                    let topic = message.topic.clone();
                    let number = call.failures.saturating_add(1);
                    return Some((Attempt { key: call.key, topic, number, is_set_aside }, message));
                }
                // The queue has logged its damage.
                Ok(None) => self.finish(call.key, inbox::Outcome::Handled, now),
                Err(error) => {
                    error!(target: "js", "failed to read a message that was set aside: {error}");
                    self.inbox.postpone(call.key, now + DISK_PAUSE);
                }
            }
        }
        None
    }

    /// Ends an attempt.
    pub fn end(&mut self, attempt: &Attempt, outcome: Outcome, now: Instant) {
        let why = match outcome {
            Outcome::Failed(why) => why,
            // It was acknowledged, and the filter may only be mistyped.
            Outcome::Unselected if attempt.is_set_aside => {
                "no filter of the script selects this message, which was set aside".to_owned()
            }
            Outcome::Handled | Outcome::Unselected => {
                return self.finish(attempt.key, inbox::Outcome::Handled, now);
            }
            Outcome::Unsafe => return self.inbox.postpone(attempt.key, now + DISK_PAUSE),
        };
        let Attempt { topic, number, .. } = attempt;
        let most = match self.settings.inbox.policy.max_attempts {
            Some(most) if *number <= most => format!(" of {most}"),
            Some(_) => ", beyond the limit, since the inbox is not crowded".to_owned(),
            None => String::new(),
        };
        error!(target: "js", "the handler for {topic} failed (attempt {number}{most}): {why}");
        self.finish(attempt.key, inbox::Outcome::Failed, now);
    }

    fn finish(&mut self, key: Key, outcome: inbox::Outcome, now: Instant) {
        if outcome == inbox::Outcome::Handled
            && let Some(receipt) = self.receipt
            && !self.client.is_settled(receipt)
            && self.inbox.withhold(key)
        {
            self.finished.push_back((receipt, key));
        }
        self.inbox.finish(key, outcome, now);
        self.act(now);
    }

    fn move_to_dead_letters(&mut self, key: Key, message: Message, now: Instant) {
        let Message { topic, payload, mut properties, .. } = message;
        let prefix = self.settings.inbox.dead_letter_topic.as_deref().unwrap_or_default();
        let dead = format!("{prefix}/{topic}");
        properties.expiry = None;
        if let Err(error) = self.publish(&[Message { properties, ..Message::new(&dead, payload) }]) {
            error!(target: "js", "{topic}: failed to store a dead letter: {error}");
            return self.finish(key, inbox::Outcome::Failed, now);
        }
        warn!(target: "js", "moved a message from {topic} to {dead}");
        self.finish(key, inbox::Outcome::Handled, now);
    }

    /// Talks to the broker until something happens, one of `others` is ready, or the time has passed.
    pub fn wait(&mut self, mut time: Duration, others: &[&Pollable]) {
        let now = Instant::now();
        self.health.trying(now);
        if self.is_connected && self.birth_retry.is_some_and(|time| now >= time) {
            self.publish_birth();
        }
        // The inbox recognises only so many redeliveries, so finished messages are acknowledged first.
        if self.finished.is_empty() && self.inbox.wants_redelivery(Origin::Own, now) {
            self.client.reconnect();
            self.is_connected = false;
            self.inbox.disconnected(Origin::Own);
        }
        if self.is_behind {
            time = Duration::ZERO;
        } else if let Some(next) = self.inbox.next_time(now) {
            time = time.min(next - now);
        }
        if self.inbox.has_room() {
            self.full_since = None;
        } else {
            self.full_since.get_or_insert(now);
        }
        let pause = self.full_since.and_then(|since| MAX_STALL.checked_sub(since.elapsed()));
        match pause {
            // Calls end without the broker, since they wait only for the outbox.
            Some(left) if !self.is_outbox_stalled() => node::wait(time.min(left), others),
            _ => self.poll(time, others),
        }
        self.act(Instant::now());
    }

    /// Whether the broker's acknowledgements are overdue. They may be behind a whole backlog of messages, so the client
    /// reads on, and skips those for which the inbox has no room.
    fn is_outbox_stalled(&self) -> bool {
        self.client.backlog() > 0 && self.outbox_moved_at.elapsed() >= MAX_STALL
    }

    fn poll(&mut self, mut time: Duration, others: &[&Pollable]) {
        for _ in 0..BATCH {
            self.acknowledge();
            // Messages that were set aside may have returned to the outbox.
            self.rejected_bytes = self.rejected_bytes.min(self.client.rejected());
            let backlog = self.client.backlog();
            let event = self.client.poll_with(mem::take(&mut time), others);
            if backlog == 0 || self.client.backlog() < backlog {
                self.outbox_moved_at = Instant::now();
            }
            let Some(event) = event else { break };
            self.handle(event);
            if !self.inbox.has_room() && !self.is_outbox_stalled() {
                break;
            }
        }
    }

    /// Sends what it can in this time, with the acknowledgements, and disconnects.
    /// Returns whether the broker has taken all published messages.
    pub fn close(mut self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        // A connection that is made from now on is about to end.
        self.birth = None;
        self.publish_will();
        while self.client.backlog() > 0 && self.trouble.is_none() && Instant::now() < deadline {
            // Messages that arrive now stay unacknowledged.
            match self.client.poll_with(deadline.saturating_duration_since(Instant::now()), &[]) {
                Some(Event::Message(_)) | None => {}
                Some(event) => self.handle(event),
            }
        }
        self.acknowledge();
        let is_delivered = !self.has_backlog() && self.client.rejected() == 0;
        if let bytes @ 1.. = self.client.backlog() {
            warn!(target: "js", "{bytes} bytes of messages stay in {}", self.settings.options.outbox.display());
        }
        if self.trouble.is_none()
            && let Err(error) = self.client.close(Duration::from_secs(1))
        {
            warn!(target: "js", "failed to disconnect from the broker: {error}");
        }
        is_delivered
    }

    /// Whether published messages wait for the broker.
    pub fn has_backlog(&self) -> bool {
        self.client.backlog() > 0
    }

    /// Acknowledges the finished messages whose results the broker has.
    fn acknowledge(&mut self) {
        let count = self.finished.len();
        while let Some((_, key)) = self.finished.pop_front_if(|(receipt, _)| self.client.is_settled(*receipt))
        {
            self.inbox.release(key);
        }
        if self.finished.len() < count {
            self.act(Instant::now());
        }
    }

    fn report_discarded(&mut self, what: &str) {
        let rejected_bytes = self.client.rejected();
        let is_kept = rejected_bytes > self.rejected_bytes;
        self.rejected_bytes = rejected_bytes;
        if !is_kept {
            let now = Instant::now();
            // The client says only in words what it has given up. An expiry is the publisher's wish.
            let is_damage = self.record_outbox_damage(now);
            if what.starts_with("a message from ") {
                self.health.record(Incident::TooLarge, now);
            } else if !is_damage && what.contains("; it is lost") {
                self.health.record(Incident::Lost, now);
            }
            return error!(target: "js", "gave up {what}");
        }
        self.health.rejected(what);
        self.rejected += 1;
        // A forbidden topic may bring thousands.
        if self.rejected <= MAX_REPORTS || self.rejected.is_power_of_two() {
            error!(target: "js", "set aside {what}; it is sent again at the next edit or start, or before ({} so far)", self.rejected);
        }
    }

    fn receive(&mut self, message: Message) {
        let now = Instant::now();
        let had_skipped = self.inbox.has_skipped(Origin::Own);
        if self.inbox.skips(Origin::Own, message.qos, now) {
            if !had_skipped {
                warn!(target: "js", "too many messages wait for their handlers; further ones stay at the broker");
            }
            return;
        }
        let token = self.client.delivery();
        let delivery = inbox::Delivery {
            origin: Origin::Own,
            message,
            id: token.packet_id(),
            is_duplicate: token.is_duplicate(),
            disposition: Disposition::Handle,
            token,
        };
        self.received += 1;
        self.inbox.receive(delivery, now);
    }

    fn handle(&mut self, event: Event) {
        let address = &self.settings.options.address;
        match event {
            Event::Connected => {
                info!(target: "js", "connected to {address}");
                self.trouble = None;
                self.is_connected = true;
                self.outbox_moved_at = Instant::now();
                self.health.connected(Instant::now());
                self.publish_birth();
                self.is_refused = false;
                self.inbox.window =
                    if self.client.version() == Version::V5 { WINDOW.get() } else { ASSUMED_WINDOW };
                if !self.client.is_resumed() {
                    self.inbox.session_ended(Origin::Own);
                }
            }
            Event::Disconnected(error) => {
                self.is_connected = false;
                if let Some(cause) = refusal_cause(&error) {
                    self.is_refused = true;
                    self.health.refused(cause, &error.to_string(), Instant::now());
                } else {
                    self.health.failed(&error.to_string(), Instant::now());
                }
                self.inbox.disconnected(Origin::Own);
                if self.trouble.replace(error.to_string()) != self.trouble {
                    warn!(target: "js", "no connection to {address}: {error}");
                }
            }
            Event::Subscribed(filter) => {
                let granted = self.subscriptions.iter_mut().filter(|(other, _)| **other == filter);
                granted.for_each(|(_, grant)| *grant = Grant::Granted);
            }
            Event::Message(message) => self.receive(message),
            Event::Discarded(what) => {
                self.report_discarded(&what);
                let refused =
                    self.subscriptions.iter_mut().filter(|(filter, _)| self.client.is_filter_refused(filter));
                refused.for_each(|(_, grant)| *grant = Grant::Refused);
            }
        }
    }
}
