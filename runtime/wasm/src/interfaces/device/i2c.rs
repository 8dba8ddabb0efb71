//! `wasi:i2c`, and `sampan:device/i2c-bus`, which opens a bus for it.

use std::fs::File;
use std::io;
use std::sync::Arc;

use sampan_resources::Lease;
use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::sampan::device::i2c_bus;
use super::bindings::wasi::i2c::i2c::{self, ErrorCode as Error, NoAcknowledgeSource, Operation};
use super::open;
use crate::account::FileThreads;
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource, wit_error};
use crate::system::{self, I2cMessage as Message};

/// The kernel's limits for one transaction.
const MAX_MESSAGES: usize = 42;
const MAX_MESSAGE_BYTES: usize = 8192;
const MAX_ADDRESS: u16 = 0x3ff;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ENXIO) => Self::NoAcknowledge(NoAcknowledgeSource::Address),
            _ if system::is_unacknowledged(&error) => Self::NoAcknowledge(NoAcknowledgeSource::Unknown),
            Some(libc::EAGAIN) => Self::ArbitrationLoss,
            Some(libc::EIO | libc::EBUSY | libc::ETIMEDOUT) => Self::Bus,
            _ => Self::Other,
        }
    }
}

#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Bus(
    Arc<File>,
    FileThreads,
    #[expect(dead_code, reason = "it counts the descriptor until it is dropped")] Lease,
);

/// Adjacent operations in the same direction are one message: the interface allows no start condition between them.
fn messages(operations: &[Operation]) -> Result<Vec<Message>, Error> {
    let mut messages: Vec<Message> = Vec::new();
    for operation in operations {
        let (read, bytes) = match operation {
            Operation::Read(length) if *length > MAX_MESSAGE_BYTES as u64 => return Err(Error::Overrun),
            Operation::Read(length) => (true, vec![0; *length as usize]),
            Operation::Write(bytes) => (false, bytes.clone()),
        };
        match messages.last_mut() {
            Some(last) if last.read == read => last.bytes.extend(bytes),
            _ => messages.push(Message { read, bytes }),
        }
        if messages.len() > MAX_MESSAGES
            || messages.last().is_some_and(|last| last.bytes.len() > MAX_MESSAGE_BYTES)
        {
            return Err(Error::Overrun);
        }
    }
    Ok(messages)
}

impl Bus {
    /// Returns the bytes of all reads together.
    async fn transfer(&self, address: u16, operations: &[Operation]) -> Result<Vec<u8>, Error> {
        if address > MAX_ADDRESS {
            return Err(Error::Other);
        }
        let file = self.0.clone();
        let mut messages = messages(operations)?;
        if !messages.is_empty() {
            messages = self
                .1
                .run(move || system::transfer_i2c(&file, address, &mut messages).map(|()| messages))
                .await?;
        }
        Ok(messages.into_iter().filter(|message| message.read).flat_map(|message| message.bytes).collect())
    }

    async fn transaction(&self, address: u16, operations: &[Operation]) -> Result<Vec<Vec<u8>>, Error> {
        let mut bytes = self.transfer(address, operations).await?.into_iter();
        let reads = operations.iter().filter_map(|operation| match operation {
            Operation::Read(length) => Some(bytes.by_ref().take(*length as usize).collect()),
            Operation::Write(_) => None,
        });
        Ok(reads.collect())
    }
}

impl i2c::Host for Guest {}

impl i2c::HostI2c for Guest {
    async fn transaction(
        &mut self,
        bus: Resource<Bus>,
        to: u16,
        operations: Vec<Operation>,
    ) -> Result<Result<Vec<Vec<u8>>, Error>> {
        Ok(self.table().get(&bus)?.transaction(to, &operations).await)
    }

    async fn read(&mut self, bus: Resource<Bus>, to: u16, length: u64) -> Result<Result<Vec<u8>, Error>> {
        Ok(self.table().get(&bus)?.transfer(to, &[Operation::Read(length)]).await)
    }

    async fn write(&mut self, bus: Resource<Bus>, to: u16, bytes: Vec<u8>) -> Result<Result<(), Error>> {
        Ok(self.table().get(&bus)?.transfer(to, &[Operation::Write(bytes)]).await.map(drop))
    }

    async fn write_read(
        &mut self,
        bus: Resource<Bus>,
        to: u16,
        bytes: Vec<u8>,
        length: u64,
    ) -> Result<Result<Vec<u8>, Error>> {
        Ok(self.table().get(&bus)?.transfer(to, &[Operation::Write(bytes), Operation::Read(length)]).await)
    }

    async fn drop(&mut self, resource: Resource<Bus>) -> Result<()> {
        delete(self, resource)
    }
}

fn check(file: File) -> io::Result<File> {
    if system::is_plain_i2c(&file)? {
        Ok(file)
    } else {
        Err(io::Error::other("the adapter supports only SMBus"))
    }
}

impl i2c_bus::Host for Guest {
    async fn open(&mut self, name: String) -> Result<Result<Resource<Bus>, String>> {
        let opened = open(self.container(), &name, Box::new(check)).await.map_err(wit_error);
        let threads = self.container().threads.clone();
        push_resource(self, opened.map(|(file, descriptor)| Bus(Arc::new(file), threads, descriptor)))
    }
}
