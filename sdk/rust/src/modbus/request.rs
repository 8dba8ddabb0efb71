//! Requests, and whether a response belongs to one. Pure.

use std::io::{self, ErrorKind};

use super::frame::*;

/// The most bytes after a response's data that count as a quirk.
pub(super) const MAX_EXTRA_BYTES: usize = 2;

/// One of a device's four tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Bits that clients read and write.
    Coils,
    /// Bits that clients read.
    DiscreteInputs,
    /// Words that clients read and write.
    HoldingRegisters,
    /// Words that clients read.
    InputRegisters,
}

impl Table {
    /// Whether its values are bits.
    pub fn has_bits(self) -> bool {
        matches!(self, Self::Coils | Self::DiscreteInputs)
    }
}

/// Why a request of a [`super::Channel`] failed.
#[derive(Debug)]
pub enum Failure {
    /// The device responded with this exception code.
    Exception(u8),
    /// No byte of the request was sent.
    NotSent(io::Error),
    /// No valid response came. A write may have happened.
    Unconfirmed(io::Error),
}

/// A request within the protocol's limits. Its constructors fail with `InvalidInput` beyond them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub(super) pdu: Vec<u8>,
    /// How the response begins.
    prefix: Vec<u8>,
    /// The number of values that follow in the response.
    count: usize,
}

impl Request {
    /// Reads up to 2,000 bits or 125 registers (functions 1 to 4).
    pub fn read(table: Table, first: u16, count: u16) -> io::Result<Self> {
        let function = match table {
            Table::Coils => READ_COILS,
            Table::DiscreteInputs => READ_DISCRETE_INPUTS,
            Table::HoldingRegisters => READ_HOLDING_REGISTERS,
            Table::InputRegisters => READ_INPUT_REGISTERS,
        };
        let pdu = range(function, first, count.into())?;
        let bytes = if table.has_bits() { count.div_ceil(8) } else { 2 * count };
        Ok(Self { pdu, prefix: vec![function, bytes as u8], count: count.into() })
    }

    /// Writes one coil (function 5).
    pub fn write_coil(address: u16, value: bool) -> Self {
        Self::write(head(WRITE_COIL, address, if value { COIL_ON } else { 0 }), &[])
    }

    /// Writes one holding register (function 6).
    pub fn write_register(address: u16, value: u16) -> Self {
        Self::write(head(WRITE_REGISTER, address, value), &[])
    }

    /// Writes up to 1,968 coils (function 15).
    pub fn write_coils(first: u16, values: &[bool]) -> io::Result<Self> {
        Ok(Self::write(range(WRITE_COILS, first, values.len())?, &from_bits(values)))
    }

    /// Writes up to 123 holding registers (function 16).
    pub fn write_registers(first: u16, values: &[u16]) -> io::Result<Self> {
        Ok(Self::write(range(WRITE_REGISTERS, first, values.len())?, &from_words(values)))
    }

    /// The function code and its data.
    pub fn pdu(&self) -> &[u8] {
        &self.pdu
    }

    fn write(head: Vec<u8>, values: &[u8]) -> Self {
        let length: &[u8] = if values.is_empty() { &[] } else { &[values.len() as u8] };
        Self { pdu: [&head, length, values].concat(), prefix: head, count: 0 }
    }

    pub(super) fn is_read(&self) -> bool {
        self.count > 0
    }

    fn reads_bits(&self) -> bool {
        matches!(self.pdu.first(), Some(&(READ_COILS | READ_DISCRETE_INPUTS)))
    }

    /// The length of the response's PDU.
    pub(super) fn response_bytes(&self) -> usize {
        self.prefix.len() + if self.reads_bits() { self.count.div_ceil(8) } else { 2 * self.count }
    }

    /// The length of the PDU of a response that begins with this function code.
    pub(super) fn pdu_bytes(&self, function: u8) -> usize {
        if function & EXCEPTION == 0 { self.response_bytes() } else { 2 }
    }

    /// Whether its confirmation is a copy of it.
    pub(super) fn is_own_confirmation(&self) -> bool {
        self.pdu == self.prefix
    }

    /// For a write of one value, the request that reads its address.
    pub(super) fn read_of_same_address(&self) -> Option<Self> {
        let (table, address) = match *self.pdu.as_slice() {
            [WRITE_COIL, high, low, ..] => (Table::Coils, [high, low]),
            [WRITE_REGISTER, high, low, ..] => (Table::HoldingRegisters, [high, low]),
            _ => return None,
        };
        Self::read(table, u16::from_be_bytes(address), 1).ok()
    }

    /// The PDU as it should be, if it is a response to this request that has at most a few bytes too many.
    pub(super) fn without_extra_bytes(&self, pdu: &[u8]) -> Option<Vec<u8>> {
        let (exact, extra) = pdu.split_at_checked(self.pdu_bytes(*pdu.first()?))?;
        let mut exact = exact.to_vec();
        // A count that is higher by two is that of a response to another request.
        if let ([function, count, ..], [wanted_function, wanted]) =
            (exact.as_mut_slice(), self.prefix.as_slice())
            && function == wanted_function
            && wanted.checked_add(1) == Some(*count)
        {
            *count = *wanted;
        }
        let is_response = !matches!(self.values(&exact), Err(Failure::Unconfirmed(_)));
        (is_response && extra.len() <= MAX_EXTRA_BYTES).then_some(exact)
    }

    /// The values in a response's PDU, if its function and length are this request's.
    pub(super) fn values(&self, pdu: &[u8]) -> Result<Vec<u16>, Failure> {
        match (pdu.strip_prefix(self.prefix.as_slice()), pdu) {
            (Some(data), _) if pdu.len() == self.response_bytes() => Ok(if self.reads_bits() {
                to_bits(data, self.count).into_iter().map(u16::from).collect()
            } else {
                to_words(data)
            }),
            (_, [function, code]) if self.pdu.first() == Some(&(function ^ EXCEPTION)) => {
                Err(Failure::Exception(*code))
            }
            _ => Err(mismatch()),
        }
    }
}

pub(super) fn mismatch() -> Failure {
    Failure::Unconfirmed(io::Error::new(ErrorKind::InvalidData, "the answer does not match the request"))
}

fn head(function: u8, address: u16, value: u16) -> Vec<u8> {
    [vec![function], from_words(&[address, value])].concat()
}

/// The beginning of a request for `count` values.
fn range(function: u8, first: u16, count: usize) -> io::Result<Vec<u8>> {
    let most = max_count(function).min(0x1_0000 - usize::from(first));
    if !(1..=most).contains(&count) {
        return Err(io::Error::new(
            ErrorKind::InvalidInput,
            format!("this request takes 1 to {most} values, not {count}"),
        ));
    }
    Ok(head(function, first, count as u16))
}
