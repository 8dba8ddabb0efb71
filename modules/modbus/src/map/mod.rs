//! The register map: Telegraf's configuration, checked and turned into devices with their requests. Pure.

pub mod factor;
mod fields;
mod file;
mod input;
mod plan;
#[cfg(test)]
pub mod tests;

use std::ops::Range;
use std::time::Duration;

use sampan_guest::device::serial::Parity;
use sampan_guest::modbus::{Framing, Table, Workarounds};
use sampan_telegraf::Series;

pub use self::file::parse;
pub use self::plan::Block;
use crate::codec::Codec;

#[derive(Debug)]
pub struct Map {
    pub devices: Vec<Device>,
    /// The settings that have no effect, and other things that the user should know.
    pub warnings: Vec<String>,
    /// The first section that is left out for its misspelt name, with its line.
    pub misspelling: Option<String>,
    /// The first processor or aggregator that belongs in the forwarder's configuration, with its line.
    pub misplaced: Option<String>,
    /// The first field that is left out because its type has two meanings, with its line.
    pub ambiguity: Option<String>,
}

/// What one input reads from one slave.
#[derive(Clone, Debug, PartialEq)]
pub struct Device {
    pub name: String,
    /// Its levels in topics. Two inputs share them only for the same slave on the same controller.
    pub topic: String,
    pub unit: u8,
    pub link: Link,
    pub options: Options,
    pub series: Vec<Series>,
    pub fields: Vec<Field>,
    pub blocks: Vec<Block>,
}

/// How a controller is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Link {
    Tcp { address: String, framing: Framing },
    Serial { path: String, baud: u32, data_bits: u8, parity: Parity, stop_bits: u8 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub interval: Duration,
    pub timeout: Duration,
    pub busy_retries: u32,
    pub busy_wait: Duration,
    pub pause_after_connect: Duration,
    pub pause_between_requests: Duration,
    pub closes_after_poll: bool,
    /// With `on_change`, the time after which an unchanged reading is published again.
    pub heartbeat: Option<Duration>,
    pub requires_timestamp: bool,
    pub writes_multiple: bool,
    pub retains: bool,
    pub workarounds: Workarounds,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    pub name: String,
    pub table: Table,
    pub address: u16,
    pub codec: Codec,
    /// The address of its scale factor.
    pub factor: Option<u16>,
    /// An index into the device's series; `None` if a filter keeps the field out of the readings.
    pub series: Option<usize>,
    pub is_writable: bool,
    pub min: Option<f64>,
    pub max: Option<f64>,
    pub deadband: f64,
}

impl Link {
    /// The address or the path.
    pub fn controller(&self) -> &str {
        match self {
            Self::Tcp { address, .. } => address,
            Self::Serial { path, .. } => path,
        }
    }

    pub fn framing(&self) -> Framing {
        match self {
            Self::Tcp { framing, .. } => *framing,
            Self::Serial { .. } => Framing::Rtu,
        }
    }
}

impl Device {
    /// Whether a late response could pass for that of a later request.
    pub fn lacks_transactions(&self) -> bool {
        self.link.framing() == Framing::Rtu || self.options.workarounds.ignores_transaction
    }

    /// Whether a late response of another unit could pass for one of its own.
    pub fn takes_any_response(&self) -> bool {
        let Workarounds { ignores_transaction, ignores_unit, .. } = self.options.workarounds;
        self.link.framing() == Framing::Tcp && ignores_transaction && ignores_unit
    }
}

impl Field {
    /// The addresses that a request for it must read.
    pub fn span(&self) -> Range<usize> {
        let own = usize::from(self.address)..self.end();
        match self.factor {
            Some(address) => factor::span(own, address),
            None => own,
        }
    }

    /// The address after its last one.
    pub fn end(&self) -> usize {
        usize::from(self.address) + usize::from(self.codec.kind.length())
    }
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} {})", self.name, table_name(self.table), self.address)
    }
}

/// The value of `register` for a table.
pub fn table_name(table: Table) -> &'static str {
    match table {
        Table::Coils => "coil",
        Table::DiscreteInputs => "discrete",
        Table::HoldingRegisters => "holding",
        Table::InputRegisters => "input",
    }
}
