//! The side of Modbus that sends requests, with calls that wait for the response.

use std::io;
use std::time::Duration;

use super::{Channel, Failure, Framing, Request, Table, Workarounds};
use crate::device::serial::Settings;
use crate::net::Link;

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

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Exception(code) => Self::Exception(code),
            Failure::NotSent(error) | Failure::Unconfirmed(error) => Self::Io(error),
        }
    }
}

/// A client of the devices behind one address or serial port. It connects at the first request, and again after a
/// failure; it repeats no request. Addresses are those of the protocol, from 0.
pub struct Client {
    /// How long a device may take to answer, beside the time on a serial line; one second at first.
    pub timeout: Duration,
    channel: Channel,
}

impl Client {
    /// A client of the device or gateway at `host:port`.
    pub fn tcp(address: &str) -> Self {
        Self::new(Channel::tcp(address, Framing::Tcp))
    }

    /// A client of the devices on a serial port.
    pub fn rtu(device: &str, settings: Settings) -> Self {
        Self::new(Channel::rtu(device, settings))
    }

    /// A client over any link, such as RTU frames over TCP. `open` gets the timeout.
    pub fn over(framing: Framing, open: impl FnMut(Duration) -> io::Result<Box<dyn Link>> + 'static) -> Self {
        Self::new(Channel::over(framing, open))
    }

    fn new(channel: Channel) -> Self {
        let mut client = Self { timeout: channel.timeout, channel };
        client.set_workarounds(Workarounds::default());
        client
    }

    /// Sets what it tolerates from the next request on. It always ignores the unit of a response over TCP.
    pub fn set_workarounds(&mut self, workarounds: Workarounds) {
        // Some devices respond over TCP with a fixed unit.
        self.channel.set_workarounds(Workarounds { ignores_unit: true, ..workarounds });
    }

    /// Reads up to 2,000 coils (function 1).
    pub fn read_coils(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, Error> {
        self.request(unit, Request::read(Table::Coils, first, count)?).map(bits)
    }

    /// Reads up to 2,000 discrete inputs (function 2).
    pub fn read_discrete_inputs(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, Error> {
        self.request(unit, Request::read(Table::DiscreteInputs, first, count)?).map(bits)
    }

    /// Reads up to 125 holding registers (function 3).
    pub fn read_holding_registers(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, Error> {
        self.request(unit, Request::read(Table::HoldingRegisters, first, count)?)
    }

    /// Reads up to 125 input registers (function 4).
    pub fn read_input_registers(&mut self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, Error> {
        self.request(unit, Request::read(Table::InputRegisters, first, count)?)
    }

    /// Writes one coil (function 5).
    pub fn write_coil(&mut self, unit: u8, address: u16, value: bool) -> Result<(), Error> {
        self.request(unit, Request::write_coil(address, value)).map(drop)
    }

    /// Writes one holding register (function 6).
    pub fn write_register(&mut self, unit: u8, address: u16, value: u16) -> Result<(), Error> {
        self.request(unit, Request::write_register(address, value)).map(drop)
    }

    /// Writes up to 1,968 coils (function 15).
    pub fn write_coils(&mut self, unit: u8, first: u16, values: &[bool]) -> Result<(), Error> {
        self.request(unit, Request::write_coils(first, values)?).map(drop)
    }

    /// Writes up to 123 holding registers (function 16).
    pub fn write_registers(&mut self, unit: u8, first: u16, values: &[u16]) -> Result<(), Error> {
        self.request(unit, Request::write_registers(first, values)?).map(drop)
    }

    fn request(&mut self, unit: u8, request: Request) -> Result<Vec<u16>, Error> {
        self.channel.timeout = self.timeout;
        self.channel.start(unit, request);
        loop {
            if let Some(result) = self.channel.poll(Duration::MAX) {
                return Ok(result?);
            }
        }
    }
}

fn bits(values: Vec<u16>) -> Vec<bool> {
    values.into_iter().map(|value| value != 0).collect()
}
