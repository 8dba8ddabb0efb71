//! The client's interface, and opening its connection again and again.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::{Duration, Instant, SystemTime};

use super::connection::{Connection, Wait, silence};
use super::dispatch::Now;
use super::problems::{History, SettingNames};
use super::session::Session;
use super::wire::{self, Capabilities, Packet};
use super::{Acknowledge, Delivery, Event, Message, Options, Qos, Receipt, Version, known};
use crate::host::{self, Deadline};
use crate::net::{self, Dial, Pollable};
use crate::problems::Problem;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The time for a DISCONNECT when the client ends a connection only to open another.
const FAREWELL: Duration = Duration::from_secs(1);

enum State {
    Paused(Deadline),
    Dialing(Dial, Deadline),
    Open(Connection),
}

/// A client. It uses the network only inside [`Client::poll`], [`Client::poll_with`] and [`Client::close`].
pub struct Client {
    session: Session,
    state: State,
    pause: Duration,
    started: Instant,
    acknowledge: Acknowledge,
    negotiates_version: bool,
    /// Whether the last connection had MQTT 5.
    had_v5: bool,
    /// The message of the last [`Event::Message`].
    delivery: Delivery,
    write_delay: Duration,
    /// When the deferred messages are written, if there are any; `None` after that was tried.
    write_at: Option<Deadline>,
    history: History,
}

impl Client {
    /// Opens the outbox, with the messages that an earlier run left in it. The broker need not be reachable.
    ///
    /// # Errors
    /// When the options are invalid, or the outbox cannot be opened.
    pub fn open(mut options: Options) -> io::Result<Self> {
        let (host, port) = net::split(&options.address)?;
        let (max_qos, rate) = known::limits(host);
        if let Some(tls) = options.tls.as_mut().filter(|tls| tls.alpn.is_none()) {
            tls.alpn = wire::default_alpn(host, port).map(str::to_owned);
        }
        Packet::connect(&options.connect())?;
        if options.client_id.is_empty() {
            return Err(wire::invalid("the client identifier is empty"));
        }
        let mut session = Session::open(options)?;
        session.max_qos = max_qos;
        session.dispatch.sender.policy.rate = rate;
        Ok(Self {
            delivery: session.inbox.last,
            history: History::new(&session.options, session.dispatch.store.counters()),
            session,
            state: State::Paused(Deadline::after(Duration::ZERO)),
            pause: FIRST_PAUSE,
            started: Instant::now(),
            acknowledge: Acknowledge::Automatically,
            negotiates_version: false,
            had_v5: false,
            write_delay: Duration::ZERO,
            write_at: None,
        })
    }

    /// Sets the most messages that are sent in a second. The default is 90 for AWS IoT's endpoints, and otherwise
    /// none. The client goes slower by itself while the broker drops or refuses messages.
    pub fn set_rate(&mut self, per_second: Option<NonZeroU32>) {
        self.session.dispatch.sender.policy.rate = per_second;
    }

    /// Sets the highest quality of service, for a broker that does not announce it. The default is
    /// [`Qos::AtLeastOnce`] for the endpoints of AWS IoT, Azure IoT Hub and Azure Event Grid.
    pub fn set_max_qos(&mut self, qos: Qos) {
        self.session.max_qos = qos;
    }

    /// Sets the time after which a message without an acknowledgement is sent again; 5 seconds. It doubles while
    /// acknowledgements stay away, and does not end while the message is still on its way over a slow link.
    pub fn set_ack_timeout(&mut self, timeout: Duration) {
        self.session.dispatch.sender.policy.ack_timeout = timeout;
    }

    /// Lets new messages of QoS 0 and 1 wait in memory for this long, while the client is connected and has no backlog on
    /// the disk. Those that the broker takes in time are never written; a poll writes the others. A crash loses what
    /// is in memory, at most 16 KiB, so this is not for messages whose source was told that they are stored.
    pub fn set_write_delay(&mut self, delay: Duration) {
        self.write_delay = delay;
    }

    /// Writes the messages that wait in memory because of a [write delay](Client::set_write_delay). Call it before their
    /// source is deleted.
    ///
    /// # Errors
    /// The disk's errors. The messages then stay in memory.
    pub fn write_delayed(&mut self) -> io::Result<()> {
        self.session.dispatch.store.outbox.write_deferred()
    }

    /// Replaces [`Options::will`], from the next connection on.
    ///
    /// # Errors
    /// When MQTT does not allow the message. The former will then stays.
    pub fn set_will(&mut self, will: Option<Message>) -> io::Result<()> {
        let options = Options { will, ..self.session.options.clone() };
        Packet::connect(&options.connect())?;
        self.session.options = options;
        Ok(())
    }

    /// Begins a new session on each connection, so that the broker keeps no message for this client while it is away.
    /// The outbox works as before, but an exactly-once message may then arrive twice.
    pub fn use_clean_sessions(&mut self) {
        self.session.is_clean = true;
    }

    /// Asks a broker of MQTT 5 to keep [`Message::retain`] on the messages that it forwards. Otherwise only those have the
    /// flag that it sends because of a new subscription. Call it before the first poll.
    pub fn retain_as_published(&mut self) {
        self.session.retains_as_published = true;
    }

    /// Sets who acknowledges received messages; [`Acknowledge::Automatically`].
    pub fn set_acknowledge(&mut self, mode: Acknowledge) {
        self.acknowledge = mode;
    }

    /// Sets the most unacknowledged messages that a broker of MQTT 5 may send, from the next connection on. Without it
    /// the broker decides; Mosquitto sends 20.
    pub fn set_receive_maximum(&mut self, count: NonZeroU16) {
        self.session.receive_maximum = Some(count.get());
    }

    /// With MQTT 5, asks the broker `sampan/mqtt` for each message's [time of arrival](Message::arrival_time). Call it before the
    /// first poll.
    pub fn ask_for_arrival_times(&mut self) {
        self.session.connect_properties = vec![(wire::ARRIVAL_TIME.to_owned(), String::new())];
    }

    /// Tries MQTT 5 for each connection, and MQTT 3.1.1 if the broker does not accept that, instead of
    /// [`Options::version`]. Call it before the first poll.
    pub fn negotiate_version(&mut self) {
        self.negotiates_version = true;
        self.session.options.version = Version::V5;
    }

    /// The version of the open connection, or of the next attempt.
    pub fn version(&self) -> Version {
        self.session.options.version
    }

    /// Adds a message to the outbox; it is on the disk when this returns, unless there is a
    /// [write delay](Client::set_write_delay). Messages are sent in this order.
    ///
    /// # Errors
    /// `InvalidInput` for a message that MQTT or the options do not allow, `StorageFull`, and the disk's errors.
    pub fn publish(&mut self, message: &Message) -> io::Result<()> {
        self.publish_all(std::slice::from_ref(message)).map(drop)
    }

    /// Adds messages to the outbox as [`Client::publish`] does, but with one sync for all.
    ///
    /// # Errors
    /// As [`Client::publish`]. None of the messages is then added.
    pub fn publish_all(&mut self, messages: &[Message]) -> io::Result<Receipt> {
        let store = &mut self.session.dispatch.store;
        if !store.outbox.has_deferred() {
            self.write_at = (!self.write_delay.is_zero()).then(|| Deadline::after(self.write_delay));
        }
        let may_defer = self.session.limits.is_some() && self.write_at.is_some_and(|time| !time.passed());
        let now = now(self.started).unix;
        let stored =
            if may_defer && store.defer(messages, now) { Ok(()) } else { store.publish(messages, now) };
        self.history.stored(&stored);
        self.history.count(store.counters(), None, self.started.elapsed());
        stored?;
        Ok(Receipt(store.outbox.end()))
    }

    /// Whether these messages and all earlier ones have left the outbox: the broker has each, unless an
    /// [`Event::Discarded`] has reported it.
    pub fn is_settled(&self, receipt: Receipt) -> bool {
        let store = &self.session.dispatch.store;
        store.outbox.head() >= receipt.0 && store.dropped == 0
    }

    /// Subscribes to a topic filter, on this and all later connections.
    ///
    /// # Errors
    /// When the filter is invalid.
    pub fn subscribe(&mut self, filter: &str, qos: Qos) -> io::Result<()> {
        self.session.set_filter(filter, Some(qos))?;
        self.history.filters.insert(filter.to_owned());
        Ok(())
    }

    /// Ends a subscription, also one of an earlier run.
    ///
    /// # Errors
    /// When the filter is invalid.
    pub fn unsubscribe(&mut self, filter: &str) -> io::Result<()> {
        self.history.filters.remove(filter);
        self.session.set_filter(filter, None)
    }

    /// Identifies the message of the last [`Event::Message`].
    pub fn delivery(&self) -> Delivery {
        self.delivery
    }

    /// With [`Acknowledge::Manually`]: the program has handled this message. The next poll tells the broker, once all
    /// messages before it are handled too. A message that is not acknowledged on its own connection comes again on the
    /// next, and brokers stop sending while too many are unacknowledged.
    pub fn acknowledge(&mut self, delivery: Delivery) {
        self.session.inbox.handled(delivery);
    }

    /// The bytes in the outbox; 0 once the broker has all messages.
    pub fn backlog(&self) -> u64 {
        self.session.backlog()
    }

    /// How many damaged parts of the outbox were skipped since the start. Each held at least one message.
    pub fn damaged(&self) -> u64 {
        self.session.dispatch.store.damaged
    }

    /// The bytes of the messages that the broker has rejected. They are kept in the outbox's directory `rejected`, up
    /// to an eighth of [`Options::outbox_bytes`] or the size of one packet.
    pub fn rejected(&self) -> u64 {
        self.session.dispatch.store.rejected_bytes()
    }

    /// Moves the rejected messages to the end of the outbox, for when their cause is mended. Returns their number.
    ///
    /// # Errors
    /// `StorageFull` and the disk's errors. The messages that were not moved stay where they are.
    pub fn retry_rejected(&mut self) -> io::Result<u64> {
        self.session.dispatch.sender.lift_bars();
        let store = &mut self.session.dispatch.store;
        let moved = store.retry_rejected();
        self.history.count(store.counters(), None, self.started.elapsed());
        moved
    }

    /// What the broker has announced at the last [`Event::Connected`], such as a shorter session.
    pub fn capabilities(&self) -> Option<&Capabilities> {
        self.session.capabilities.as_ref()
    }

    /// Whether the broker still had the session at the last [`Event::Connected`].
    pub fn is_resumed(&self) -> bool {
        self.session.is_resumed
    }

    /// Whether the broker has refused the last request for this filter, or cannot serve it. An [`Event::Discarded`] says why.
    pub fn is_filter_refused(&self, filter: &str) -> bool {
        self.session.subscriptions.is_refused(filter)
    }

    /// What is wrong now, for a [`Reporter`](crate::problems::Reporter): the problems of a
    /// [`ConnectionWatch`](crate::problems::ConnectionWatch), `SubscriptionRefused`, `FallingBehind`, `MessagesRejected` while messages are
    /// set aside, `StorageFull` until the outbox takes a message again, and for an hour `MessagesDropped` and `DataLost`.
    pub fn problems(&self, names: SettingNames<'_>) -> Vec<Problem> {
        self.history.problems(names, |filter| self.is_filter_refused(filter), self.started.elapsed())
    }

    /// Connects, sends and receives until there is an event or the time has passed. Call it at least twice per
    /// [`Options::keep_alive`]. It takes longer, by [`Options::timeout`], only if the broker accepts no bytes.
    pub fn poll(&mut self, time: Duration) -> Option<Event> {
        self.poll_until(Wait { time, others: &[] }, |_| false)
    }

    /// As [`Client::poll`], but it also returns `None` as soon as one of `others` is ready, or messages have left the
    /// outbox.
    pub fn poll_with(&mut self, time: Duration, others: &[&Pollable]) -> Option<Event> {
        let backlog = self.backlog();
        self.poll_until(Wait { time, others }, |client| {
            client.backlog() < backlog || host::is_any_ready(others)
        })
    }

    /// Ends the connection without the will, so that the broker sends the unacknowledged messages again on the next.
    /// No [`Event::Disconnected`] follows.
    pub fn reconnect(&mut self) {
        if let State::Open(connection) = &mut self.state {
            let _ = connection.close(&mut self.session, FAREWELL);
            self.pause();
        }
    }

    /// Sends what it can in this time, and ends the connection without the will. The rest stays in the outbox;
    /// messages that arrive meanwhile stay unacknowledged.
    ///
    /// # Errors
    /// When the connection fails, or cannot be made for waiting messages.
    pub fn close(mut self, time: Duration) -> io::Result<()> {
        let deadline = Deadline::after(time);
        self.acknowledge_last();
        while self.backlog() > 0 && !deadline.passed() {
            let event = self.step(Wait { time: deadline.left(), others: &[] });
            self.session.dispatch.settle();
            if let Some(Event::Discarded(what)) = event? {
                log::warn!("gave up {what}");
            }
        }
        let State::Open(connection) = &mut self.state else { return Ok(()) };
        connection.close(&mut self.session, deadline.left())
    }

    fn acknowledge_last(&mut self) {
        if self.acknowledge == Acknowledge::Automatically {
            self.acknowledge(self.delivery);
        }
    }

    fn poll_until(&mut self, wait: Wait<'_>, is_over: impl Fn(&Self) -> bool) -> Option<Event> {
        let deadline = Deadline::after(wait.time);
        self.acknowledge_last();
        loop {
            match self.step(Wait { time: deadline.left(), ..wait }) {
                Ok(None) if !deadline.passed() && !is_over(self) => {}
                Ok(Some(Event::Connected)) if self.tries_v5_again() => {}
                Ok(event) => {
                    self.record(event.as_ref());
                    return event;
                }
                Err(_) if self.falls_back() => self.session.disconnected(now(self.started)),
                Err(error) => {
                    self.history.disconnected(&error, self.started.elapsed());
                    self.pause();
                    return Some(Event::Disconnected(error));
                }
            }
        }
    }

    fn record(&mut self, event: Option<&Event>) {
        let now = self.started.elapsed();
        let mut report = None;
        match event {
            Some(Event::Connected) => self.history.connected(now),
            Some(Event::Message(_)) => self.delivery = self.session.inbox.last,
            Some(Event::Discarded(what)) => report = Some(what.as_str()),
            _ => {}
        }
        self.history.count(self.session.dispatch.store.counters(), report, now);
    }

    /// Prepares an attempt with MQTT 3.1.1 if the broker has just not accepted MQTT 5.
    fn falls_back(&mut self) -> bool {
        let is_refused = matches!(self.state, State::Open(_)) && self.session.limits.is_none();
        let falls_back = self.negotiates_version && is_refused && self.version() == Version::V5;
        if self.negotiates_version {
            self.session.options.version = if falls_back { Version::V311 } else { Version::V5 };
        }
        if falls_back {
            self.state = State::Paused(Deadline::after(Duration::ZERO));
        }
        falls_back
    }

    /// Ends a new connection of MQTT 3.1.1 if the last one had MQTT 5. The attempt with that version may have failed only
    /// because the link was still cut.
    fn tries_v5_again(&mut self) -> bool {
        let has_v5 = self.version() == Version::V5;
        let tries_again = std::mem::replace(&mut self.had_v5, has_v5) && !has_v5;
        if tries_again {
            self.reconnect();
            self.session.options.version = Version::V5;
        }
        tries_again
    }

    fn pause(&mut self) {
        if matches!(&self.state, State::Open(connection) if connection.has_worked(&self.session)) {
            self.pause = FIRST_PAUSE;
        }
        // Random, so that the clients of a restarted broker do not all return at once.
        let percent = 50 + RandomState::new().hash_one(0) as u32 % 51;
        self.state = State::Paused(Deadline::after(self.pause * percent / 100));
        self.pause = LONGEST_PAUSE.min(self.pause * 2);
        self.session.disconnected(now(self.started));
    }

    /// Writes the deferred messages if that is due. Returns the time after which it must be called again.
    fn write_if_due(&mut self) -> Duration {
        let outbox = &mut self.session.dispatch.store.outbox;
        // After an error the messages are still sent, and the next publication tries again to write them.
        if self.write_at.take_if(|time| time.passed() || !outbox.has_deferred()).is_some()
            && let Err(error) = outbox.write_deferred()
        {
            log::warn!("failed to write unacknowledged messages to the outbox: {error}");
        }
        self.write_at.map_or(Duration::MAX, Deadline::left)
    }

    fn step(&mut self, wait: Wait<'_>) -> io::Result<Option<Event>> {
        let wait = Wait { time: wait.time.min(self.write_if_due()), ..wait };
        let started = self.started;
        match (self.session.fill(now(started)), &mut self.state) {
            (Ok(None), _) => {}
            (Err(error), State::Open(connection)) => {
                // The connection itself is sound, so its end is no reason for the will.
                let _ = connection.close(&mut self.session, FAREWELL);
                return Err(error);
            }
            (event, _) => return event,
        }
        let Options { ref address, ref tls, timeout, .. } = self.session.options;
        match &mut self.state {
            State::Paused(until) if until.passed() => {
                let dial = match tls {
                    Some(tls) => tls.dial(address, timeout)?,
                    None => net::dial(address, timeout)?,
                };
                self.state = State::Dialing(dial, Deadline::after(timeout));
            }
            State::Paused(until) => host::sleep(wait.time.min(until.left()), wait.others),
            State::Dialing(dial, limit) => match dial(wait.time.min(limit.left()), wait.others)? {
                Some(link) => self.state = State::Open(Connection::open(link, &self.session)?),
                None if limit.passed() => return Err(silence()),
                None => {}
            },
            State::Open(connection) => return connection.step(&mut self.session, wait, &|| now(started)),
        }
        Ok(None)
    }
}

fn now(started: Instant) -> Now {
    Now { unix: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), running: started.elapsed() }
}
