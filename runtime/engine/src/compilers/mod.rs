//! The calls that need wasmtime's compilers, which a build with `--cfg sampan_without_compilers` lacks.
//!
//! That is not a Cargo feature, because a feature can only add a dependency. The compilers would have to be a default
//! feature, and the programs that turn the default features off would lose them.

#[cfg_attr(not(sampan_without_compilers), path = "present.rs")]
#[cfg_attr(sampan_without_compilers, path = "absent.rs")]
mod calls;

pub(crate) use calls::*;

/// Whether this build can compile. Otherwise a node runs only the code of its program, its servers and bundles.
pub const HAS_COMPILERS: bool = !cfg!(sampan_without_compilers);
