//! `wasi:i2c`, and `sampan:device/i2c-bus`, which opens a bus for it.

use std::fs::File;
use std::io;
use std::sync::Arc;

use sampan_resources::Lease;
use wasmtime::component::{ComponentType, Lift, Lower, Resource};

use super::kernel::{self, Message};
use super::open;
use crate::host::{Instance, blocking, define_resource, function, give};

/// The kernel's limits for one transaction.
const MAX_MESSAGES: usize = 42;
const MAX_MESSAGE_BYTES: usize = 8192;
const MAX_ADDRESS: u16 = 0x3ff;

#[derive(Clone, Copy, PartialEq, ComponentType, Lower)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "the interface has these cases")]
enum Unacknowledged {
    #[component(name = "address")]
    Address,
    #[component(name = "data")]
    Data,
    #[component(name = "unknown")]
    Unknown,
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum Error {
    #[component(name = "bus")]
    Bus,
    #[component(name = "arbitration-loss")]
    ArbitrationLoss,
    #[component(name = "no-acknowledge")]
    NoAcknowledge(Unacknowledged),
    #[component(name = "overrun")]
    Overrun,
    #[component(name = "other")]
    Other,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ENXIO) => Self::NoAcknowledge(Unacknowledged::Address),
            Some(libc::EREMOTEIO) => Self::NoAcknowledge(Unacknowledged::Unknown),
            Some(libc::EAGAIN) => Self::ArbitrationLoss,
            Some(libc::EIO | libc::EBUSY | libc::ETIMEDOUT) => Self::Bus,
            _ => Self::Other,
        }
    }
}

#[derive(ComponentType, Lift)]
#[component(variant)]
enum Operation {
    #[component(name = "read")]
    Read(u64),
    #[component(name = "write")]
    Write(Vec<u8>),
}

struct Bus(Arc<File>, #[expect(dead_code, reason = "it counts the descriptor until it is dropped")] Lease);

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
        let (file, mut messages) = (self.0.clone(), messages(operations)?);
        if !messages.is_empty() {
            messages =
                blocking(move || kernel::transfer(&file, address, &mut messages).map(|()| messages)).await?;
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

pub(crate) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    use Operation::{Read, Write};
    define_resource::<Bus>(instance, "i2c")?;
    function!(
        instance,
        "[method]i2c.transaction",
        |guest, bus: Resource<Bus>, to: u16, all: Vec<Operation>| {
            guest.table().get(&bus)?.transaction(to, &all).await
        }
    )?;
    function!(instance, "[method]i2c.read", |guest, bus: Resource<Bus>, to: u16, length: u64| {
        guest.table().get(&bus)?.transfer(to, &[Read(length)]).await
    })?;
    function!(instance, "[method]i2c.write", |guest, bus: Resource<Bus>, to: u16, bytes: Vec<u8>| {
        guest.table().get(&bus)?.transfer(to, &[Write(bytes)]).await.map(drop)
    })?;
    let name = "[method]i2c.write-read";
    function!(instance, name, |guest, bus: Resource<Bus>, to: u16, bytes: Vec<u8>, length: u64| {
        guest.table().get(&bus)?.transfer(to, &[Write(bytes), Read(length)]).await
    })
}

fn check(file: File) -> io::Result<File> {
    if kernel::is_plain_i2c(&file)? {
        Ok(file)
    } else {
        Err(io::Error::other("the adapter supports only SMBus"))
    }
}

pub(crate) fn define_open(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "open", |guest, name: String| {
        let file = open(guest.container(), &name, Box::new(check)).await;
        give(guest, file.map(|(file, descriptor)| Bus(Arc::new(file), descriptor)))?
    })
}
