//! Function codes, limits, and the two ways to frame a protocol data unit (PDU). Pure.

use std::io;

pub(super) const READ_COILS: u8 = 1;
pub(super) const READ_DISCRETE_INPUTS: u8 = 2;
pub(super) const READ_HOLDING_REGISTERS: u8 = 3;
pub(super) const READ_INPUT_REGISTERS: u8 = 4;
pub(super) const WRITE_COIL: u8 = 5;
pub(super) const WRITE_REGISTER: u8 = 6;
pub(super) const WRITE_COILS: u8 = 15;
pub(super) const WRITE_REGISTERS: u8 = 16;
/// Set in the function code of a refusal.
pub(super) const EXCEPTION: u8 = 0x80;
pub(super) const COIL_ON: u16 = 0xff00;
/// The unit that addresses all devices on a serial line; none of them answers.
pub(super) const BROADCAST: u8 = 0;
const MAX_PDU_BYTES: usize = 253;

/// How messages are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// By a header with a transaction number and a length.
    Tcp,
    /// By the unit before and a checksum behind.
    Rtu,
}

pub(super) struct Frame {
    /// Zero in RTU.
    pub transaction: u16,
    pub unit: u8,
    pub pdu: Vec<u8>,
}

/// The most values in one request.
pub(super) fn max_count(function: u8) -> usize {
    match function {
        READ_COILS | READ_DISCRETE_INPUTS => 2000,
        WRITE_COILS => 1968,
        WRITE_REGISTERS => 123,
        _ => 125,
    }
}

impl Framing {
    pub(super) fn encode(self, Frame { transaction, unit, pdu }: &Frame) -> Vec<u8> {
        let body = [&[*unit], pdu.as_slice()].concat();
        match self {
            Self::Tcp => [from_words(&[*transaction, 0, body.len() as u16]), body].concat(),
            Self::Rtu => [body.as_slice(), &crc(&body).to_le_bytes()].concat(),
        }
    }

    /// Takes the next whole frame out of the received bytes.
    ///
    /// USB adapters do not preserve the pauses between RTU frames. So `rtu_length` tells the length of a wanted frame
    /// from its first bytes, and the checksum confirms it; noise before it is skipped.
    pub(super) fn take(
        self,
        input: &mut Vec<u8>,
        rtu_length: impl Fn(&[u8]) -> Option<usize>,
    ) -> io::Result<Option<Frame>> {
        let found = match self {
            Self::Tcp => tcp_frame(input)?,
            Self::Rtu => (0..input.len()).find_map(|start| {
                let rest = input.get(start..)?;
                let frame @ [unit, pdu @ .., _, _] = rest.get(..rtu_length(rest)?)? else { return None };
                (crc(frame) == 0)
                    .then(|| (Frame { transaction: 0, unit: *unit, pdu: pdu.to_vec() }, start + frame.len()))
            }),
        };
        let (frame, end) = found.unzip();
        input.drain(..end.unwrap_or(input.len().saturating_sub(MAX_PDU_BYTES + 7)));
        Ok(frame)
    }
}

fn tcp_frame(input: &[u8]) -> io::Result<Option<(Frame, usize)>> {
    match *input {
        [high, low, 0, 0, 0, length @ 2..=254, unit, ..] => {
            let (transaction, end) = (u16::from_be_bytes([high, low]), 6 + usize::from(length));
            Ok(input.get(7..end).map(|pdu| (Frame { transaction, unit, pdu: pdu.to_vec() }, end)))
        }
        _ if input.len() < 7 => Ok(None),
        _ => Err(not_modbus()),
    }
}

pub(super) fn not_modbus() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the other side does not speak Modbus TCP")
}

pub(super) fn crc(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| if crc & 1 == 1 { (crc >> 1) ^ 0xa001 } else { crc >> 1 };
    bytes.iter().fold(0xffff, |crc, byte| (0..8).fold(crc ^ u16::from(*byte), shift))
}

pub(super) fn from_words(words: &[u16]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

pub(super) fn to_words(bytes: &[u8]) -> Vec<u16> {
    bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect()
}

pub(super) fn from_bits(bits: &[bool]) -> Vec<u8> {
    bits.chunks(8).map(|bits| bits.iter().rfold(0, |byte, bit| byte << 1 | u8::from(*bit))).collect()
}

pub(super) fn to_bits(bytes: &[u8], count: usize) -> Vec<bool> {
    bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1)).take(count).collect()
}
