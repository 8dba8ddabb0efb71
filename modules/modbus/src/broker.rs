//! The connections to the broker: one that publishes from the outbox, and one that receives commands.
//!
//! Both have clean sessions. Commands are subscribed with QoS 0, so that the broker delivers none twice.
//! So no write to a device is repeated. With a write delay, the outbox stores only the readings that are not
//! acknowledged in time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use sampan_guest::mqtt::{Client, Event, Message, Options, Qos};
use sampan_guest::net::Pollable;
use serde_json::json;

use crate::map::topic_level;
use crate::settings::Settings;

const MAX_COMMAND_BYTES: u32 = 4096;
/// The most events of a connection in one turn, so that a flood of commands cannot stop the polls.
const MAX_EVENTS: usize = 16;
/// The longest wait on one connection while the other one has work, or is being opened.
const BUSY_WAIT: Duration = Duration::from_millis(50);
const CONNECTING_WAIT: Duration = Duration::from_millis(250);

pub struct Broker {
    options: Options,
    publisher: Connection,
    commands: Option<Connection>,
    filters: BTreeSet<String>,
    status_topic: String,
    /// The retained messages that are not in the outbox yet, by topic.
    statuses: BTreeMap<String, String>,
    /// Those that were stored.
    stored_statuses: BTreeMap<String, String>,
    map_error: Option<String>,
    has_connected: bool,
    lost: u64,
    /// Whether the outbox has refused the last messages.
    is_full: bool,
    /// The commands that have arrived.
    pub received: Vec<Message>,
}

struct Connection {
    client: Client,
    purpose: &'static str,
    is_connected: bool,
    subscribed: usize,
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
        Ok(Self { client, purpose, is_connected: false, subscribed: 0, error: None })
    }

    /// Waits for the first event, and takes those behind it. Returns whether a connection was made.
    fn poll(&mut self, mut time: Duration, others: &[&Pollable], received: &mut Vec<Message>) -> bool {
        let mut is_new = false;
        for _ in 0..MAX_EVENTS {
            match self.client.poll_with(std::mem::take(&mut time), others) {
                None => break,
                Some(Event::Connected) => {
                    log::info!("connected to the broker for {}", self.purpose);
                    (self.is_connected, self.error, is_new) = (true, None, true);
                }
                Some(Event::Disconnected(error)) => {
                    (self.is_connected, self.subscribed) = (false, 0);
                    if self.error.replace(error.to_string()) != self.error {
                        log::warn!("no connection to the broker for {}: {error}", self.purpose);
                    }
                }
                Some(Event::Subscribed(_)) => self.subscribed += 1,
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
            options,
            publisher,
            commands: None,
            filters: BTreeSet::new(),
            status_topic,
            statuses: BTreeMap::new(),
            stored_statuses: BTreeMap::new(),
            map_error: None,
            has_connected: false,
            lost: 0,
            is_full: false,
            received: Vec::new(),
        })
    }

    pub fn is_ready(&self) -> bool {
        let subscribed = self.commands.as_ref().map_or(0, |commands| commands.subscribed);
        self.publisher.is_connected
            && subscribed >= self.filters.len()
            && !self.is_full
            && self.map_error.is_none()
    }

    /// Whether messages are on their way to the broker.
    pub fn is_sending(&self) -> bool {
        self.publisher.is_connected && self.publisher.client.backlog() > 0
    }

    /// Sets the filters for commands. Without any, their connection is closed.
    pub fn subscribe(&mut self, filters: BTreeSet<String>) {
        if filters != self.filters {
            (self.commands, self.filters) = (None, filters);
        }
        self.open_commands();
    }

    /// Tries again what a full volume has prevented.
    pub fn retry(&mut self) {
        self.open_commands();
        // No reading may come that would take the statuses along.
        if self.is_full && self.publisher.client.backlog() == 0 {
            self.append(Vec::new());
        }
    }

    fn open_commands(&mut self) {
        if self.commands.is_some() || self.filters.is_empty() {
            return;
        }
        let options = Options {
            client_id: format!("{}.in", self.options.client_id),
            outbox: self.options.outbox.with_file_name("commands"),
            max_packet_bytes: MAX_COMMAND_BYTES,
            ..self.options.clone()
        };
        let opened = Connection::open(options, "commands").and_then(|mut connection| {
            self.filters
                .iter()
                .try_for_each(|filter| connection.client.subscribe(filter, Qos::AtMostOnce))?;
            Ok(connection)
        });
        self.commands =
            opened.inspect_err(|error| log::error!("failed to subscribe to commands: {error}")).ok();
    }

    /// Sets a retained message, which the next [`Broker::store`] adds.
    pub fn set_status(&mut self, topic: String, payload: String) {
        self.statuses.insert(topic, payload);
    }

    pub fn set_map_error(&mut self, error: Option<String>) {
        if std::mem::replace(&mut self.map_error, error) != self.map_error {
            self.set_own_status("online");
        }
    }

    fn set_own_status(&mut self, state: &str) {
        let lost = self.lost + self.publisher.client.damaged();
        let status = json!({ "state": state, "map_error": self.map_error, "lost_messages": lost });
        self.set_status(self.status_topic.clone(), status.to_string());
    }

    /// Adds messages and the changed statuses to the outbox, with one sync. Returns whether it took them; otherwise the
    /// messages are lost, and the statuses wait.
    pub fn store(&mut self, messages: Vec<Message>) -> bool {
        (messages.is_empty() && (self.statuses.is_empty() || self.is_full)) || self.append(messages)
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
        } else {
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
        self.store(Vec::new());
        let started = std::time::Instant::now();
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
