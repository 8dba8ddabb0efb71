//! The devices that the pod asked for by resource (`limits: {sampan.dev/serial: 1}`).
//!
//! A device is named by its path, or by its resource if it is the first or only one. Opening fails if the device was
//! not granted, is in use or refuses the settings; other calls fail with the driver's error.
//! Lines and buses implement the traits of `embedded-hal`, so that its drivers work with them.

pub mod gpio;
pub mod i2c;
pub mod serial;

use std::time::Duration;

use crate::host::{self, sampan::device::grants};

/// The container's devices: resource and path.
pub fn granted() -> Vec<(String, String)> {
    if host::PRESENT { grants::devices() } else { Vec::new() }
}

/// Pauses for drivers. The node rounds them up to milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Delay;

impl embedded_hal::delay::DelayNs for Delay {
    fn delay_ns(&mut self, nanos: u32) {
        std::thread::sleep(Duration::from_nanos(nanos.into()));
    }
}
