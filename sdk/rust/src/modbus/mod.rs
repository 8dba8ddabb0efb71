//! Modbus over TCP and over serial lines (RTU): a client, and a server for programs that act as a device.
//!
//! ```no_run
//! use sampan_guest::{device::serial::Settings, modbus::Client};
//!
//! let mut bus = Client::rtu("sampan.dev/serial", Settings::new(9600));
//! let energy = bus.read_input_registers(1, 0x0156, 2)?;
//! # Ok::<(), sampan_guest::modbus::Error>(())
//! ```
//!
//! A [`Channel`] sends the same requests without blocking, for programs with several buses.

mod channel;
mod client;
mod exchange;
mod frame;
mod quirks;
mod request;
mod server;

pub use channel::Channel;
pub use client::{Client, Error};
pub use frame::Framing;
pub use quirks::{Echo, Quirk, Workarounds};
pub use request::{Failure, Request, Table};
pub use server::Server;
