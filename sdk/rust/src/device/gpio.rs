//! The lines of a GPIO chip.

use std::io;
use std::time::Duration;

use embedded_hal::digital::{ErrorKind, ErrorType, InputPin, OutputPin};

pub use crate::host::sampan::device::gpio::{Bias, Edge, Mode, Settings};
use crate::host::{self, sampan::device::gpio};

impl Settings {
    /// Active high, with the bias that the line has, without debouncing; an output begins low.
    pub fn new(mode: Mode) -> Self {
        Self { mode, bias: Bias::Unchanged, active_low: false, initial: false, debounce_micros: 0 }
    }
}

/// A line, reserved until it is dropped.
#[derive(Debug)]
pub struct Line {
    line: gpio::Line,
    active_low: bool,
}

impl Line {
    /// Reserves the line with this offset on a chip.
    pub fn open(device: &str, offset: u32, settings: Settings) -> io::Result<Self> {
        host::require()?;
        let line = gpio::Line::open(device, offset, settings).map_err(io::Error::other)?;
        Ok(Self { line, active_low: settings.active_low })
    }

    /// Whether the line is active.
    pub fn get(&self) -> io::Result<bool> {
        self.line.get().map_err(io::Error::other)
    }

    /// Sets an output.
    pub fn set(&self, active: bool) -> io::Result<()> {
        self.line.set(active).map_err(io::Error::other)
    }

    /// The next change of a line in [`Mode::Edges`]; `None` after the timeout.
    pub fn next_edge(&self, timeout: Duration) -> io::Result<Option<Edge>> {
        self.line.next_edge(host::millis(timeout)).map_err(io::Error::other)
    }
}

impl ErrorType for Line {
    type Error = ErrorKind;
}

impl InputPin for Line {
    fn is_high(&mut self) -> Result<bool, ErrorKind> {
        Ok(self.get().map_err(|_| ErrorKind::Other)? != self.active_low)
    }

    fn is_low(&mut self) -> Result<bool, ErrorKind> {
        Ok(!self.is_high()?)
    }
}

impl OutputPin for Line {
    fn set_low(&mut self) -> Result<(), ErrorKind> {
        self.set(self.active_low).map_err(|_| ErrorKind::Other)
    }

    fn set_high(&mut self) -> Result<(), ErrorKind> {
        self.set(!self.active_low).map_err(|_| ErrorKind::Other)
    }
}
