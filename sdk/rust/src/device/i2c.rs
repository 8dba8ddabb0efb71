//! I²C buses.

use std::io;

pub use embedded_hal::i2c::{ErrorKind, I2c, Operation};
use embedded_hal::i2c::{ErrorType, NoAcknowledgeSource};

use crate::host::{self, sampan::device::i2c_bus, wasi::i2c::i2c};

/// An open bus; [`I2c`] reads and writes. More than 8,192 bytes in a row, or more than 41 changes of direction in
/// a transaction, are [`ErrorKind::Overrun`].
#[derive(Debug)]
pub struct Bus(i2c::I2c);

impl Bus {
    /// Opens a bus.
    pub fn open(device: &str) -> io::Result<Self> {
        host::require()?;
        i2c_bus::open(device).map(Self).map_err(io::Error::other)
    }
}

impl ErrorType for Bus {
    type Error = ErrorKind;
}

impl I2c for Bus {
    fn transaction(&mut self, address: u8, operations: &mut [Operation<'_>]) -> Result<(), ErrorKind> {
        let request = operations.iter().map(|operation| match operation {
            Operation::Read(buffer) => i2c::Operation::Read(buffer.len() as u64),
            Operation::Write(bytes) => i2c::Operation::Write(bytes.to_vec()),
        });
        let mut reads =
            self.0.transaction(address.into(), &request.collect::<Vec<_>>()).map_err(error)?.into_iter();
        for operation in operations {
            if let Operation::Read(buffer) = operation {
                let bytes =
                    reads.next().filter(|bytes| bytes.len() == buffer.len()).ok_or(ErrorKind::Other)?;
                buffer.copy_from_slice(&bytes);
            }
        }
        Ok(())
    }
}

fn error(code: i2c::ErrorCode) -> ErrorKind {
    match code {
        i2c::ErrorCode::Bus => ErrorKind::Bus,
        i2c::ErrorCode::ArbitrationLoss => ErrorKind::ArbitrationLoss,
        i2c::ErrorCode::NoAcknowledge(source) => ErrorKind::NoAcknowledge(match source {
            i2c::NoAcknowledgeSource::Address => NoAcknowledgeSource::Address,
            i2c::NoAcknowledgeSource::Data => NoAcknowledgeSource::Data,
            i2c::NoAcknowledgeSource::Unknown => NoAcknowledgeSource::Unknown,
        }),
        i2c::ErrorCode::Overrun => ErrorKind::Overrun,
        i2c::ErrorCode::Other => ErrorKind::Other,
    }
}
