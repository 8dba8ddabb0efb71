//! A device's side of Modbus, without I/O.

use std::io;

use super::frame::*;

const ILLEGAL_FUNCTION: u8 = 1;
const ILLEGAL_ADDRESS: u8 = 2;
const ILLEGAL_VALUE: u8 = 3;
const NO_SUCH_UNIT: u8 = 11;

/// The tables of a device, each from address 0 on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// Its address on a serial line. Over TCP it answers for every unit.
    pub unit: u8,
    /// Bits that clients read and write.
    pub coils: Vec<bool>,
    /// Bits that clients read.
    pub discrete_inputs: Vec<bool>,
    /// Words that clients read and write.
    pub holding_registers: Vec<u16>,
    /// Words that clients read.
    pub input_registers: Vec<u16>,
}

impl Server {
    /// Takes the whole requests out of a connection's received bytes, carries them out, and returns the bytes to send.
    ///
    /// # Errors
    /// When a TCP client does not speak Modbus: close its connection.
    pub fn answer(&mut self, framing: Framing, input: &mut Vec<u8>) -> io::Result<Vec<u8>> {
        serve(std::slice::from_mut(self), framing, input, |own, unit| framing == Framing::Tcp || own == unit)
    }

    /// As [`Server::answer`], for several devices behind one gateway. A request goes to the device with its unit;
    /// over TCP, one for another unit gets exception 11.
    ///
    /// # Errors
    /// As [`Server::answer`].
    pub fn answer_all(devices: &mut [Self], framing: Framing, input: &mut Vec<u8>) -> io::Result<Vec<u8>> {
        serve(devices, framing, input, |own, unit| own == unit)
    }

    fn execute(&mut self, function: u8, data: &[u8]) -> Result<Vec<u8>, u8> {
        if !matches!(function, READ_COILS..=WRITE_REGISTER | WRITE_COILS | WRITE_REGISTERS) {
            return Err(ILLEGAL_FUNCTION);
        }
        let (&[a, b, c, d], rest) = data.split_first_chunk().ok_or(ILLEGAL_VALUE)?;
        let (first, value) = (usize::from(u16::from_be_bytes([a, b])), u16::from_be_bytes([c, d]));
        let count = if matches!(function, WRITE_COIL | WRITE_REGISTER) { 1 } else { usize::from(value) };
        if !(1..=max_count(function)).contains(&count) {
            return Err(ILLEGAL_VALUE);
        }
        let range = first..first + count;
        let read = |bytes: Option<Vec<u8>>| bytes.map(|bytes| [vec![bytes.len() as u8], bytes].concat());
        let written = |done: Option<()>| done.map(|()| vec![a, b, c, d]);
        let answer = match (function, rest) {
            (READ_COILS, []) => read(self.coils.get(range).map(from_bits)),
            (READ_DISCRETE_INPUTS, []) => read(self.discrete_inputs.get(range).map(from_bits)),
            (READ_HOLDING_REGISTERS, []) => read(self.holding_registers.get(range).map(from_words)),
            (READ_INPUT_REGISTERS, []) => read(self.input_registers.get(range).map(from_words)),
            (WRITE_COIL, []) if matches!(value, 0 | COIL_ON) => {
                written(self.coils.get_mut(first).map(|coil| *coil = value == COIL_ON))
            }
            (WRITE_REGISTER, []) => written(self.holding_registers.get_mut(first).map(|word| *word = value)),
            (WRITE_COILS, [_, bytes @ ..]) if bytes.len() == count.div_ceil(8) => {
                written(self.coils.get_mut(range).map(|coils| coils.copy_from_slice(&to_bits(bytes, count))))
            }
            (WRITE_REGISTERS, [_, bytes @ ..]) if bytes.len() == 2 * count => written(
                self.holding_registers.get_mut(range).map(|words| words.copy_from_slice(&to_words(bytes))),
            ),
            _ => return Err(ILLEGAL_VALUE),
        };
        answer.ok_or(ILLEGAL_ADDRESS)
    }
}

fn serve(
    devices: &mut [Server],
    framing: Framing,
    input: &mut Vec<u8>,
    is_addressed: impl Fn(u8, u8) -> bool,
) -> io::Result<Vec<u8>> {
    let units: Vec<u8> = devices.iter().map(|device| device.unit).collect();
    let rtu_length = |bytes: &[u8]| match *bytes {
        [unit, ..] if !units.contains(&unit) && unit != BROADCAST => None,
        [_, READ_COILS..=WRITE_REGISTER, ..] => Some(8),
        [_, WRITE_COILS | WRITE_REGISTERS, ..] => Some(9 + usize::from(*bytes.get(6)?)),
        [unit, ..] if units.contains(&unit) => Some(bytes.len()),
        _ => None,
    };
    let mut output = Vec::new();
    while let Some(request) = framing.take(input, rtu_length)? {
        let Some((&function, data)) = request.pdu.split_first() else { continue };
        let is_broadcast = framing == Framing::Rtu && request.unit == BROADCAST;
        let mut result = Err(NO_SUCH_UNIT);
        for device in
            devices.iter_mut().filter(|device| is_broadcast || is_addressed(device.unit, request.unit))
        {
            result = device.execute(function, data);
        }
        let pdu = match result {
            Ok(data) => [vec![function], data].concat(),
            Err(code) => vec![function | EXCEPTION, code],
        };
        if !is_broadcast {
            output.extend(framing.encode(&Frame { pdu, ..request }));
        }
    }
    Ok(output)
}
