//! The side of Modbus that sends requests.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::frame::*;
use crate::device::serial::{Port, Settings};
use crate::host::Deadline;
use crate::net::{self, Link};

/// The time that devices get to carry out a broadcast.
const TURNAROUND: Duration = Duration::from_millis(100);
/// The pause between RTU frames from 19,200 baud on; below that it is 3.5 characters.
const SHORTEST_PAUSE: Duration = Duration::from_micros(1750);

/// Why a request failed.
#[derive(Debug)]
pub enum Error {
    /// The device refused it with this exception code.
    Exception(u8),
    /// It is beyond the protocol's limits (`InvalidInput`), or got no valid answer: then a write may have happened.
    Io(io::Error),
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let code = match self {
            Self::Io(error) => return error.fmt(f),
            Self::Exception(code) => code,
        };
        let meaning = match code {
            1 => "illegal function",
            2 => "illegal data address",
            3 => "illegal data value",
            4 => "device failure",
            5 | 6 => "device busy",
            10 | 11 => "the gateway does not reach the device",
            _ => "see the device's manual",
        };
        write!(f, "Modbus exception {code}: {meaning}")
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

type Open = Box<dyn FnMut(Duration) -> io::Result<Box<dyn Link>>>;

/// A client of the devices behind one address or serial port. It connects at the first request, and again after a
/// failure; it repeats no request. Addresses are those of the protocol, from 0.
pub struct Client {
    /// How long a device may take to answer, beside the time on a serial line; one second at first.
    pub timeout: Duration,
    framing: Framing,
    /// The time that a byte takes on a serial line.
    per_byte: Duration,
    open: Open,
    link: Option<Box<dyn Link>>,
    transaction: u16,
}

impl Client {
    /// A client of the device or gateway at `host:port`.
    pub fn tcp(address: &str) -> Self {
        let address = address.to_owned();
        Self::over(Framing::Tcp, move |timeout| net::connect(&address, timeout))
    }

    /// A client of the devices on a serial port.
    pub fn rtu(device: &str, settings: Settings) -> Self {
        let (device, per_byte) = (device.to_owned(), Duration::from_secs(11) / settings.baud.max(1));
        Self { per_byte, ..Self::over(Framing::Rtu, move |_| Ok(Box::new(Port::open(&device, settings)?))) }
    }

    /// A client over any link, such as RTU frames over TCP. `open` gets the timeout.
    pub fn over(framing: Framing, open: impl FnMut(Duration) -> io::Result<Box<dyn Link>> + 'static) -> Self {
        let (timeout, open) = (Duration::from_secs(1), Box::new(open));
        Self { timeout, framing, per_byte: Duration::ZERO, open, link: None, transaction: 0 }
    }

    /// Reads up to 2,000 coils (function 1).
    pub fn read_coils(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, Error> {
        Ok(to_bits(&self.read(unit, READ_COILS, first, count)?, count.into()))
    }

    /// Reads up to 2,000 discrete inputs (function 2).
    pub fn read_discrete_inputs(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, Error> {
        Ok(to_bits(&self.read(unit, READ_DISCRETE_INPUTS, first, count)?, count.into()))
    }

    /// Reads up to 125 holding registers (function 3).
    pub fn read_holding_registers(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, Error> {
        Ok(to_words(&self.read(unit, READ_HOLDING_REGISTERS, first, count)?))
    }

    /// Reads up to 125 input registers (function 4).
    pub fn read_input_registers(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, Error> {
        Ok(to_words(&self.read(unit, READ_INPUT_REGISTERS, first, count)?))
    }

    /// Writes one coil (function 5).
    pub fn write_coil(&mut self, unit: u8, address: u16, value: bool) -> Result<(), Error> {
        self.write(unit, head(WRITE_COIL, address, if value { COIL_ON } else { 0 }), &[])
    }

    /// Writes one holding register (function 6).
    pub fn write_register(&mut self, unit: u8, address: u16, value: u16) -> Result<(), Error> {
        self.write(unit, head(WRITE_REGISTER, address, value), &[])
    }

    /// Writes up to 1,968 coils (function 15).
    pub fn write_coils(&mut self, unit: u8, first: u16, values: &[bool]) -> Result<(), Error> {
        self.write(unit, range(WRITE_COILS, first, values.len())?, &from_bits(values))
    }

    /// Writes up to 123 holding registers (function 16).
    pub fn write_registers(&mut self, unit: u8, first: u16, values: &[u16]) -> Result<(), Error> {
        self.write(unit, range(WRITE_REGISTERS, first, values.len())?, &from_words(values))
    }

    fn read(&mut self, unit: u8, function: u8, first: u16, count: u16) -> Result<Vec<u8>, Error> {
        if self.is_broadcast(unit) {
            return Err(
                io::Error::new(ErrorKind::InvalidInput, "unit 0 is for writing to all devices").into()
            );
        }
        let request = range(function, first, count.into())?;
        let bytes = if function <= READ_DISCRETE_INPUTS { count.div_ceil(8) } else { 2 * count };
        self.request(unit, request, &[function, bytes as u8], bytes.into())
    }

    fn write(&mut self, unit: u8, head: Vec<u8>, values: &[u8]) -> Result<(), Error> {
        let length: &[u8] = if values.is_empty() { &[] } else { &[values.len() as u8] };
        self.request(unit, [&head, length, values].concat(), &head, 0).map(drop)
    }

    fn is_broadcast(&self, unit: u8) -> bool {
        self.framing == Framing::Rtu && unit == BROADCAST
    }

    /// Sends a request whose answer is `prefix` and then `length` bytes; returns those bytes.
    fn request(&mut self, unit: u8, pdu: Vec<u8>, prefix: &[u8], length: usize) -> Result<Vec<u8>, Error> {
        if self.framing == Framing::Tcp {
            self.transaction = self.transaction.wrapping_add(1);
        }
        let request = self.framing.encode(&Frame { transaction: self.transaction, unit, pdu });
        let answer_bytes = prefix.len() + length + 3;
        let on_line = self.per_byte * (request.len() + answer_bytes) as u32;
        // After an error the link is dropped, and a late answer with it.
        let mut link = self.quiet_link()?;
        link.send(&request, self.timeout)?;
        let answer = if self.is_broadcast(unit) {
            std::thread::sleep(on_line + TURNAROUND);
            prefix.to_vec()
        } else {
            self.answer(
                link.as_mut(),
                unit,
                answer_bytes,
                Deadline::after(self.timeout.saturating_add(on_line)),
            )?
        };
        self.link = Some(link);
        match (answer.strip_prefix(prefix), answer.as_slice()) {
            (Some(data), _) if data.len() == length => Ok(data.to_vec()),
            (_, [function, code]) if prefix.first() == Some(&(function ^ EXCEPTION)) => {
                Err(Error::Exception(*code))
            }
            _ => Err(io::Error::new(ErrorKind::InvalidData, "the answer does not match the request").into()),
        }
    }

    /// The link, without old bytes. Devices close idle connections: then it is a new one.
    fn quiet_link(&mut self) -> io::Result<Box<dyn Link>> {
        let pause = match self.framing {
            Framing::Tcp => Duration::ZERO,
            Framing::Rtu => SHORTEST_PAUSE.max(self.per_byte * 7 / 2),
        };
        let deadline = Deadline::after(self.timeout);
        if let Some(mut link) = self.link.take() {
            while let Ok(bytes) = link.receive(pause) {
                if bytes.is_empty() || deadline.passed() {
                    return Ok(link);
                }
            }
        }
        (self.open)(self.timeout)
    }

    fn answer(
        &self,
        link: &mut dyn Link,
        unit: u8,
        rtu_bytes: usize,
        deadline: Deadline,
    ) -> io::Result<Vec<u8>> {
        let rtu_length = |bytes: &[u8]| match *bytes {
            [from, function, ..] if from == unit => {
                Some(if function & EXCEPTION == 0 { rtu_bytes } else { 5 })
            }
            _ => None,
        };
        let mut input = Vec::new();
        loop {
            input.extend(link.receive(deadline.left())?);
            while let Some(frame) = self.framing.take(&mut input, rtu_length)? {
                if frame.transaction == self.transaction {
                    return Ok(frame.pdu);
                }
            }
            if deadline.passed() {
                return Err(if input.is_empty() {
                    io::Error::new(ErrorKind::TimedOut, format!("unit {unit} does not answer"))
                } else {
                    io::Error::new(ErrorKind::InvalidData, "the answer is incomplete or has a wrong checksum")
                });
            }
        }
    }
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
