//! One request at a time on one link, in steps, so that a program can serve several links.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::exchange::{Conclusion, Exchange, RTU_OVERHEAD, Time};
use super::frame::{BROADCAST, Framing};
use super::quirks::{Echo, Quirk, Workarounds};
use super::request::{Failure, Request};
use crate::device::serial::{Port, Settings};
use crate::host::Deadline;
use crate::net::{self, Dial, Link};

/// The time that devices get to carry out a broadcast.
const TURNAROUND: Duration = Duration::from_millis(100);
/// The pause between RTU frames from 19,200 baud on; below that it is 3.5 characters.
const SHORTEST_PAUSE: Duration = Duration::from_micros(1750);
/// The pause between the read that looks for an echo and the write, for devices that need one between requests.
const PAUSE_AFTER_TEST: Duration = Duration::from_millis(100);

type Open = Box<dyn FnMut(Duration) -> io::Result<Dial>>;

/// The link to the devices behind one address or serial port. It connects for the first request, and again after a
/// failure; it repeats no request.
///
/// RTU frames have no transaction number. After [`Failure::Unconfirmed`], a late response can pass for that of the
/// next request with the same unit, function and length; the caller must let that unit fall silent first.
pub struct Channel {
    /// How long a device may take to respond, beside the time on a serial line; one second at first.
    pub timeout: Duration,
    /// The pause between opening the link and the first request; none at first.
    pub pause_after_connect: Duration,
    workarounds: Workarounds,
    /// Whether the line echoes, as far as the responses have shown.
    has_echoed: Option<bool>,
    /// Whether a read has looked for an echo on behalf of the pending request.
    has_tested_echo: bool,
    framing: Framing,
    /// The time that a byte takes on a serial line.
    per_byte: Duration,
    open: Open,
    /// The link between two requests.
    idle: Option<Box<dyn Link>>,
    transaction: u16,
    pending: Option<(u8, Request, Stage)>,
}

enum Stage {
    Closed,
    Dialing(Dial, Deadline),
    /// A link, and the end of the pause before the request.
    Opened(Box<dyn Link>, Deadline),
    /// A used link, whose old bytes are discarded until it is `quiet`.
    Draining {
        link: Box<dyn Link>,
        quiet: Deadline,
        limit: Deadline,
    },
    Sent {
        link: Box<dyn Link>,
        exchange: Box<Exchange>,
        purpose: Purpose,
        limit: Deadline,
    },
}

#[derive(Clone, Copy)]
enum Purpose {
    Request,
    /// A read that shows whether the line echoes, before a write whose echo would look like its confirmation.
    EchoTest,
}

enum Step {
    Waiting(Stage),
    Next(Stage),
    Done(Vec<u16>),
}

impl Channel {
    /// A channel to the device or gateway at `host:port`.
    pub fn tcp(address: &str, framing: Framing) -> Self {
        let address = address.to_owned();
        Self::new(framing, Box::new(move |timeout| net::dial(&address, timeout)))
    }

    /// A channel to the devices on a serial port.
    pub fn rtu(device: &str, settings: Settings) -> Self {
        let (device, per_byte) = (device.to_owned(), Duration::from_secs(11) / settings.baud.max(1));
        Self { per_byte, ..Self::over(Framing::Rtu, move |_| Ok(Box::new(Port::open(&device, settings)?))) }
    }

    /// A channel over any link. `open` gets the timeout, and blocks the poll that calls it.
    pub fn over(
        framing: Framing,
        mut open: impl FnMut(Duration) -> io::Result<Box<dyn Link>> + 'static,
    ) -> Self {
        let dial = move |timeout| -> io::Result<Dial> {
            let mut link = Some(open(timeout)?);
            Ok(Box::new(move |_, _| Ok(link.take())))
        };
        Self::new(framing, Box::new(dial))
    }

    fn new(framing: Framing, open: Open) -> Self {
        Self {
            timeout: Duration::from_secs(1),
            pause_after_connect: Duration::ZERO,
            workarounds: Workarounds::default(),
            has_echoed: None,
            has_tested_echo: false,
            framing,
            per_byte: Duration::ZERO,
            open,
            idle: None,
            transaction: 0,
            pending: None,
        }
    }

    /// Sets what it tolerates from the next request on.
    pub fn set_workarounds(&mut self, workarounds: Workarounds) {
        self.workarounds = workarounds;
    }

    /// Begins a request, which [`Channel::poll`] carries out. A pending one is given up, with its link.
    pub fn start(&mut self, unit: u8, request: Request) {
        let (quiet, limit) = (Deadline::after(self.frame_pause()), Deadline::after(self.timeout));
        let stage = self.idle.take().map_or(Stage::Closed, |link| Stage::Draining { link, quiet, limit });
        self.pending = Some((unit, request, stage));
        self.has_tested_echo = false;
    }

    /// Whether a request has begun and has no result yet.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Closes the link, and gives up a pending request.
    pub fn close(&mut self) {
        (self.idle, self.pending) = (None, None);
    }

    /// Works on the pending request for at most this time, and returns its result once: the registers that were read,
    /// bits as 0 and 1, or nothing for a write. It takes longer only if the link accepts no bytes.
    pub fn poll(&mut self, time: Duration) -> Option<Result<Vec<u16>, Failure>> {
        let deadline = Deadline::after(time);
        let (unit, request, mut stage) = self.pending.take()?;
        loop {
            // After an error the link is dropped, and a late response with it.
            stage = match self.step(unit, &request, stage, deadline.left()) {
                Ok(Step::Waiting(stage)) if deadline.passed() => {
                    self.pending = Some((unit, request, stage));
                    return None;
                }
                Ok(Step::Waiting(stage) | Step::Next(stage)) => stage,
                Ok(Step::Done(values)) => return Some(Ok(values)),
                Err(failure) => return Some(Err(failure)),
            };
        }
    }

    fn frame_pause(&self) -> Duration {
        match self.framing {
            Framing::Tcp => Duration::ZERO,
            Framing::Rtu => SHORTEST_PAUSE.max(self.per_byte * 7 / 2),
        }
    }

    fn is_broadcast(&self, unit: u8) -> bool {
        self.framing == Framing::Rtu && unit == BROADCAST
    }

    fn step(&mut self, unit: u8, request: &Request, stage: Stage, time: Duration) -> Result<Step, Failure> {
        if self.is_broadcast(unit) && request.is_read() {
            let error = io::Error::new(ErrorKind::InvalidInput, "unit 0 is for writing to all devices");
            return Err(Failure::NotSent(error));
        }
        Ok(match stage {
            Stage::Closed => {
                let dial = (self.open)(self.timeout).map_err(Failure::NotSent)?;
                Step::Next(Stage::Dialing(dial, Deadline::after(self.timeout)))
            }
            Stage::Dialing(mut dial, limit) => match dial(time.min(limit.left()), &[]) {
                Ok(Some(link)) => Step::Next(Stage::Opened(link, Deadline::after(self.pause_after_connect))),
                Ok(None) if limit.passed() => return Err(Failure::NotSent(ErrorKind::TimedOut.into())),
                Ok(None) => Step::Waiting(Stage::Dialing(dial, limit)),
                Err(error) => return Err(Failure::NotSent(error)),
            },
            Stage::Opened(link, pause) if pause.passed() => self.send(link, unit, request)?,
            Stage::Opened(mut link, pause) => {
                link.receive(time.min(pause.left())).map_err(Failure::NotSent)?;
                Step::Waiting(Stage::Opened(link, pause))
            }
            Stage::Draining { mut link, quiet, limit } => match link.receive(time.min(quiet.left())) {
                // Devices close idle connections.
                Err(_) => {
                    self.link_has_failed();
                    Step::Next(Stage::Closed)
                }
                Ok(bytes) if !bytes.is_empty() && !limit.passed() => {
                    Step::Waiting(Stage::Draining { link, quiet: Deadline::after(self.frame_pause()), limit })
                }
                Ok(_) if quiet.passed() => self.send(link, unit, request)?,
                Ok(_) => Step::Waiting(Stage::Draining { link, quiet, limit }),
            },
            Stage::Sent { mut link, mut exchange, purpose, limit } => {
                let received = link.receive(time.min(limit.left())).inspect_err(|_| self.link_has_failed());
                exchange.input.extend(received.map_err(|error| purpose.failure(error))?);
                let Some(values) = self.conclude(unit, &mut exchange, limit) else {
                    return Ok(Step::Waiting(Stage::Sent { link, exchange, purpose, limit }));
                };
                if let Purpose::EchoTest = purpose {
                    return self.end_echo_test(link, &exchange);
                }
                if !matches!(values, Err(Failure::Unconfirmed(_))) {
                    self.idle = Some(link);
                }
                Step::Done(values?)
            }
        })
    }

    fn send(&mut self, mut link: Box<dyn Link>, unit: u8, request: &Request) -> Result<Step, Failure> {
        if self.framing == Framing::Tcp {
            self.transaction = self.transaction.wrapping_add(1);
        }
        let (request, purpose) = match request.read_of_same_address() {
            Some(read) if self.needs_echo_test(unit) => (read, Purpose::EchoTest),
            _ => (request.clone(), Purpose::Request),
        };
        let response_bytes = request.response_bytes() + RTU_OVERHEAD;
        let exchange =
            Exchange::new(self.framing, (self.transaction, unit), request, self.workarounds, self.echoes());
        link.send(&exchange.sent, self.timeout).map_err(|error| purpose.failure(error))?;
        let on_line = self.per_byte * (exchange.sent.len() + response_bytes) as u32;
        let time = if self.is_broadcast(unit) { TURNAROUND } else { self.timeout };
        let limit = Deadline::after(time.saturating_add(on_line));
        Ok(Step::Next(Stage::Sent { link, exchange: Box::new(exchange), purpose, limit }))
    }

    /// The result of an exchange, once it has one.
    fn conclude(
        &mut self,
        unit: u8,
        exchange: &mut Exchange,
        limit: Deadline,
    ) -> Option<Result<Vec<u16>, Failure>> {
        if self.is_broadcast(unit) {
            exchange.input.clear();
            return limit.passed().then(|| Ok(Vec::new()));
        }
        let Conclusion { values, has_echoed } =
            exchange.conclude(if limit.passed() { Time::Over } else { Time::Left })?;
        self.has_echoed = match (self.has_echoed, has_echoed) {
            // One echo may have been lost, and the next must not pass for a confirmation.
            (Some(true), Some(false)) => None,
            (known, shown) => shown.or(known),
        };
        Some(values)
    }

    /// Whether the line echoes, if that is known.
    fn echoes(&self) -> Option<bool> {
        match self.workarounds.echo {
            Echo::Detect => self.has_echoed,
            Echo::Present => Some(true),
            Echo::Absent => Some(false),
        }
    }

    /// The next link may lead through another adapter.
    fn link_has_failed(&mut self) {
        if self.has_echoed == Some(false) {
            self.has_echoed = None;
        }
    }

    fn needs_echo_test(&self, unit: u8) -> bool {
        self.framing == Framing::Rtu
            && !self.is_broadcast(unit)
            && self.echoes().is_none()
            && !self.has_tested_echo
    }

    fn end_echo_test(&mut self, link: Box<dyn Link>, test: &Exchange) -> Result<Step, Failure> {
        self.has_tested_echo = true;
        let pause = match self.echoes() {
            Some(_) => PAUSE_AFTER_TEST.max(self.frame_pause()),
            // The device may ignore reads of this address. A pause would discard an echo that is late.
            None if test.input.is_empty() => Duration::ZERO,
            None => return Err(Failure::NotSent(Quirk::Noise.into())),
        };
        Ok(Step::Next(Stage::Opened(link, Deadline::after(pause))))
    }
}

impl Purpose {
    /// What an error of the link means for the pending request.
    fn failure(self, error: io::Error) -> Failure {
        match self {
            Self::Request => Failure::Unconfirmed(error),
            Self::EchoTest => Failure::NotSent(error),
        }
    }
}
