//! The script's session at the broker: its subscriptions, the inbox, and acknowledgements. A message is acknowledged
//! when its call has ended and the broker has everything that was published until then.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write as _};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, mem};

use log::{error, info, warn};
use sampan_guest::mqtt::wire::topic;
use sampan_guest::mqtt::{Acknowledge, Client, Delivery, Event, Message, Options, Qos, Receipt, Version};
use sampan_guest::net::Pollable;

use crate::inbox::{Inbox, Policy};
use crate::node;

/// The most unacknowledged messages that a broker of MQTT 5 is asked to send.
pub const WINDOW: NonZeroU16 = NonZeroU16::new(1024).unwrap();
/// A broker of MQTT 3.1.1 does not tell its window. This is Mosquitto's.
const ASSUMED_WINDOW: u64 = 20;
/// The most events between two turns of the event loop.
const BATCH: usize = 64;
/// The most filters of earlier versions that are remembered.
const MAX_DROPPED: usize = 64;
/// The pause after an attempt whose messages the outbox did not take.
const OUTBOX_PAUSE: Duration = Duration::from_secs(5);

pub struct Settings {
    pub options: Options,
    /// Whether the client ID is the same after a restart.
    pub has_session: bool,
    /// The file that lists the filters that the session may have.
    pub filters_file: PathBuf,
    pub qos: Qos,
    pub group: Option<String>,
    pub dead_letter_topic: Option<String>,
    pub policy: Policy,
}

/// How an attempt has ended.
pub enum Outcome {
    Handled,
    Failed(String),
    /// The outbox did not take what was published meanwhile.
    Unsafe,
}

pub struct Broker {
    client: Client,
    pub settings: Settings,
    pub inbox: Inbox<Delivery>,
    /// The filters as they are subscribed, and whether the broker has granted each.
    subscriptions: Vec<(String, bool)>,
    /// Filters of earlier versions. The client does not report when the broker has dropped one, so each start asks again.
    dropped: Vec<String>,
    /// Of the last publication.
    receipt: Option<Receipt>,
    /// Finished messages, each with what the broker must have before its acknowledgement.
    finished: VecDeque<(Option<Receipt>, Delivery)>,
    /// Why the last connection has ended; `None` before the first has, and while one is open.
    trouble: Option<String>,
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
        let listed = fs::read_to_string(&settings.filters_file).unwrap_or_default();
        Ok(Self {
            client,
            inbox: Inbox::new(settings.policy, ASSUMED_WINDOW),
            settings,
            subscriptions: Vec::new(),
            dropped: listed
                .split('\0')
                .filter(|filter| topic::is_filter(filter))
                .map(str::to_owned)
                .collect(),
            receipt: None,
            finished: VecDeque::new(),
            trouble: None,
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
            self.subscriptions.push(kept.unwrap_or((filter, false)));
        }
        self.dropped.extend(old.into_iter().map(|(filter, _)| filter));
        self.dropped.drain(..self.dropped.len().saturating_sub(MAX_DROPPED));
        self.dropped.iter().try_for_each(|filter| self.client.unsubscribe(filter))?;
        let listed = self.dropped.iter().chain(self.subscriptions.iter().map(|(filter, _)| filter));
        if let Err(error) = save(&self.settings.filters_file, &listed.cloned().collect::<Vec<_>>().join("\0"))
        {
            warn!(target: "js", "failed to write {}: {error}", self.settings.filters_file.display());
        }
        Ok(())
    }

    pub fn is_subscribed(&self) -> bool {
        self.subscriptions.iter().all(|(_, is_granted)| *is_granted)
    }

    pub fn is_unreachable(&self) -> bool {
        self.trouble.is_some()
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

    /// Ends the attempt for the first message of a topic.
    pub fn end(&mut self, topic: &str, outcome: Outcome, now: Instant) {
        let is_finished = match outcome {
            Outcome::Handled => true,
            Outcome::Failed(why) => self.fail(topic, &why, now),
            Outcome::Unsafe => {
                self.inbox.postpone(topic, now + OUTBOX_PAUSE);
                false
            }
        };
        let is_reliable = self.inbox.first(topic).is_some_and(|entry| entry.message.qos != Qos::AtMostOnce);
        if is_finished && let Some(delivery) = self.inbox.finish(topic).filter(|_| is_reliable) {
            self.finished.push_back((self.receipt, delivery));
        }
    }

    /// Returns whether the message was given up.
    fn fail(&mut self, topic: &str, why: &str, now: Instant) -> bool {
        let is_last = self.inbox.fail(topic, now);
        let Some(entry) = self.inbox.first(topic) else { return false };
        let most = self.inbox.max_attempts().map(|most| format!(" of {most}")).unwrap_or_default();
        error!(target: "js", "the handler for {topic} failed (attempt {}{most}): {why}", entry.failures);
        if !is_last {
            return false;
        }
        let Some(dead) = &self.settings.dead_letter_topic else {
            let bytes = entry.message.payload.len();
            error!(target: "js", "discarded a message of {bytes} bytes from {topic}; SAMPAN_MQTT_DEAD_LETTER_TOPIC would keep it");
            return true;
        };
        let mut letter = Message::new(format!("{dead}/{topic}"), entry.message.payload.clone());
        letter.properties = entry.message.properties.clone();
        letter.properties.expiry = None;
        match self.publish(std::slice::from_ref(&letter)) {
            Ok(()) => warn!(target: "js", "moved a message from {topic} to {}", letter.topic),
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                error!(target: "js", "discarded a message from {topic}: its dead letter is invalid: {error}");
            }
            Err(error) => {
                error!(target: "js", "failed to store the dead letter for {topic}: {error}");
                self.inbox.postpone(topic, now + OUTBOX_PAUSE);
                return false;
            }
        }
        true
    }

    /// Talks to the broker until something happens, one of `others` is ready, or the time has passed.
    pub fn wait(&mut self, mut time: Duration, others: &[&Pollable]) {
        if self.inbox.is_full() {
            // Calls end without the broker, since they wait only for the outbox.
            return node::wait(time, others);
        }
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
                self.inbox.window =
                    if self.client.version() == Version::V5 { WINDOW.get().into() } else { ASSUMED_WINDOW };
                if self.client.is_resumed() {
                    self.inbox.forget_repeated();
                }
            }
            Event::Disconnected(error) => {
                self.finished.clear();
                if self.trouble.replace(error.to_string()) != self.trouble {
                    warn!(target: "js", "no connection to {address}: {error}");
                }
            }
            Event::Subscribed(filter) => {
                self.subscriptions.iter_mut().for_each(|(other, is_granted)| *is_granted |= *other == filter);
            }
            Event::Message(message) => {
                if !self.inbox.push(message, self.client.delivery(), Instant::now()) {
                    self.shed += 1;
                    if self.shed.is_power_of_two() {
                        warn!(target: "js", "discarded {} messages of QoS 0 so far: the handlers are too slow", self.shed);
                    }
                }
            }
            Event::Discarded(what) => error!(target: "js", "gave up {what}"),
        }
    }
}

/// The filters that no other one covers. A broker may send a message once for each subscription that matches.
fn widest(filters: &[String]) -> impl Iterator<Item = &String> {
    filters.iter().filter(|filter| !filters.iter().any(|other| other != *filter && covers(other, filter)))
}

fn covers(wide: &str, narrow: &str) -> bool {
    // As a topic, the narrow filter has wildcards as levels, which only wildcards match; but `+` does not cover `#`.
    let depth = |filter: &str| filter.split('/').count();
    let covers_rest = !narrow.ends_with('#') || (wide.ends_with('#') && depth(wide) <= depth(narrow));
    covers_rest && topic::matches(wide, narrow)
}

/// Replaces a file atomically, unless it has this text.
fn save(path: &Path, text: &str) -> io::Result<()> {
    if fs::read_to_string(path).unwrap_or_default() == text {
        return Ok(());
    }
    let mut file = fs::File::create(path.with_extension("new"))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(path.with_extension("new"), path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_another_covers_is_not_subscribed() {
        for (filters, expected) in [
            ("a/b a/+ a/# a", "a/#"),
            ("a/+ a/b/c +/b", "a/+ a/b/c +/b"),
            ("a/+/# a/#", "a/#"),
            ("+/+ a/#", "+/+ a/#"),
            ("# $SYS/load a/#", "# $SYS/load"),
        ] {
            let filters: Vec<_> = filters.split(' ').map(str::to_owned).collect();
            assert_eq!(widest(&filters).cloned().collect::<Vec<_>>().join(" "), expected);
        }
    }
}
