//! Modbus over TCP and over serial lines (RTU): a client, and a server for programs that act as a device.
//!
//! ```no_run
//! use sampan_guest::{device::serial::Settings, modbus::Client};
//!
//! let mut bus = Client::rtu("sampan.dev/serial", Settings::new(9600));
//! let energy = bus.read_input_registers(1, 0x0156, 2)?;
//! # Ok::<(), sampan_guest::modbus::Error>(())
//! ```

mod client;
mod frame;
mod server;

pub use client::{Client, Error};
pub use frame::Framing;
pub use server::Server;
