//! The persistent session at the broker, and the messages that are not acknowledged yet.
//!
//! Messages are numbered as they arrive. The pipeline says up to which number they are safe.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use sampan_guest::mirrored;
use sampan_guest::mqtt::{Acknowledge, Client, Delivery, Event, Message, Options, Qos, SettingNames};
use sampan_guest::net::Pollable;
use sampan_guest::problems::Problem;
use sampan_telegraf::settings::ClientId;

use crate::binary::fingerprint;
use crate::config::{self, Input};
use crate::pace::Pace;
use crate::rejected::SHOWN;

const MAX_PACKET_BYTES: u32 = 512 << 10;
/// The most messages that are recognized when the broker repeats them on a new connection.
const MAX_RECENT: usize = 4096;
/// The most topic filters of earlier configurations that are unsubscribed.
const MAX_FORMER_FILTERS: usize = 256;
const FAREWELL: Duration = Duration::from_secs(1);

pub struct Broker {
    client: Client,
    names: SettingNames<'static>,
    /// The topic filters of the inputs.
    filters: Vec<String>,
    /// The problem of a damaged client ID, with which the former session is lost.
    client_id_loss: Option<Problem>,
    unacknowledged: VecDeque<(u64, Delivery)>,
    /// The fingerprints of the last messages that the pipeline has taken, with their packet IDs.
    recent: VecDeque<u64>,
    maximum: usize,
    longest_patience: Duration,
    /// `None` without a connection.
    pace: Option<Pace>,
    /// Whether a message of this connection was left with the broker for lack of memory.
    has_declined: bool,
    /// The last error that was logged.
    error: Option<String>,
}

pub enum Arrival {
    /// With whether the broker has kept the session.
    Connected(bool),
    Message(Message, Delivery),
    /// The report of a message that was too large to be received.
    Oversized(String),
}

impl Broker {
    pub fn open(
        config: &config::Broker,
        inputs: &[Input],
        responses: &[String],
        data: &Path,
        longest_patience: Duration,
    ) -> Result<Self, String> {
        let client_id = match &config.client_id {
            Some(text) => ClientId { text: text.clone(), loss: None },
            None => ClientId::load(crate::IMAGE, data),
        };
        let mut options = Options::new(&config.address, client_id.text, data.join("outbox"));
        options.tls.clone_from(&config.tls);
        options.login.clone_from(&config.login);
        options.keep_alive = config.keep_alive.unwrap_or(options.keep_alive);
        options.timeout = config.timeout.unwrap_or(options.timeout);
        options.max_packet_bytes = MAX_PACKET_BYTES;
        // Only requests are published, which may be lost. So the outbox may be anywhere if the volume is full.
        let elsewhere = Options { outbox: "/tmp/outbox".into(), ..options.clone() };
        let client = Client::open(options).or_else(|_| Client::open(elsewhere));
        let mut client =
            client.map_err(|error| format!("failed to prepare the connection to the broker: {error}"))?;
        client.negotiate_version();
        client.ask_for_arrival_times();
        client.set_acknowledge(Acknowledge::Manually);
        client.set_receive_maximum(config.max_undelivered);
        client.set_write_delay(FAREWELL);
        subscribe(&mut client, inputs, responses, data)?;
        let mut names = SettingNames::variables("SAMPAN_FORWARD_QUEUE_BYTES");
        if config.is_in_file {
            names.broker = "servers of inputs.mqtt_consumer";
            names.credentials = "username, password and tls_ca of inputs.mqtt_consumer";
            names.client_id = "client_id";
        }
        Ok(Self {
            client,
            names,
            filters: inputs.iter().flat_map(|input| input.topics.clone()).collect(),
            client_id_loss: client_id.loss,
            unacknowledged: VecDeque::new(),
            recent: VecDeque::new(),
            maximum: config.max_undelivered.get().into(),
            longest_patience,
            pace: None,
            has_declined: false,
            error: None,
        })
    }

    /// Waits for an event of the connection or one of `others`, and returns it if it concerns the pipeline.
    pub fn poll(
        &mut self,
        time: Duration,
        others: &[&Pollable],
        clock: impl Fn() -> Duration,
    ) -> Option<Arrival> {
        match self.client.poll_with(time, others)? {
            Event::Message(message) => return Some(Arrival::Message(message, self.client.delivery())),
            Event::Discarded(what) if what.starts_with("a message") => return Some(Arrival::Oversized(what)),
            Event::Discarded(what) => log::error!("gave up {what}"),
            Event::Subscribed(filter) => log::info!("subscribed to {filter}"),
            Event::Connected => {
                log::info!("connected to the broker");
                self.error = None;
                self.pace = Some(Pace::new(self.maximum, self.longest_patience, clock()));
                return Some(Arrival::Connected(self.client.is_resumed()));
            }
            Event::Disconnected(error) => {
                self.forget_connection();
                if self.error.replace(error.to_string()) != self.error {
                    log::warn!("no connection to the broker: {error}");
                }
            }
        }
        None
    }

    fn forget_connection(&mut self) {
        self.unacknowledged.clear();
        self.pace = None;
        self.has_declined = false;
    }

    /// Takes a message under this number, and returns whether it is new to the pipeline.
    pub fn admit(&mut self, message: &Message, delivery: Delivery, sequence: u64, now: Duration) -> bool {
        // Each connection subscribes again, and so gets the retained messages that the session has had before.
        let is_replayed = message.retain && self.client.is_resumed() && !delivery.is_duplicate();
        if message.qos == Qos::AtMostOnce {
            return !is_replayed;
        }
        self.unacknowledged.push_back((sequence, delivery));
        if let Some(pace) = &mut self.pace {
            pace.arrived(self.unacknowledged.len(), now);
        }
        let own =
            fingerprint(&[message.topic.as_bytes(), &message.payload, &delivery.packet_id().to_le_bytes()]);
        let is_repeated = delivery.is_duplicate() && self.recent.contains(&own);
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(own);
        !is_repeated && !is_replayed
    }

    /// Leaves this message and the following ones with the broker, until [`Broker::fetch_declined`].
    pub fn decline(&mut self) {
        self.has_declined = true;
    }

    pub fn has_declined(&self) -> bool {
        self.has_declined
    }

    /// Connects again, so that the broker repeats what was declined.
    pub fn fetch_declined(&mut self) {
        self.client.reconnect();
        self.forget_connection();
    }

    pub fn is_connected(&self) -> bool {
        self.pace.is_some()
    }

    /// Whether it is connected and takes messages, so that the responses to a request would arrive.
    pub fn is_listening(&self) -> bool {
        self.is_connected() && !self.has_declined
    }

    pub fn request(&mut self, requests: &[Message]) {
        if !requests.is_empty()
            && let Err(error) = self.client.publish_all(requests)
        {
            log::warn!("failed to ask for the values that have not changed: {error}");
        }
    }

    pub fn unacknowledged(&self) -> usize {
        self.unacknowledged.len()
    }

    /// Acknowledges the messages before this number.
    pub fn acknowledge_before(&mut self, sequence: u64, now: Duration) {
        let count = self.unacknowledged.len();
        while let Some((_, delivery)) = self.unacknowledged.pop_front_if(|(own, _)| *own < sequence) {
            self.client.acknowledge(delivery);
        }
        if let Some(pace) = &mut self.pace
            && self.unacknowledged.len() < count
        {
            pace.acknowledged(count, now);
        }
    }

    /// From when on the broker is taken to wait for acknowledgements.
    pub fn waits_from(&self) -> Option<Duration> {
        self.pace.as_ref()?.waits_from(self.unacknowledged.len())
    }

    /// Since when the broker could have sent any message that it has.
    pub fn free_since(&self) -> Option<Duration> {
        let pace = self.pace.as_ref()?;
        (!self.has_declined && !pace.may_hold_back(self.unacknowledged.len())).then_some(pace.released_at)
    }

    /// `now` is the time since [`Broker::open`].
    pub fn problems(&self, needs_responses: bool, now: Duration) -> Vec<Problem> {
        let mut problems = self.client.problems(self.names);
        // Access rules need not allow the responses of a poller that the site does not have.
        if !needs_responses && !self.filters.iter().any(|filter| self.client.is_filter_refused(filter)) {
            problems.retain(|problem| problem.reason != "SubscriptionRefused");
        }
        if now < SHOWN {
            problems.extend(self.client_id_loss.clone());
        }
        problems
    }

    /// Sends the last acknowledgements, and ends the connection.
    pub fn close(self) {
        if let Err(error) = self.client.close(FAREWELL) {
            log::warn!("failed to end the connection to the broker: {error}");
        }
    }
}

/// Subscribes to the inputs' topics, and ends the session's subscriptions of earlier configurations.
fn subscribe(client: &mut Client, inputs: &[Input], responses: &[String], data: &Path) -> Result<(), String> {
    let mut filters: Vec<&str> = Vec::new();
    for filter in inputs.iter().flat_map(|input| &input.topics) {
        let wanting = inputs.iter().filter(|input| input.topics.contains(filter));
        let qos = wanting.map(|input| input.qos).max().unwrap_or(Qos::AtLeastOnce);
        client.subscribe(filter, qos).map_err(|error| format!("failed to subscribe to {filter}: {error}"))?;
        filters.push(filter);
    }
    for filter in responses {
        client
            .subscribe(filter, Qos::AtMostOnce)
            .map_err(|error| format!("failed to subscribe to {filter}: {error}"))?;
        filters.push(filter);
    }
    let path = data.join("topics");
    let saved = mirrored::read(&path).ok().flatten().unwrap_or_default();
    let saved = String::from_utf8_lossy(&saved);
    for former in saved.lines().take(MAX_FORMER_FILTERS) {
        if !filters.contains(&former) && client.unsubscribe(former).is_ok() {
            filters.push(former);
        }
    }
    if let Err(error) = mirrored::write(&path, filters.join("\n").as_bytes()) {
        log::warn!("failed to save {}: {error}", path.display());
    }
    Ok(())
}
