//! Lets the program decide whether its pod receives requests.

use crate::host::{self, sampan::lifecycle::readiness};

/// Declares the container ready or not. A command that contains this call is not ready before it says so.
/// The container's readiness probe, if it has one, must succeed too.
pub fn set(ready: bool) {
    if host::PRESENT {
        readiness::set_ready(ready);
    }
}
