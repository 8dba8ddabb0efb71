//! Serial ports.

use std::io;
use std::time::Duration;

pub use crate::host::sampan::device::serial::{FlowControl, Parity, Settings};
use crate::host::{self, sampan::device::serial};
use crate::net::Link;

impl Settings {
    /// Eight data bits, no parity, one stop bit, no flow control.
    pub fn new(baud: u32) -> Self {
        Self { baud, data_bits: 8, parity: Parity::None, stop_bits: 1, flow_control: FlowControl::None }
    }
}

/// An open port; [`Link`] reads and writes.
#[derive(Debug)]
pub struct Port(serial::Port);

impl Port {
    /// Opens a port for exclusive use.
    pub fn open(device: &str, settings: Settings) -> io::Result<Self> {
        host::require()?;
        serial::Port::open(device, settings).map(Self).map_err(io::Error::other)
    }
}

impl Link for Port {
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        self.0.write(bytes, host::millis(timeout)).map_err(io::Error::other)
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        self.0.read(u32::MAX, host::millis(timeout)).map_err(io::Error::other)
    }
}
