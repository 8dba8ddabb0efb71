//! Selects between the two sides of each crate's `system` module.
//!
//! The Linux side uses what only that kernel has. The portable side uses what Linux and macOS have in common, and no
//! address but 127.0.0.1. It is compiled for every system, so that it can be run and tested on Linux. There,
//! `SAMPAN_PORTABLE=1` selects it, so one build tests both sides. It is a node without privileges, whose pods and
//! services have loopback addresses.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::sync::LazyLock;

pub use portable::{bytes_read_from_disks, major_faults, peak_resident_bytes};

use crate::process::Usage;

/// The environment variable that selects the portable side on Linux, with the value `1`.
pub const PORTABLE_VARIABLE: &str = "SAMPAN_PORTABLE";

/// Go's name of the operating system that this program was built for, as Kubernetes reports it.
pub const OPERATING_SYSTEM: &str = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };

/// Whether this process uses the portable side.
#[must_use]
pub fn is_portable() -> bool {
    static REQUESTED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os(PORTABLE_VARIABLE).is_some_and(|value| value == "1"));
    !cfg!(target_os = "linux") || *REQUESTED
}

/// Defines functions that call those of the same names in the modules `linux` or `portable`, as [`is_portable`] says.
/// The module `linux` has to exist only on Linux.
#[macro_export]
macro_rules! by_system {
    ($($(#[$attribute:meta])* $visibility:vis fn $name:ident($($argument:ident: $kind:ty),* $(,)?) $(-> $result:ty)?;)*) => {$(
        $(#[$attribute])*
        $visibility fn $name($($argument: $kind),*) $(-> $result)? {
            #[cfg(target_os = "linux")]
            if !$crate::system::is_portable() {
                return linux::$name($($argument),*);
            }
            portable::$name($($argument),*)
        }
    )*};
}

by_system! {
    /// What this process has used.
    pub(crate) fn process_usage() -> Usage;
}
