//! Cargo sets optimisation by crate. `sampan-wasm` is compiled for size; the part of it that each HTTP request runs is
//! compiled here, for speed (see its module `hot`).

use std::path::PathBuf;

use sampan_wasm::RuntimeConfig;

/// [`RuntimeConfig::new`], with that part from this crate.
#[must_use]
#[inline(never)]
pub fn runtime_config(directory: PathBuf) -> RuntimeConfig {
    RuntimeConfig::new(directory)
}
