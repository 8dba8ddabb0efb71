//! One request at a time on one link, in steps, so that a program can serve several links.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::frame::{BROADCAST, EXCEPTION, Frame, Framing};
use super::request::{Failure, Request, mismatch};
use crate::device::serial::{Port, Settings};
use crate::host::Deadline;
use crate::net::{self, Dial, Link};

/// The time that devices get to carry out a broadcast.
const TURNAROUND: Duration = Duration::from_millis(100);
/// The pause between RTU frames from 19,200 baud on; below that it is 3.5 characters.
const SHORTEST_PAUSE: Duration = Duration::from_micros(1750);
/// The unit and the checksum.
const RTU_OVERHEAD: usize = 3;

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
    /// Whether a response over TCP must name the request's unit.
    pub(super) checks_unit: bool,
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
    /// A new link, and the end of its pause.
    Opened(Box<dyn Link>, Deadline),
    /// A used link, whose old bytes are discarded until it is `quiet`.
    Draining {
        link: Box<dyn Link>,
        quiet: Deadline,
        limit: Deadline,
    },
    Sent {
        link: Box<dyn Link>,
        input: Vec<u8>,
        limit: Deadline,
    },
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
            checks_unit: true,
            framing,
            per_byte: Duration::ZERO,
            open,
            idle: None,
            transaction: 0,
            pending: None,
        }
    }

    /// Begins a request, which [`Channel::poll`] carries out. A pending one is given up, with its link.
    pub fn start(&mut self, unit: u8, request: Request) {
        let (quiet, limit) = (Deadline::after(self.frame_pause()), Deadline::after(self.timeout));
        let stage = self.idle.take().map_or(Stage::Closed, |link| Stage::Draining { link, quiet, limit });
        self.pending = Some((unit, request, stage));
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
                Err(_) => Step::Next(Stage::Closed),
                Ok(bytes) if !bytes.is_empty() && !limit.passed() => {
                    Step::Waiting(Stage::Draining { link, quiet: Deadline::after(self.frame_pause()), limit })
                }
                Ok(_) if quiet.passed() => self.send(link, unit, request)?,
                Ok(_) => Step::Waiting(Stage::Draining { link, quiet, limit }),
            },
            Stage::Sent { mut link, mut input, limit } => {
                input.extend(link.receive(time.min(limit.left())).map_err(Failure::Unconfirmed)?);
                let Some(pdu) = self.response(unit, request, &mut input, limit)? else {
                    return Ok(Step::Waiting(Stage::Sent { link, input, limit }));
                };
                let values = if self.is_broadcast(unit) { Ok(Vec::new()) } else { request.values(&pdu) };
                self.idle = Some(link).filter(|_| !matches!(values, Err(Failure::Unconfirmed(_))));
                Step::Done(values?)
            }
        })
    }

    fn send(&mut self, mut link: Box<dyn Link>, unit: u8, request: &Request) -> Result<Step, Failure> {
        if self.framing == Framing::Tcp {
            self.transaction = self.transaction.wrapping_add(1);
        }
        let frame = Frame { transaction: self.transaction, unit, pdu: request.pdu.clone() };
        let bytes = self.framing.encode(&frame);
        link.send(&bytes, self.timeout).map_err(Failure::Unconfirmed)?;
        let on_line = self.per_byte * (bytes.len() + request.response_bytes() + RTU_OVERHEAD) as u32;
        let time = if self.is_broadcast(unit) { TURNAROUND } else { self.timeout };
        let limit = Deadline::after(time.saturating_add(on_line));
        Ok(Step::Next(Stage::Sent { link, input: Vec::new(), limit }))
    }

    /// The response's PDU, once it is in the input.
    fn response(
        &self,
        unit: u8,
        request: &Request,
        input: &mut Vec<u8>,
        limit: Deadline,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if self.is_broadcast(unit) {
            input.clear();
            return Ok(limit.passed().then(Vec::new));
        }
        let rtu_length = |bytes: &[u8]| match *bytes {
            [from, function, ..] if from == unit => {
                Some(RTU_OVERHEAD + if function & EXCEPTION == 0 { request.response_bytes() } else { 2 })
            }
            _ => None,
        };
        while let Some(frame) = self.framing.take(input, rtu_length).map_err(Failure::Unconfirmed)? {
            if frame.transaction == self.transaction {
                return if self.checks_unit && frame.unit != unit {
                    Err(mismatch())
                } else {
                    Ok(Some(frame.pdu))
                };
            }
        }
        if !limit.passed() {
            return Ok(None);
        }
        Err(Failure::Unconfirmed(if input.is_empty() {
            io::Error::new(ErrorKind::TimedOut, format!("unit {unit} does not answer"))
        } else {
            io::Error::new(ErrorKind::InvalidData, "the answer is incomplete or has a wrong checksum")
        }))
    }
}
