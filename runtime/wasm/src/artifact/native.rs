//! The only place that loads native code into the process. wasmtime checks that the code was compiled
//! for this engine, but not that it is unchanged.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use wasmtime::component::Component;
use wasmtime::{Engine, Module};

use super::{ArtifactKind, Flavor};

/// A file of compiled code whose authentication code has been checked through this descriptor.
pub(super) struct Verified(File);

impl Verified {
    /// Marks a file as verified. Only the cache calls this, after it has checked the code's authenticity;
    /// files of the cache are never written after that.
    pub(super) fn vouch(file: File) -> Self {
        Self(file)
    }

    /// Maps the code into memory.
    ///
    /// # Errors
    /// When it was not compiled for this engine.
    #[allow(
        unsafe_code,
        reason = "mapped code cannot be checked by the engine; the caller has vouched for it"
    )]
    pub(super) fn load(&self, engine: &Engine, flavor: Flavor) -> wasmtime::Result<ArtifactKind> {
        // Components can only be mapped by path. This path refers to the descriptor that was
        // checked, even if the file in the cache has been replaced since.
        let path = format!("/proc/self/fd/{}", self.0.as_raw_fd());
        // SAFETY: the file has the compiler's output, unchanged (see `vouch`), and stays so:
        // it is in a directory of our own and is removed, never written, while it is mapped.
        unsafe {
            match flavor {
                Flavor::CoreP1 => {
                    Module::deserialize_open_file(engine, self.0.try_clone()?).map(ArtifactKind::CoreCommand)
                }
                Flavor::HttpP2 | Flavor::HttpP3 | Flavor::CommandP2 | Flavor::CommandP3 => {
                    Component::deserialize_file(engine, path).map(ArtifactKind::Component)
                }
            }
        }
    }
}
