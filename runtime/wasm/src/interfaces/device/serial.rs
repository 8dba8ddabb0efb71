//! `sampan:device/serial`: a terminal device in raw mode.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::Duration;

use rustix::termios::{self, ControlModes, InputModes, OptionalActions, QueueSelector, Termios};
use sampan_resources::Lease;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::sampan::device::serial::{self, FlowControl, Parity, Settings};
use super::{open, read, register};
use crate::account::FileThreads;
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource, wit_error};

/// The size of the kernel's buffer for received bytes.
const MAX_READ_BYTES: u32 = 4096;

impl Settings {
    fn control_modes(&self) -> io::Result<ControlModes> {
        let mut modes = match self.data_bits {
            5 => ControlModes::CS5,
            6 => ControlModes::CS6,
            7 => ControlModes::CS7,
            8 => ControlModes::CS8,
            _ => return Err(io::Error::other("the number of data bits must be 5 to 8")),
        };
        if !matches!(self.stop_bits, 1 | 2) {
            return Err(io::Error::other("the number of stop bits must be 1 or 2"));
        }
        modes.set(ControlModes::CSTOPB, self.stop_bits == 2);
        modes.set(ControlModes::PARENB, self.parity != Parity::None);
        modes.set(ControlModes::PARODD, self.parity == Parity::Odd);
        modes.set(ControlModes::CRTSCTS, self.flow_control == FlowControl::RtsCts);
        Ok(modes | ControlModes::CREAD | ControlModes::CLOCAL)
    }

    fn apply(&self, terminal: &mut Termios) -> io::Result<()> {
        if self.baud == 0 {
            return Err(io::Error::other("the baud rate is zero"));
        }
        terminal.make_raw();
        terminal.control_modes = self.control_modes()?;
        // Characters with a parity or framing error are dropped.
        terminal.input_modes = InputModes::INPCK | InputModes::IGNPAR | InputModes::IGNBRK;
        terminal
            .input_modes
            .set(InputModes::IXON | InputModes::IXOFF, self.flow_control == FlowControl::XonXoff);
        Ok(terminal.set_speed(self.baud)?)
    }

    fn prepare(&self, file: File) -> io::Result<File> {
        let mut terminal = termios::tcgetattr(&file)?;
        self.apply(&mut terminal)?;
        // The lock comes before the settings, so that a port in use keeps its own.
        file.try_lock().map_err(|_| io::Error::other("the port is in use"))?;
        termios::tcsetattr(&file, OptionalActions::Now, &terminal)?;
        termios::tcflush(&file, QueueSelector::IFlush)?;
        Ok(file)
    }
}

/// An open port; it has no file only while it is dropped.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Port(
    Option<AsyncFd<File>>,
    FileThreads,
    #[expect(dead_code, reason = "it counts the descriptor until it is dropped")] Lease,
);

impl Port {
    fn file(&self) -> io::Result<&AsyncFd<File>> {
        Ok(self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?)
    }
}

impl Drop for Port {
    /// Closing waits up to 30 seconds until the written bytes are sent, which must not stop other guests.
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            let _ = file.get_ref().unlock();
            self.1.close(file);
        }
    }
}

async fn write(file: &AsyncFd<File>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = file.async_io(Interest::WRITABLE, |mut file| file.write(bytes)).await?;
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

impl serial::Host for Guest {}

impl serial::HostPort for Guest {
    async fn open(&mut self, name: String, settings: Settings) -> Result<Result<Resource<Port>, String>> {
        let opened = open(self.container(), &name, Box::new(move |file| settings.prepare(file))).await;
        let threads = self.container().threads.clone();
        let port = opened.and_then(|(file, descriptor)| Ok(Port(Some(register(file)?), threads, descriptor)));
        push_resource(self, port.map_err(wit_error))
    }

    async fn read(&mut self, port: Resource<Port>, max: u32, millis: u32) -> Result<Result<Vec<u8>, String>> {
        let file = self.table().get(&port)?.file()?;
        let max = max.min(MAX_READ_BYTES) as usize;
        Ok(read(file, max, millis).await.map_err(wit_error))
    }

    async fn write(
        &mut self,
        port: Resource<Port>,
        bytes: Vec<u8>,
        millis: u32,
    ) -> Result<Result<(), String>> {
        let writing = write(self.table().get(&port)?.file()?, &bytes);
        let written = tokio::time::timeout(Duration::from_millis(millis.into()), writing).await;
        Ok(written.map_err(io::Error::from).flatten().map_err(wit_error))
    }

    async fn drop(&mut self, resource: Resource<Port>) -> Result<()> {
        delete(self, resource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pseudo-terminals, on which the rest is tested, have neither parity nor other sizes than 8 bits.
    #[test]
    fn the_character_format_becomes_control_modes() {
        for (data_bits, parity, stop_bits, expected) in [
            (8, Parity::None, 1, Some(libc::CS8)),
            (7, Parity::Even, 2, Some(libc::CS7 | libc::PARENB | libc::CSTOPB)),
            (5, Parity::Odd, 1, Some(libc::CS5 | libc::PARENB | libc::PARODD)),
            (9, Parity::None, 1, None),
            (8, Parity::None, 0, None),
        ] {
            let settings =
                Settings { baud: 9600, data_bits, parity, stop_bits, flow_control: FlowControl::None };
            let modes = settings.control_modes().ok().map(|modes| modes.bits() ^ libc::CREAD ^ libc::CLOCAL);
            assert_eq!(modes, expected);
        }
    }
}
