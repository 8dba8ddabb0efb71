//! The connections to the broker: one that publishes from the outbox, and one that receives commands.
//!
//! Both have clean sessions. Commands are subscribed with QoS 0, so that the broker delivers none twice.
//! So no write to a device is repeated. With a write delay, the outbox stores only the readings that are not
//! acknowledged in time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use sampan_guest::mqtt::{Client, Event, Message, Options, Qos, SettingNames};
use sampan_guest::net::Pollable;
use sampan_guest::problems::{Cause, Problem};
use serde_json::json;

use crate::command::{Command, Outcome};
use crate::health::{Cures, Devices, Health, State};
use crate::requests::{self, Requests};
use crate::retained::RetainedTopics;
use crate::settings::Settings;
use crate::{Image, Now, topic_level};

const MAX_COMMAND_BYTES: u32 = 4096;
/// The most events of a connection in one turn, so that a flood of commands cannot stop the polls.
const MAX_EVENTS: usize = 16;
/// The longest wait on one connection while the other one has work, or is being opened.
const BUSY_WAIT: Duration = Duration::from_millis(50);
const CONNECTING_WAIT: Duration = Duration::from_millis(250);
/// The size of a group of messages that the client sends from memory.
const UNSTORED_BYTES: usize = 8 << 10;
/// For how long a loss stays a problem.
const LOSS_SHOWN: Duration = Duration::from_hours(1);

/// A poller's side of MQTT. A device is named by its levels in topics, such as `meter/1`.
pub struct Broker {
    image: Image,
    options: Options,
    prefix: String,
    started: Instant,
    devices: Devices,
    retained_topics: RetainedTopics,
    /// The messages for the next [`Broker::store`].
    messages: Vec<Message>,
    publisher: Connection,
    commands: Option<Connection>,
    /// The filters of commands.
    filters: BTreeSet<String>,
    /// `None` unless the poller takes requests.
    inbox: Option<requests::Inbox>,
    write_delay: Duration,
    status_topic: String,
    /// The retained messages that are not in the outbox yet, by topic.
    statuses: BTreeMap<String, String>,
    /// Those that were stored.
    stored_statuses: BTreeMap<String, String>,
    map_error: Option<String>,
    has_connected: bool,
    has_reconnected: bool,
    lost: u64,
    lost_at: Option<Instant>,
    client_id_loss: Option<Problem>,
    /// Whether the outbox has refused the last messages.
    is_full: bool,
    /// The commands that have arrived.
    received: Vec<Message>,
}

struct Connection {
    client: Client,
    purpose: &'static str,
    is_connected: bool,
    subscribed: BTreeSet<String>,
    /// The last error that was logged.
    error: Option<String>,
}

impl Connection {
    fn open(options: Options, purpose: &'static str) -> io::Result<Self> {
        let mut client = Client::open(options)?;
        client.use_clean_sessions();
        // Only a broker of MQTT 5 says that its access rules forbid a message.
        client.negotiate_version();
        // A bridge that replays a retained command publishes it anew, so only the flag shows what it is.
        client.retain_as_published();
        Ok(Self { client, purpose, is_connected: false, subscribed: BTreeSet::new(), error: None })
    }

    /// Waits for the first event, and takes those behind it. Returns whether a connection was made.
    fn poll(&mut self, mut time: Duration, others: &[&Pollable], received: &mut Vec<Message>) -> bool {
        let mut is_new = false;
        for _ in 0..MAX_EVENTS {
            match self.client.poll_with(std::mem::take(&mut time), others) {
                None => break,
                Some(Event::Connected) => {
                    log::info!("connected to the broker for {}", self.purpose);
                    self.is_connected = true;
                    self.error = None;
                    is_new = true;
                }
                Some(Event::Disconnected(error)) => {
                    self.is_connected = false;
                    self.subscribed.clear();
                    if self.error.replace(error.to_string()) != self.error {
                        log::warn!("no connection to the broker for {}: {error}", self.purpose);
                    }
                }
                Some(Event::Subscribed(filter)) => _ = self.subscribed.insert(filter),
                Some(Event::Message(message)) => received.push(message),
                Some(Event::Discarded(what)) => log::error!("gave up {what}"),
            }
        }
        is_new
    }
}

fn retained(topic: &str, payload: &str) -> Message {
    Message { retain: true, ..Message::new(topic, payload) }
}

impl Broker {
    pub fn open(settings: &Settings) -> Result<Self, String> {
        let options = settings.mqtt.clone();
        let status_topic = format!("{}/{}/status", settings.prefix, topic_level(&options.client_id));
        let will = Some(retained(&status_topic, &json!({ "state": "offline" }).to_string()));
        let mut publisher = Connection::open(Options { will, ..options.clone() }, "readings")
            .map_err(|error| format!("failed to open the outbox {}: {error}", options.outbox.display()))?;
        publisher.client.set_write_delay(settings.write_delay);
        // The cause, such as the broker's access rules, may have been mended since the last run.
        if let Err(error) = publisher.client.retry_rejected() {
            log::warn!("failed to queue the messages that the broker had rejected: {error}");
        }
        Ok(Self {
            image: settings.image,
            options,
            prefix: settings.prefix.clone(),
            started: Instant::now(),
            devices: Devices::default(),
            retained_topics: RetainedTopics::open(&settings.data, &settings.prefix),
            messages: Vec::new(),
            publisher,
            commands: None,
            filters: BTreeSet::new(),
            inbox: None,
            write_delay: settings.write_delay,
            status_topic,
            statuses: BTreeMap::new(),
            stored_statuses: BTreeMap::new(),
            map_error: None,
            has_connected: false,
            has_reconnected: false,
            lost: 0,
            lost_at: None,
            client_id_loss: settings.client_id_loss.clone(),
            is_full: false,
            received: Vec::new(),
        })
    }

    /// The whole topic of a device's `readings`, `status` or `result`.
    pub fn topic(&self, device: &str, kind: &str) -> String {
        format!("{}/{device}/{kind}", self.prefix)
    }

    /// Whether it is connected and subscribed, and the outbox takes messages.
    pub fn is_ready(&self) -> bool {
        let has =
            |filter| self.commands.as_ref().is_some_and(|commands| commands.subscribed.contains(filter));
        self.publisher.is_connected && self.filters.iter().all(has) && !self.is_full
    }

    /// Whether the connection was made again since the last call. The broker may then have lost the retained readings.
    pub fn take_reconnection(&mut self) -> bool {
        std::mem::take(&mut self.has_reconnected)
    }

    /// Whether messages are on their way to the broker.
    pub fn is_sending(&self) -> bool {
        self.publisher.is_connected && self.publisher.client.backlog() > 0
    }

    /// What is wrong with the broker, the outbox and the devices.
    /// It leaves out the `explained` devices, for which the caller has a more exact problem.
    pub fn problems(&self, cures: Cures, explained: &[&str]) -> Vec<Problem> {
        let size = self.image.variable("OUTBOX_BYTES");
        let names = SettingNames::variables(&size);
        let mut problems = self.publisher.client.problems(names);
        // What both connections suffer from is said once.
        let has_outage = problems.iter().any(|problem| problem.cause != Cause::Other);
        // Readings flow without requests, which a broker's access rules need not allow.
        if let Some(commands) = self.commands.as_ref().filter(|_| !self.filters.is_empty()) {
            let is_refused = self.filters.iter().any(|filter| commands.client.is_filter_refused(filter));
            let own = commands.client.problems(names).into_iter();
            let own = own.filter(|problem| problem.reason != "SubscriptionRefused" || is_refused);
            problems.extend(own.filter(|problem| problem.cause == Cause::Other || !has_outage));
        }
        for problem in problems.iter_mut().filter(|problem| problem.reason == "MessagesRejected") {
            problem.message.push_str(", and restart the pod to send them again");
        }
        let is_full = problems.iter().any(|problem| problem.reason == "StorageFull");
        if !is_full && self.lost_at.is_some_and(|time| time.elapsed() < LOSS_SHOWN) {
            let message =
                format!("readings were lost while the outbox was full; raise {size}, or enlarge the volume");
            problems.push(Problem::new("MessagesDropped", Cause::Other, message));
        }
        if self.started.elapsed() < LOSS_SHOWN {
            problems.extend(self.client_id_loss.clone());
            problems.extend(self.retained_topics.loss.clone());
        }
        problems.extend(self.devices.problems(cures, explained, self.started.elapsed()));
        problems
    }

    /// The longest time between two calls of [`Broker::poll`] that keeps the connections alive.
    pub fn longest_pause(&self) -> Duration {
        match self.options.keep_alive {
            0 => Duration::MAX,
            seconds => Duration::from_secs(seconds.into()) / 3,
        }
    }

    /// Sets the devices of a new map, and the whole topics in which it retains readings. The retained messages of all other
    /// devices and topics are cleared, also those of earlier runs.
    pub fn set_devices(&mut self, devices: &BTreeSet<String>, mut retained: BTreeSet<String>) {
        self.devices.replace(devices, self.started.elapsed());
        retained.extend(devices.iter().map(|device| self.topic(device, "status")));
        // A message that would clear a topic of this map may still wait for room in the outbox.
        self.statuses.retain(|topic, payload| !payload.is_empty() || !retained.contains(topic));
        for topic in self.retained_topics.replace(retained) {
            self.statuses.insert(topic, String::new());
        }
    }

    /// Sets the devices that take commands. Without any, the connection for commands is closed.
    pub fn subscribe<'a>(&mut self, devices: impl IntoIterator<Item = &'a str>) {
        let filters = devices.into_iter().map(|device| self.topic(device, "set/+")).collect();
        if filters != self.filters {
            self.commands = None;
            self.filters = filters;
        }
        self.open_commands();
    }

    /// Sets whether the poller takes [`requests`], from the next [`Broker::subscribe`] on.
    pub fn expect_requests(&mut self, are_expected: bool) {
        if are_expected != self.inbox.is_some() {
            self.inbox = are_expected.then(requests::Inbox::default);
            self.commands = None;
        }
    }

    /// The requests that [`Broker::take_commands`] has come across since the last call.
    pub fn take_requests(&mut self) -> Requests {
        self.inbox.as_mut().map(|inbox| std::mem::take(&mut inbox.requests)).unwrap_or_default()
    }

    /// Publishes messages that are worth no write to the disk. Without a connection, they are dropped.
    pub fn send_unstored(&mut self, messages: Vec<Message>) {
        let mut messages = messages.into_iter().peekable();
        while self.publisher.is_connected && messages.peek().is_some() {
            let mut group = Vec::new();
            let mut bytes = 0;
            while let Some(message) = messages.next_if(|_| bytes < UNSTORED_BYTES) {
                bytes += message.topic.len() + message.payload.len();
                group.push(Message { qos: Qos::AtMostOnce, ..message });
            }
            self.publisher.client.set_write_delay(self.write_delay.max(BUSY_WAIT));
            let published = self.publisher.client.publish_all(&group);
            self.publisher.client.set_write_delay(self.write_delay);
            self.poll(Duration::ZERO, &[]);
            // What still waits in memory would make the next readings wait there too.
            if let Err(error) = published.and_then(|_| self.publisher.client.write_delayed()) {
                return log::debug!("failed to publish current values: {error}");
            }
        }
    }

    /// The commands that have arrived. Each must get an [`Outcome`].
    pub fn take_commands(&mut self) -> Vec<Command> {
        let parse = |message: Message| {
            let levels = message.topic.strip_prefix(&self.prefix)?.strip_prefix('/')?;
            let (device, field) = levels.rsplit_once("/set/")?;
            // An empty message is how a retained command is deleted.
            (!message.payload.is_empty()).then(|| Command::parse(device, field, &message))
        };
        if let Some(inbox) = &mut self.inbox {
            self.received.retain(|message| !inbox.take(&self.prefix, message));
        }
        self.received.drain(..).filter_map(parse).collect()
    }

    /// Tries again what a full volume has prevented.
    pub fn retry(&mut self) {
        // A failure was logged at the first attempt.
        let _ = self.retained_topics.save();
        self.open_commands();
        // No reading may come that would take the statuses along.
        if self.is_full && self.publisher.client.backlog() == 0 {
            self.append(Vec::new());
        }
    }

    fn open_commands(&mut self) {
        let mut filters = Vec::from_iter(self.filters.iter().cloned());
        if self.inbox.is_some() {
            filters.extend(
                [requests::REPUBLISH, requests::READ].map(|level| format!("{}/{level}", self.prefix)),
            );
        }
        if self.commands.is_some() || filters.is_empty() {
            return;
        }
        let options = Options {
            client_id: format!("{}.in", self.options.client_id),
            outbox: self.options.outbox.with_file_name("commands"),
            max_packet_bytes: MAX_COMMAND_BYTES,
            ..self.options.clone()
        };
        let opened = Connection::open(options, "commands").and_then(|mut connection| {
            filters.iter().try_for_each(|filter| connection.client.subscribe(filter, Qos::AtMostOnce))?;
            Ok(connection)
        });
        self.commands =
            opened.inspect_err(|error| log::error!("failed to subscribe to commands: {error}")).ok();
    }

    /// Adds a message to those of the next [`Broker::store`].
    pub fn add(&mut self, message: Message) {
        log::debug!("publishing to {}: {}", message.topic, String::from_utf8_lossy(&message.payload));
        self.messages.push(message);
    }

    /// Logs the result of a command, and adds its message.
    pub fn add_result(&mut self, outcome: Outcome) {
        let topic = self.topic(&outcome.topic, "result");
        let json = outcome.into_json(Now::since(self.started).unix);
        log::info!("{topic}: {json}");
        self.messages.push(Message::new(topic, json.to_string()));
    }

    /// Sets a device's health. A change is logged, and the next [`Broker::store`] adds its status.
    pub fn set_health(&mut self, device: &str, health: Health) {
        let old = self.devices.health(device);
        if old == Some(&health) {
            return;
        }
        let known = old.map(Health::first_errors).unwrap_or_default();
        for (what, why) in health.first_errors().iter().filter(|(what, why)| known.get(*what) != Some(why)) {
            log::warn!("{device} is {}: {what}: {why}", health.state.name());
        }
        if health.state == State::Ok {
            log::info!("{device} is ok");
        }
        let now = Now::since(self.started);
        let status = health.status(&self.options.client_id, now.unix);
        self.statuses.insert(self.topic(device, "status"), status.to_string());
        self.devices.set_health(device, health, now.running);
    }

    /// Forgets the health of a device that a new map has changed, so that it is a problem if it now stays silent.
    pub fn reset_health(&mut self, device: &str) {
        self.devices.reset(device, self.started.elapsed());
    }

    /// Sets the error of the mounted files, for the poller's own status.
    pub fn set_map_error(&mut self, error: Option<&str>) {
        let error = error.map(str::to_owned);
        if std::mem::replace(&mut self.map_error, error) != self.map_error {
            self.set_own_status("online");
        }
    }

    fn set_own_status(&mut self, state: &str) {
        let lost = self.lost + self.publisher.client.damaged();
        let status = json!({ "state": state, "map_error": self.map_error, "lost_messages": lost });
        self.statuses.insert(self.status_topic.clone(), status.to_string());
    }

    /// Moves the added messages and the changed statuses to the outbox, with one sync. Returns whether it took them; otherwise the
    /// messages are lost, and the statuses wait.
    pub fn store(&mut self) -> bool {
        let messages = std::mem::take(&mut self.messages);
        // Statuses that wait for a full outbox are tried by `retry`, and not in every turn.
        if messages.is_empty() && (self.statuses.is_empty() || self.is_full) {
            return true;
        }
        self.append(messages)
    }

    fn append(&mut self, mut messages: Vec<Message>) -> bool {
        let count = messages.len() as u64;
        messages.extend(self.statuses.iter().map(|(topic, payload)| retained(topic, payload)));
        let result = self.publisher.client.publish_all(&messages);
        match (&result, std::mem::replace(&mut self.is_full, result.is_err())) {
            (Ok(_), true) => {
                log::warn!("the outbox takes messages again; {} were lost since the start", self.lost)
            }
            (Err(error), false) => log::error!("new readings are lost until the outbox takes them: {error}"),
            _ => {}
        }
        if result.is_ok() {
            self.stored_statuses.append(&mut self.statuses);
            self.stored_statuses.retain(|_, payload| !payload.is_empty());
            self.retained_topics.cleared();
        } else {
            if count > 0 {
                self.lost_at = Some(Instant::now());
            }
            self.lost += count;
            self.set_own_status("online");
        }
        result.is_ok()
    }

    /// Sends and receives. It waits at most this time, until there is something to do or one of `others` is ready.
    pub fn poll(&mut self, time: Duration, others: &[&Pollable]) {
        let (for_publisher, for_commands) = match &self.commands {
            None => (time, Duration::ZERO),
            Some(_) if self.is_sending() => (time.min(BUSY_WAIT), Duration::ZERO),
            Some(_) if self.publisher.is_connected => (Duration::ZERO, time),
            Some(_) => (Duration::ZERO, time.min(CONNECTING_WAIT)),
        };
        let damaged = self.publisher.client.damaged();
        let is_new = self.publisher.poll(for_publisher, others, &mut Vec::new());
        if self.publisher.client.damaged() > damaged {
            self.set_own_status("online");
        }
        if is_new {
            // The broker may have published the will, or lost its retained messages.
            if std::mem::replace(&mut self.has_connected, true) {
                self.has_reconnected = true;
                self.stored_statuses.append(&mut self.statuses);
                self.statuses = std::mem::take(&mut self.stored_statuses);
            }
            self.set_own_status("online");
        }
        if let Some(commands) = &mut self.commands {
            commands.poll(if is_new { Duration::ZERO } else { for_commands }, others, &mut self.received);
        }
    }

    /// Sends what it can in this time.
    pub fn close(mut self, time: Duration) {
        if !self.publisher.is_connected {
            return;
        }
        self.set_own_status("offline");
        self.store();
        let started = Instant::now();
        while self.is_sending() && started.elapsed() < time {
            self.publisher.poll(BUSY_WAIT, &[], &mut Vec::new());
        }
        // Without a DISCONNECT the broker publishes the will, in place of a status that has not reached it.
        if self.publisher.client.backlog() > 0 || self.is_full {
            log::warn!("{} bytes stay in the outbox", self.publisher.client.backlog());
        } else if let Err(error) = self.publisher.client.close(CONNECTING_WAIT) {
            log::warn!("failed to close the connection to the broker: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_files_that_are_lost_at_the_start_are_problems() {
        let data = tempfile::tempdir().unwrap();
        let settings = Settings {
            image: crate::image::EXAMPLE,
            mqtt: Options::new("127.0.0.1:1", "id", data.path().join("outbox")),
            prefix: "p".into(),
            data: data.path().into(),
            timestamp_unit: Duration::from_secs(1),
            write_delay: Duration::ZERO,
            client_id_loss: Some(Problem::new("DataLost", Cause::Other, "the ID")),
        };
        std::fs::write(data.path().join("retained.json"), [0; 16]).unwrap();
        let mut problems =
            Broker::open(&settings).unwrap().problems(Cures { if_unreachable: "", if_fields_fail: "" }, &[]);
        problems.retain(|problem| problem.reason == "DataLost");
        let [id, list] = problems.as_slice() else { panic!("{problems:?}") };
        assert!(id.message == "the ID" && list.message.contains("retained.json"), "{problems:?}");
    }
}
