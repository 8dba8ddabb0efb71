//! The connection to the broker: opening it, checking it, and opening it again.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use super::session::Session;
use super::wire::{self, Packet, kind};
use super::{Event, Message, Options, Qos};
use crate::host::Deadline;
use crate::net::{self, Dial, Link};

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

enum State {
    Paused(Deadline),
    Dialing(Dial, Deadline),
    Open(Connection),
}

struct Connection {
    link: Box<dyn Link>,
    input: Vec<u8>,
    /// How many of the next bytes belong to a discarded message.
    unwanted: usize,
    /// When the next PINGREQ is due.
    ping: Option<Deadline>,
    /// Until when the broker must send something.
    answer: Option<Deadline>,
    /// When the connection has lasted long enough for the pauses to begin anew.
    stable: Deadline,
}

/// A client. It uses the network only inside [`Client::poll`] and [`Client::close`].
pub struct Client {
    session: Session,
    state: State,
    pause: Duration,
}

impl Client {
    /// Opens the outbox, with the messages that an earlier run left in it. The broker need not be reachable.
    ///
    /// # Errors
    /// When the options are invalid, or the outbox cannot be opened.
    pub fn open(options: Options) -> io::Result<Self> {
        net::split(&options.address)?;
        Packet::connect(&options.connect())?;
        if options.client_id.is_empty() {
            return Err(wire::invalid("the client identifier is empty"));
        }
        let state = State::Paused(Deadline::after(Duration::ZERO));
        Ok(Self { session: Session::open(options)?, state, pause: FIRST_PAUSE })
    }

    /// Adds a message to the outbox; it is on the disk when this returns. Messages are sent in this order.
    ///
    /// # Errors
    /// `InvalidInput` for a message that MQTT or the options do not allow, `StorageFull`, and the disk's errors.
    pub fn publish(&mut self, message: &Message) -> io::Result<()> {
        self.session.publish(message, unix_seconds())
    }

    /// Subscribes to a topic filter, on this and all later connections.
    ///
    /// # Errors
    /// When the filter is invalid.
    pub fn subscribe(&mut self, filter: &str, qos: Qos) -> io::Result<()> {
        self.session.set_filter(filter, Some(qos))
    }

    /// Ends a subscription, also one of an earlier run.
    ///
    /// # Errors
    /// When the filter is invalid.
    pub fn unsubscribe(&mut self, filter: &str) -> io::Result<()> {
        self.session.set_filter(filter, None)
    }

    /// The bytes in the outbox; 0 once the broker has all messages.
    pub fn backlog(&self) -> u64 {
        self.session.backlog()
    }

    /// Connects, sends and receives until there is an event or the time has passed. Call it at least twice per
    /// [`Options::keep_alive`]. It takes longer, by [`Options::timeout`], only if the broker accepts no bytes.
    pub fn poll(&mut self, time: Duration) -> Option<Event> {
        let deadline = Deadline::after(time);
        loop {
            match self.step(deadline.left()) {
                Ok(None) if !deadline.passed() => {}
                Ok(event) => return event,
                Err(error) => {
                    self.pause();
                    return Some(Event::Disconnected(error));
                }
            }
        }
    }

    /// Sends what it can in this time, and ends the connection without the will. The rest stays in the outbox;
    /// messages that arrive meanwhile stay unacknowledged.
    ///
    /// # Errors
    /// When the connection fails, or cannot be made for waiting messages.
    pub fn close(mut self, time: Duration) -> io::Result<()> {
        let deadline = Deadline::after(time);
        while self.backlog() > 0 && !deadline.passed() {
            if let Some(Event::Message(_)) = self.step(deadline.left())? {
                self.session.output.clear();
            }
        }
        let State::Open(mut connection) = self.state else { return Ok(()) };
        self.session.output.extend(Packet::new(kind::DISCONNECT, &[]).encode());
        connection.link.send(&self.session.output, deadline.left())?;
        // Closing with unread bytes would reset the connection before the broker has read everything.
        while !deadline.passed() && connection.link.receive(deadline.left()).is_ok() {}
        Ok(())
    }

    fn pause(&mut self) {
        if matches!(&self.state, State::Open(connection) if connection.stable.passed()) {
            self.pause = FIRST_PAUSE;
        }
        // Random, so that the clients of a restarted broker do not all return at once.
        let percent = 50 + RandomState::new().hash_one(0) as u32 % 51;
        self.state = State::Paused(Deadline::after(self.pause * percent / 100));
        self.pause = LONGEST_PAUSE.min(self.pause * 2);
        self.session.disconnected();
    }

    fn step(&mut self, time: Duration) -> io::Result<Option<Event>> {
        if let Some(event) = self.session.fill(unix_seconds())? {
            return Ok(Some(event));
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
            State::Paused(until) => std::thread::sleep(time.min(until.left())),
            State::Dialing(dial, limit) => match dial(time.min(limit.left()), &[])? {
                Some(mut link) => {
                    link.send(&Packet::connect(&self.session.options.connect())?.encode(), timeout)?;
                    let (answer, stable) = (Some(Deadline::after(timeout)), Deadline::after(LONGEST_PAUSE));
                    self.state = State::Open(Connection {
                        link,
                        input: Vec::new(),
                        unwanted: 0,
                        ping: None,
                        answer,
                        stable,
                    });
                }
                None if limit.passed() => return Err(silence()),
                None => {}
            },
            State::Open(connection) => return connection.step(&mut self.session, time),
        }
        Ok(None)
    }
}

impl Connection {
    /// Sends the output, then handles packets up to the first that causes an event or needs an answer.
    fn step(&mut self, session: &mut Session, time: Duration) -> io::Result<Option<Event>> {
        self.keep_alive(session);
        let (backlog, sends) = (session.backlog(), !session.output.is_empty());
        if sends {
            let sent = self.link.send(&std::mem::take(&mut session.output), session.options.timeout);
            sent.map_err(|error| lost(session, error))?;
        }
        session.settle()?;
        let buffered = self.input.len();
        let mut event = self.handle_input(session)?;
        if self.input.len() == buffered {
            // After progress, further messages may be sent without waiting for the broker.
            self.wait(session, if sends || session.backlog() < backlog { Duration::ZERO } else { time })?;
            event = self.handle_input(session)?;
        }
        session.settle()?;
        Ok(event)
    }

    fn handle_input(&mut self, session: &mut Session) -> io::Result<Option<Event>> {
        let mut event = None;
        while event.is_none() && session.output.is_empty() {
            self.skip();
            event = match Packet::take(&mut self.input, session.options.max_packet_bytes) {
                Ok(None) => break,
                Ok(Some(packet)) => session.receive(&packet)?,
                // A broker of MQTT 3.1.1 does not know the limit, and would send the message on every connection.
                Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                    let Some((packet, size)) = Packet::beginning(&self.input) else { break };
                    self.unwanted = size;
                    self.skip();
                    session.receive(&packet)?.map(|event| match event {
                        Event::Message(Message { topic, .. }) => {
                            Event::Discarded(format!("a message from {topic}: {error}"))
                        }
                        other => other,
                    })
                }
                Err(error) => return Err(error),
            };
            self.answer = None;
        }
        Ok(event)
    }

    fn skip(&mut self) {
        self.unwanted -= self.input.drain(..self.unwanted.min(self.input.len())).len();
    }

    fn wait(&mut self, session: &mut Session, time: Duration) -> io::Result<()> {
        let time = self.ping.into_iter().chain(self.answer).map(Deadline::left).fold(time, Duration::min);
        let bytes = self.link.receive(time).map_err(|error| lost(session, error))?;
        if !bytes.is_empty() && session.limits.is_some() {
            self.answer = None;
        } else if bytes.is_empty() && self.answer.is_some_and(Deadline::passed) {
            return Err(silence());
        }
        self.input.extend(bytes);
        Ok(())
    }

    fn keep_alive(&mut self, session: &mut Session) {
        let seconds =
            session.limits.map_or(0, |limits| limits.keep_alive.unwrap_or(session.options.keep_alive));
        let interval = Duration::from_secs(seconds.into());
        if seconds > 0 && self.ping.get_or_insert(Deadline::after(interval)).passed() {
            session.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
            self.ping = Some(Deadline::after(interval));
            self.answer.get_or_insert(Deadline::after(interval.max(session.options.timeout)));
        }
    }
}

/// Tells the session of a connection's failure, unless it is a timeout: a broker that refuses a message is not silent.
fn lost(session: &mut Session, error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => error,
        _ => session.closed_by_broker().err().unwrap_or(error),
    }
}

fn silence() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "the broker does not answer")
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
