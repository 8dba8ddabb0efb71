//! An open connection to the broker: its bytes, and the pings that check it.

use std::io::{self, ErrorKind};
use std::time::Duration;

use sampan_mqtt_delivery::sender::Ending;

use super::dispatch::Now;
use super::session::Session;
use super::wire::{Connect, Packet, kind};
use super::{Event, Message};
use crate::host::Deadline;
use crate::net::{Link, Pollable};

/// A connection that has lasted so long is not one that the broker accepts only to drop it.
const STABLE: Duration = Duration::from_secs(30);
/// The most memory that the input keeps while it is empty.
const SPARE_BYTES: usize = 128 << 10;

pub(super) struct Connection {
    link: Box<dyn Link>,
    input: Vec<u8>,
    /// How many of the next bytes belong to a discarded message.
    unwanted: usize,
    /// When the next PINGREQ is due.
    ping: Option<Deadline>,
    /// Until when the broker must send something.
    answer: Option<Deadline>,
    stable: Deadline,
    /// How many messages the broker had acknowledged before this connection.
    acknowledged: u64,
}

/// How long a call may wait, and what else ends its waiting.
#[derive(Clone, Copy)]
pub(super) struct Wait<'a> {
    pub time: Duration,
    pub others: &'a [&'a Pollable],
}

impl Connection {
    /// Sends the CONNECT.
    pub(super) fn open(mut link: Box<dyn Link>, session: &Session) -> io::Result<Self> {
        let timeout = session.options.timeout;
        let mut connect = Connect { max_in_flight: session.receive_maximum, ..session.options.connect() };
        connect.session_expiry.take_if(|_| session.is_clean);
        link.send(&Packet::connect_with(&connect, &session.connect_properties)?.encode(), timeout)?;
        let (answer, stable) = (Some(Deadline::after(timeout)), Deadline::after(STABLE));
        let acknowledged = session.dispatch.sender.acknowledged;
        Ok(Self { link, input: Vec::new(), unwanted: 0, ping: None, answer, stable, acknowledged })
    }

    /// Whether it has lasted, or has delivered a message.
    pub(super) fn has_worked(&self, session: &Session) -> bool {
        self.stable.passed() || session.dispatch.sender.acknowledged > self.acknowledged
    }

    /// Sends the output and a DISCONNECT, so that the broker does not publish the will.
    pub(super) fn close(&mut self, session: &mut Session, time: Duration) -> io::Result<()> {
        let deadline = Deadline::after(time);
        session.inbox.fill(&mut session.output);
        // The program may have changed its subscriptions since the last poll.
        while session.request_filters(Now::default())?.is_some() {}
        session.output.extend(Packet::new(kind::DISCONNECT, &[]).encode());
        self.link.send(&std::mem::take(&mut session.output), time)?;
        session.dispatch.flushed();
        session.dispatch.settle();
        // Closing with unread bytes would reset the connection before the broker has read everything.
        while !deadline.passed() && self.link.receive(deadline.left()).is_ok() {}
        Ok(())
    }

    /// Sends the output, then handles packets up to the first that causes an event or needs an answer.
    pub(super) fn step(
        &mut self,
        session: &mut Session,
        wait: Wait<'_>,
        clock: &dyn Fn() -> Now,
    ) -> io::Result<Option<Event>> {
        self.keep_alive(session, clock());
        let sends = !session.output.is_empty();
        if sends {
            let sent = self.link.send(&std::mem::take(&mut session.output), session.options.timeout);
            sent.map_err(|error| lost(session, error))?;
            session.dispatch.flushed();
        }
        let buffered = self.input.len();
        let mut event = self.handle_input(session, clock())?;
        if self.input.len() == buffered {
            let wakeup = session.next_wakeup().map_or(Duration::MAX, |at| at.saturating_sub(clock().running));
            // After progress, further messages may be sent without waiting for the broker.
            self.wait(
                session,
                Wait { time: if sends { Duration::ZERO } else { wait.time.min(wakeup) }, ..wait },
            )?;
            event = self.handle_input(session, clock())?;
        }
        session.dispatch.settle();
        Ok(event)
    }

    fn handle_input(&mut self, session: &mut Session, now: Now) -> io::Result<Option<Event>> {
        let mut event = None;
        while event.is_none() && session.output.is_empty() {
            self.skip();
            event = match Packet::take(&mut self.input, session.options.max_packet_bytes) {
                Ok(None) => break,
                Ok(Some(packet)) => {
                    // The message will be a further copy of the packet.
                    self.input.shrink_to(SPARE_BYTES.max(2 * self.input.len()));
                    session.receive(&packet, now)?
                }
                // A broker of MQTT 3.1.1 does not know the limit, and would send the message on every connection.
                Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                    let Some((packet, size)) = Packet::beginning(&self.input) else { break };
                    self.unwanted = size;
                    self.skip();
                    session.receive(&packet, now)?.map(|event| match event {
                        Event::Message(Message { topic, .. }) => {
                            session.inbox.handled(session.inbox.last);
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

    fn wait(&mut self, session: &mut Session, wait: Wait<'_>) -> io::Result<()> {
        let time =
            self.ping.into_iter().chain(self.answer).map(Deadline::left).fold(wait.time, Duration::min);
        let bytes = self.link.receive_with(time, wait.others).map_err(|error| lost(session, error))?;
        if !bytes.is_empty() && session.limits.is_some() {
            self.answer = None;
        } else if bytes.is_empty() && self.answer.is_some_and(Deadline::passed) {
            return Err(silence());
        }
        // Growing step by step would take up to twice the memory of a large message.
        if self.input.len() + bytes.len() > self.input.capacity().max(SPARE_BYTES)
            && let Some((_, size)) = Packet::beginning(&self.input)
            && size <= session.options.max_packet_bytes as usize
        {
            self.input.reserve_exact((size + bytes.len()).saturating_sub(self.input.len()));
        }
        self.input.extend(bytes);
        Ok(())
    }

    fn keep_alive(&mut self, session: &mut Session, now: Now) {
        let seconds =
            session.limits.map_or(0, |limits| limits.keep_alive.unwrap_or(session.options.keep_alive));
        let interval = Duration::from_secs(seconds.into());
        if seconds > 0 && self.ping.get_or_insert(Deadline::after(interval)).passed() {
            session.ping(now);
            self.ping = Some(Deadline::after(interval));
            self.answer.get_or_insert(Deadline::after(interval.max(session.options.timeout)));
        }
    }
}

/// Tells the session of a connection's failure, unless it is a timeout: a broker that refuses a message is not silent.
fn lost(session: &mut Session, error: io::Error) -> io::Error {
    if !matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) {
        session.ended_by_broker(Ending::Closed);
    }
    error
}

pub(super) fn silence() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "the broker does not answer")
}
