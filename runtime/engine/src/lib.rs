//! From a WebAssembly image to native code: the settings of wasmtime, the compiler, and the cache of compiled code.
//!
//! [`ImageStore`] joins the images of `sampan-images` with their compiled code in [`artifact`]. No guest runs here:
//! `sampan-wasm` gets the code through [`ArtifactSource`].
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod artifact;
pub mod engine;
pub mod layout;

mod artifact_source;
mod compilers;
mod image_store;
mod page_scan;
mod system;

pub use artifact_source::{ArtifactSource, ArtifactSourceError};
pub use compilers::HAS_COMPILERS;
pub use image_store::{ImageStore, OpenError};
pub use system::NICE;
