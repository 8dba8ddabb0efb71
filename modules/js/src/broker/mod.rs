//! The script's session at the broker: its subscriptions, the inbox, and acknowledgements. A message is acknowledged
//! when its call has ended and the broker has everything that was published until then, or when it is set aside.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, mem};

use log::{error, info, warn};
use sampan_guest::mirrored;
use sampan_guest::mqtt::wire::topic;
use sampan_guest::mqtt::{
    Acknowledge, Client, Delivery, Event, Message, Options, Qos, Receipt, Version, is_refusal,
};
use sampan_guest::net::Pollable;

use crate::inbox::{Inbox, Policy};
use crate::node;
use crate::spool::Spool;

/// The most unacknowledged messages that a broker of MQTT 5 is asked to send.
pub const WINDOW: NonZeroU16 = NonZeroU16::new(1024).unwrap();
/// A broker of MQTT 3.1.1 does not tell its window. This is Mosquitto's.
const ASSUMED_WINDOW: u64 = 20;
/// The most events between two turns of the event loop.
const BATCH: usize = 64;
/// The most filters of earlier versions that are remembered.
const MAX_DROPPED: usize = 64;
/// The pause after the volume has failed or was full.
const DISK_PAUSE: Duration = Duration::from_secs(5);
/// The most bytes of the messages that are set aside.
const SPOOL_BYTES: u64 = 16 << 20;
/// About so many bytes are set aside with one sync.
const GROUP_BYTES: usize = 64 << 10;
/// The longest that one turn of the event loop goes on to set messages aside.
const SPOOL_TIME: Duration = Duration::from_millis(500);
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
    pub qos: Qos,
    pub group: Option<String>,
    pub dead_letter_topic: Option<String>,
    pub policy: Policy,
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
    /// When the last attempt to set messages aside was made, if it has failed.
    spool_failed: Option<Instant>,
    full_since: Option<Instant>,
    /// Whether a message of this connection has found no room, and was left unacknowledged. All later ones are too.
    has_skipped: bool,
    /// The filters as they are subscribed, and whether the broker has granted each.
    subscriptions: Vec<(String, Grant)>,
    /// Filters of earlier versions. The client does not report when the broker has dropped one, so each start asks again.
    dropped: Vec<String>,
    /// Of the last publication.
    receipt: Option<Receipt>,
    /// Finished messages, each with what the broker must have before its acknowledgement.
    finished: VecDeque<(Option<Receipt>, Delivery)>,
    /// Why the last connection has ended; `None` before the first has, and while one is open.
    trouble: Option<String>,
    /// Whether a login or TLS has failed since the last connection.
    is_refused: bool,
    /// How many messages of QoS 0 found no room.
    shed: u64,
}

impl Broker {
    pub fn open(settings: Settings) -> io::Result<Self> {
        let named = |error| {
            io::Error::other(format!(
                "failed to open the outbox {}: {error}",
                settings.options.outbox.display()
            ))
        };
        let mut client = Client::open(settings.options.clone()).map_err(named)?;
        client.set_acknowledge(Acknowledge::Manually);
        client.set_receive_maximum(WINDOW);
        client.negotiate_version();
        if let Err(error) = client.retry_rejected() {
            warn!(target: "js", "failed to send again the messages that the broker has rejected: {error}");
        }
        let dropped = read_filters(&settings.filters_file).unwrap_or_else(|error| {
            error!(
                target: "js",
                "failed to read {}: {error}; filters that the script no longer has may stay subscribed \
                 until it gets a new client ID",
                settings.filters_file.display()
            );
            Vec::new()
        });
        let open = |directory: PathBuf| {
            let named = format!("failed to open {}", directory.display());
            // Their entries may take about a quarter of the inbox.
            Spool::open(directory, SPOOL_BYTES, settings.policy.max_bytes >> 10)
                .map_err(|error| io::Error::other(format!("{named}: {error}")))
        };
        let spool = settings.spool_directory.clone().map(open).transpose()?;
        let mut inbox = Inbox::new(settings.policy, ASSUMED_WINDOW);
        spool.iter().flat_map(Spool::topics).for_each(|topic| inbox.restore(topic, Instant::now()));
        Ok(Self {
            client,
            inbox,
            spool,
            spool_failed: None,
            full_since: None,
            has_skipped: false,
            settings,
            subscriptions: Vec::new(),
            dropped,
            receipt: None,
            finished: VecDeque::new(),
            trouble: None,
            is_refused: false,
            shed: 0,
        })
    }

    /// Changes the subscriptions to those that these valid filters need. Those that stay are not requested again, which
    /// would repeat their retained messages.
    pub fn subscribe(&mut self, filters: &[String]) -> io::Result<()> {
        let mut old = mem::take(&mut self.subscriptions);
        for filter in widest(filters) {
            let filter = self
                .settings
                .group
                .as_ref()
                .map_or(filter.clone(), |group| format!("$share/{group}/{filter}"));
            self.dropped.retain(|other| *other != filter);
            let kept = old.iter().position(|(other, _)| *other == filter).map(|at| old.remove(at));
            if kept.is_none() {
                self.client.subscribe(&filter, self.settings.qos)?;
            }
            self.subscriptions.push(kept.unwrap_or((filter, Grant::Awaited)));
        }
        self.dropped.extend(old.into_iter().map(|(filter, _)| filter));
        self.dropped.drain(..self.dropped.len().saturating_sub(MAX_DROPPED));
        self.dropped.iter().try_for_each(|filter| self.client.unsubscribe(filter))?;
        let listed = self.dropped.iter().chain(self.subscriptions.iter().map(|(filter, _)| filter));
        let listed = listed.cloned().collect::<Vec<_>>().join("\0");
        // The list never shrinks to nothing, so an empty one has nothing to replace.
        if !listed.is_empty()
            && let Err(error) = mirrored::write(&self.settings.filters_file, listed.as_bytes())
        {
            warn!(target: "js", "failed to write {}: {error}", self.settings.filters_file.display());
        }
        Ok(())
    }

    /// Whether the subscriptions let the container be ready. A script that serves HTTP may wait out an outage, but not
    /// a refusal.
    pub fn is_ready(&self, has_http: bool) -> bool {
        self.subscriptions.iter().all(|(_, grant)| match self.trouble {
            None => *grant == Grant::Granted,
            Some(_) => has_http && !self.is_refused && *grant != Grant::Refused,
        })
    }

    /// Stores messages in the outbox, all or none.
    pub fn publish(&mut self, messages: &[Message]) -> io::Result<()> {
        self.receipt = Some(self.client.publish_all(messages)?);
        Ok(())
    }

    /// Whether the topic is one of the script's own dead letters, for which no handler is called.
    pub fn is_dead_letter(&self, topic: &str) -> bool {
        let rest =
            self.settings.dead_letter_topic.as_ref().and_then(|dead| topic.strip_prefix(dead.as_str()));
        rest.is_some_and(|rest| rest.starts_with('/'))
    }

    /// Begins an attempt for the message that has been due for longest.
    pub fn start(&mut self, now: Instant) -> Option<Message> {
        let topic = self.inbox.start(now)?.topic.clone();
        match self.first(&topic) {
            Ok(Some(message)) => return Some(message),
            Ok(None) => _ = self.inbox.finish(&topic),
            Err(error) => self.postpone(&topic, "read a message that was set aside", &error, now),
        }
        None
    }

    /// Ends the attempt for the first message of a topic.
    pub fn end(&mut self, topic: &str, outcome: Outcome, now: Instant) {
        match outcome {
            Outcome::Handled => self.finish(topic, now),
            Outcome::Failed(why) => self.fail(topic, &why, now),
            // It was acknowledged, and the filter may only be mistyped.
            Outcome::Unselected if self.inbox.first(topic).is_some_and(|entry| entry.is_set_aside()) => {
                self.fail(topic, "no filter of the script selects this message, which was set aside", now);
            }
            Outcome::Unselected => self.finish(topic, now),
            Outcome::Unsafe => self.inbox.postpone(topic, now + DISK_PAUSE),
        }
    }

    /// The message of a topic whose turn it is; `None` if those that were set aside are all damaged.
    fn first(&mut self, topic: &str) -> io::Result<Option<Message>> {
        match (self.inbox.first(topic), &mut self.spool) {
            (Some(entry), Some(spool)) if entry.is_set_aside() => spool.first(topic),
            (entry, _) => Ok(entry.map(|entry| entry.message.clone())),
        }
    }

    fn finish(&mut self, topic: &str, now: Instant) {
        let Some(entry) = self.inbox.first(topic) else { return };
        let is_held = entry.is_held();
        match self.spool.as_mut().filter(|_| entry.is_set_aside()).map_or(Ok(false), |spool| spool.pop(topic))
        {
            Ok(true) => self.inbox.renew(topic, now),
            Ok(false) => {
                let delivery = self.inbox.finish(topic).filter(|_| is_held);
                self.finished.extend(delivery.map(|delivery| (self.receipt, delivery)));
            }
            Err(error) => self.postpone(topic, "remove a message that was set aside", &error, now),
        }
    }

    fn postpone(&mut self, topic: &str, action: &str, error: &io::Error, now: Instant) {
        error!(target: "js", "{topic}: failed to {action}: {error}");
        self.inbox.postpone(topic, now + DISK_PAUSE);
    }

    fn fail(&mut self, topic: &str, why: &str, now: Instant) {
        let is_last = self.inbox.fail(topic, now);
        let attempt = self.inbox.first(topic).map_or(0, |entry| entry.failures);
        let most = self.inbox.max_attempts().map(|most| format!(" of {most}")).unwrap_or_default();
        error!(target: "js", "the handler for {topic} failed (attempt {attempt}{most}): {why}");
        if is_last {
            match self.give_up(topic) {
                Ok(()) => self.finish(topic, now),
                Err(error) => self.postpone(topic, "store a dead letter", &error, now),
            }
        }
    }

    fn give_up(&mut self, topic: &str) -> io::Result<()> {
        let Some(dead) = self.settings.dead_letter_topic.as_ref().map(|dead| format!("{dead}/{topic}"))
        else {
            error!(target: "js", "discarded a message from {topic}; SAMPAN_MQTT_DEAD_LETTER_TOPIC would keep it");
            return Ok(());
        };
        let Some(Message { payload, properties, .. }) = self.first(topic)? else { return Ok(()) };
        let mut letter = Message { properties, ..Message::new(&dead, payload) };
        letter.properties.expiry = None;
        self.publish(&[letter])?;
        warn!(target: "js", "moved a message from {topic} to {dead}");
        Ok(())
    }

    /// Moves the messages that hold up others to the volume, and acknowledges them.
    fn set_aside(&mut self) {
        let now = Instant::now();
        if self.spool_failed.is_some_and(|at| now - at < DISK_PAUSE) {
            return;
        }
        while let Some(messages) =
            self.inbox.blocking(GROUP_BYTES, now).filter(|_| now.elapsed() < SPOOL_TIME)
        {
            let Some(topic) = messages.first().map(|message| message.topic.clone()) else { return };
            let (count, no_volume) = (messages.len(), || Err(io::Error::other("/data has no volume")));
            if let Err(error) =
                self.spool.as_mut().map_or_else(no_volume, |spool| spool.push(&topic, &messages))
            {
                if self.spool_failed.replace(now).is_none() {
                    warn!(target: "js", "the messages of {topic} may hold up other topics: they cannot be set aside: {error}");
                }
                return;
            }
            self.spool_failed = None;
            self.inbox
                .set_aside(&topic, count)
                .into_iter()
                .for_each(|delivery| self.client.acknowledge(delivery));
        }
    }

    /// Talks to the broker until something happens, one of `others` is ready, or the time has passed.
    pub fn wait(&mut self, time: Duration, others: &[&Pollable]) {
        if self.has_skipped && self.inbox.has_room() && self.finished.is_empty() {
            self.client.reconnect();
            self.has_skipped = false;
        }
        self.full_since = self.inbox.is_full().then(|| self.full_since.unwrap_or_else(Instant::now));
        match self.full_since.and_then(|since| MAX_STALL.checked_sub(since.elapsed())) {
            // Calls end without the broker, since they wait only for the outbox.
            Some(left) => node::wait(time.min(left), others),
            None => self.poll(time, others),
        }
        self.set_aside();
    }

    fn poll(&mut self, mut time: Duration, others: &[&Pollable]) {
        for _ in 0..BATCH {
            self.acknowledge();
            let Some(event) = self.client.poll_with(mem::take(&mut time), others) else { break };
            self.handle(event);
            if self.inbox.is_full() {
                break;
            }
        }
    }

    /// Sends what it can in this time, with the acknowledgements, and disconnects.
    pub fn close(mut self, time: Duration) {
        let deadline = Instant::now() + time;
        while self.client.backlog() > 0 && self.trouble.is_none() && Instant::now() < deadline {
            // Messages that arrive now stay unacknowledged.
            match self.client.poll_with(deadline.saturating_duration_since(Instant::now()), &[]) {
                Some(Event::Message(_)) | None => {}
                Some(event) => self.handle(event),
            }
        }
        self.acknowledge();
        if let bytes @ 1.. = self.client.backlog() {
            warn!(target: "js", "{bytes} bytes of messages stay in {}", self.settings.options.outbox.display());
        }
        if self.trouble.is_none()
            && let Err(error) = self.client.close(Duration::from_secs(1))
        {
            warn!(target: "js", "failed to disconnect from the broker: {error}");
        }
    }

    fn acknowledge(&mut self) {
        while let Some((_, delivery)) = self
            .finished
            .pop_front_if(|(receipt, _)| receipt.is_none_or(|receipt| self.client.is_settled(receipt)))
        {
            self.client.acknowledge(delivery);
        }
    }

    fn handle(&mut self, event: Event) {
        let address = &self.settings.options.address;
        match event {
            Event::Connected => {
                info!(target: "js", "connected to {address}");
                self.trouble = None;
                self.is_refused = false;
                self.inbox.window =
                    if self.client.version() == Version::V5 { WINDOW.get().into() } else { ASSUMED_WINDOW };
                if self.client.is_resumed() {
                    self.inbox.forget_repeated();
                }
            }
            Event::Disconnected(error) => {
                self.is_refused |= is_refusal(&error);
                self.finished.clear();
                self.has_skipped = false;
                if self.trouble.replace(error.to_string()) != self.trouble {
                    warn!(target: "js", "no connection to {address}: {error}");
                }
            }
            Event::Subscribed(filter) => {
                let granted = self.subscriptions.iter_mut().filter(|(other, _)| **other == filter);
                granted.for_each(|(_, grant)| *grant = Grant::Granted);
            }
            Event::Message(message)
                if message.qos != Qos::AtMostOnce && (self.has_skipped || self.inbox.is_full()) =>
            {
                if !mem::replace(&mut self.has_skipped, true) {
                    warn!(target: "js", "too many messages wait for their handlers; further ones stay at the broker");
                }
            }
            Event::Message(message) => {
                if self.inbox.is_full() || !self.inbox.push(message, self.client.delivery(), Instant::now()) {
                    self.shed += 1;
                    if self.shed.is_power_of_two() {
                        warn!(target: "js", "discarded {} messages of QoS 0 so far: the handlers are too slow", self.shed);
                    }
                }
            }
            Event::Discarded(what) => {
                error!(target: "js", "gave up {what}");
                let refused =
                    self.subscriptions.iter_mut().filter(|(filter, _)| self.client.is_filter_refused(filter));
                refused.for_each(|(_, grant)| *grant = Grant::Refused);
            }
        }
    }
}

/// The filters that no other one covers. A broker may send a message once for each subscription that matches.
fn widest(filters: &[String]) -> impl Iterator<Item = &String> {
    filters
        .iter()
        .filter(|filter| !filters.iter().any(|other| other != *filter && topic::covers(other, filter)))
}

/// The filters that an earlier container has listed.
fn read_filters(path: &Path) -> io::Result<Vec<String>> {
    let Some(bytes) = mirrored::read(path)? else { return Ok(Vec::new()) };
    let text = String::from_utf8(bytes).map_err(io::Error::other)?;
    let filters: Vec<_> = text.split('\0').map(str::to_owned).collect();
    if !filters.iter().all(|filter| topic::is_filter(filter)) {
        return Err(io::Error::other("it is damaged"));
    }
    Ok(filters)
}
