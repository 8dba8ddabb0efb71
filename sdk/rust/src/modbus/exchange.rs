//! Finds the response to one request among the received bytes, which may also have noise, the request's echo and
//! responses to other requests. Pure.

use std::io::{self, ErrorKind};

use super::frame::{EXCEPTION, Frame, Framing, crc, not_modbus};
use super::quirks::{Echo, Quirk, Workarounds};
use super::request::{Failure, MAX_EXTRA_BYTES, Request, mismatch};

/// The unit and the checksum.
pub(super) const RTU_OVERHEAD: usize = 3;
/// The transaction, the protocol, the length and the unit.
const TCP_HEADER: usize = 7;
/// The most bytes that may be left over from the response before.
const MAX_STRAY_BYTES: usize = 4;
/// More bytes than these before an RTU response may be a damaged echo.
const MAX_NOISE_BYTES: usize = 5;
/// The most bytes that are searched; they hold the longest request and the longest response.
const MAX_RTU_INPUT: usize = 600;

type Values = Result<Vec<u16>, Failure>;

/// Whether more bytes are awaited.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Time {
    Left,
    Over,
}

pub(super) struct Exchange {
    framing: Framing,
    transaction: u16,
    unit: u8,
    request: Request,
    workarounds: Workarounds,
    /// Whether the line echoes, as far as that was known before.
    echoes: Option<bool>,
    /// The request's frame.
    pub sent: Vec<u8>,
    pub input: Vec<u8>,
    has_other_transaction: bool,
}

pub(super) struct Conclusion {
    pub values: Values,
    /// Whether the line has echoed this request, if the bytes tell.
    pub has_echoed: Option<bool>,
}

/// An RTU response in the input.
struct Found<'a> {
    start: usize,
    pdu: &'a [u8],
}

impl Exchange {
    pub fn new(
        framing: Framing,
        (transaction, unit): (u16, u8),
        request: Request,
        workarounds: Workarounds,
        echoes: Option<bool>,
    ) -> Self {
        Self {
            sent: framing.encode(&Frame { transaction, unit, pdu: request.pdu.clone() }),
            framing,
            transaction,
            unit,
            request,
            workarounds,
            echoes,
            input: Vec::new(),
            has_other_transaction: false,
        }
    }

    /// The result, once the input tells it or the time is over.
    pub fn conclude(&mut self, time: Time) -> Option<Conclusion> {
        if self.framing == Framing::Tcp {
            return self.conclude_tcp(time).map(|values| Conclusion { values, has_echoed: None });
        }
        let conclusion = self.conclude_rtu(time);
        self.input.drain(..self.input.len().saturating_sub(MAX_RTU_INPUT));
        conclusion
    }

    fn conclude_tcp(&mut self, time: Time) -> Option<Values> {
        loop {
            let is_start =
                |start: &usize| self.input.get(*start..).is_some_and(|rest| self.begins_response(rest));
            if let Some(start) = (0..=MAX_STRAY_BYTES).find(is_start) {
                self.input.drain(..start);
                return self.read_tcp(time);
            }
            let &[high, low, 0, 0, 0, length @ 2..=254, _, _, ..] = self.input.as_slice() else { break };
            if u16::from_be_bytes([high, low]) == self.transaction || self.workarounds.ignores_transaction {
                return Some(Err(mismatch()));
            }
            // It may be a late response, which the right one follows.
            self.has_other_transaction = true;
            let end = TCP_HEADER - 1 + usize::from(length);
            if self.input.len() < end {
                return (time == Time::Over).then(|| Err(unconfirmed(Quirk::OtherTransaction)));
            }
            self.input.drain(..end);
        }
        if self.input.len() > MAX_STRAY_BYTES + TCP_HEADER {
            return Some(Err(Failure::Unconfirmed(not_modbus())));
        }
        match time {
            Time::Left => None,
            Time::Over if self.has_other_transaction => Some(Err(unconfirmed(Quirk::OtherTransaction))),
            Time::Over => Some(Err(self.no_response(&self.input))),
        }
    }

    /// Whether these bytes begin with the TCP header and the function of the response.
    fn begins_response(&self, bytes: &[u8]) -> bool {
        let &[high, low, 0, 0, length_high, length, _, function, ..] = bytes else { return false };
        let is_own = u16::from_be_bytes([high, low]) == self.transaction;
        let is_header = length_high == 0 && length >= 2;
        self.request.pdu.first() == Some(&(function & !EXCEPTION))
            && (is_own || (self.workarounds.ignores_transaction && is_header))
    }

    /// Reads the response with which the input begins.
    fn read_tcp(&self, time: Time) -> Option<Values> {
        let (&[.., length_high, length_low, unit], body) = self.input.split_first_chunk::<TCP_HEADER>()?;
        if unit != self.unit && !self.workarounds.ignores_unit {
            return Some(Err(unconfirmed(Quirk::OtherUnit)));
        }
        let expected = self.request.pdu_bytes(*body.first()?);
        let declared = usize::from(u16::from_be_bytes([length_high, length_low])).saturating_sub(1);
        let length = if self.workarounds.ignores_length { expected } else { declared };
        if let Some(pdu) = body.get(..length).filter(|pdu| pdu.len() >= expected) {
            return Some(self.values(pdu));
        }
        let is_whole =
            body.get(..expected).is_some_and(|pdu| self.request.without_extra_bytes(pdu).is_some());
        // The rest of a longer response may be on its way.
        let may_grow = time == Time::Left && (expected..=expected + MAX_EXTRA_BYTES).contains(&length);
        if is_whole && !may_grow {
            return Some(Err(unconfirmed(Quirk::WrongLength)));
        }
        if time == Time::Left && (may_grow || body.len() < expected) {
            return None;
        }
        Some(Err(if body.len() < length.min(expected) { self.no_response(body) } else { mismatch() }))
    }

    fn conclude_rtu(&self, time: Time) -> Option<Conclusion> {
        let first = self.find(0);
        // A copy within the data of a response is no echo.
        let copy = self.find_copy().filter(|copy| first.as_ref().is_none_or(|first| *copy <= first.start));
        let Some(copy) = copy else {
            let is_clean = first.as_ref().is_some_and(|first| first.start <= MAX_NOISE_BYTES);
            return self.finish(first, 0, is_clean.then_some(false), time);
        };
        let is_ambiguous = self.request.is_own_confirmation();
        // If nothing is known, a read has just got no byte back. Its echo, had it been late, would be before this copy.
        if is_ambiguous && !self.echoes.unwrap_or(copy > 0) {
            return self.finish(first, 0, None, time);
        }
        let end = copy + self.sent.len();
        if end > self.input.len() {
            // The beginning of an echo can look like a whole response.
            let is_response = self.echoes.map_or(time == Time::Over, |echoes| !echoes);
            return self.finish(first.filter(|first| is_response && first.start == copy), 0, None, time);
        }
        let second = self.find(end);
        if self.workarounds.echo != Echo::Absent {
            let has_echoed = (!is_ambiguous || second.is_some()).then_some(true);
            return self.finish(second, end, has_echoed, time);
        }
        match (second, time) {
            (Some(_), _) => {
                Some(Conclusion { values: Err(unconfirmed(Quirk::Echo)), has_echoed: Some(true) })
            }
            (None, Time::Left) => None,
            (None, Time::Over) => self.finish(first, 0, None, time),
        }
    }

    /// Concludes with this response, or without any once the time is over. The device's bytes begin at `start`.
    fn finish(
        &self,
        response: Option<Found<'_>>,
        start: usize,
        has_echoed: Option<bool>,
        time: Time,
    ) -> Option<Conclusion> {
        let values = match (response, time) {
            (Some(response), _) => self.values(response.pdu),
            (None, Time::Left) => return None,
            (None, Time::Over) => Err(self.no_response(self.input.get(start..).unwrap_or_default())),
        };
        Some(Conclusion { values, has_echoed })
    }

    /// Where the input has the request, or ends with its beginning.
    fn find_copy(&self) -> Option<usize> {
        (0..self.input.len())
            .find(|start| self.input.iter().skip(*start).zip(&self.sent).all(|(a, b)| a == b))
    }

    /// The first response from a position on.
    ///
    /// USB adapters do not preserve the pauses between RTU frames. So the request tells the length, and the checksum
    /// confirms it.
    fn find(&self, from: usize) -> Option<Found<'_>> {
        (from..self.input.len()).find_map(|start| {
            let rest = self.input.get(start..)?;
            let &[unit, function, ..] = rest else { return None };
            if unit != self.unit {
                return None;
            }
            (0..=MAX_EXTRA_BYTES).find_map(|extra| {
                let frame = rest.get(..RTU_OVERHEAD + self.request.pdu_bytes(function) + extra)?;
                let [_, pdu @ .., _, _] = frame else { return None };
                let is_response =
                    crc(frame) == 0 && (extra == 0 || self.request.without_extra_bytes(pdu).is_some());
                is_response.then_some(Found { start, pdu })
            })
        })
    }

    fn values(&self, pdu: &[u8]) -> Values {
        let Some(exact) = self.request.without_extra_bytes(pdu) else { return Err(mismatch()) };
        if exact != pdu && !self.workarounds.ignores_extra_bytes {
            return Err(unconfirmed(Quirk::ExtraBytes));
        }
        self.request.values(&exact)
    }

    /// The failure at the end of the time, if the device has sent only these bytes.
    fn no_response(&self, bytes: &[u8]) -> Failure {
        Failure::Unconfirmed(if bytes.is_empty() {
            io::Error::new(ErrorKind::TimedOut, format!("unit {} does not answer", self.unit))
        } else {
            io::Error::new(ErrorKind::InvalidData, "the answer is incomplete or has a wrong checksum")
        })
    }
}

fn unconfirmed(quirk: Quirk) -> Failure {
    Failure::Unconfirmed(quirk.into())
}
