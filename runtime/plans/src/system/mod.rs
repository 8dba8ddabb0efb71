//! What differs by system: where the running binary is.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::path::PathBuf;

sampan_util::by_system! {
    /// The binary of this process.
    pub(crate) fn running_binary() -> PathBuf;
}
