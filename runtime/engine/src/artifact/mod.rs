//! Compiled images: their types, the compilation of a module to native code, and the cache on disk
//! for that code. `sampan-images` stores the modules; running them is not
//! done here.

mod cache;
mod child;
mod class;
mod compiler;
mod cross_compile;
mod entries;
mod error;
mod footprint;
mod key;
mod native;
mod progress;
mod shipped;
mod target;
mod turn;
mod types;

use sampan_images::{Digest, Flavor, ModuleBytes, ModuleSource, durable};

pub use self::cache::ArtifactCache;
pub use self::child::{compile_child, compile_child_main};
pub use self::class::engine_class;
pub use self::compiler::{Compiler, CompilerProcess, has_compiler_paged, memory_of_compilers};
pub use self::cross_compile::{CodeSource, CodeSourceError, copy_own_code, has_own_code};
pub use self::error::{ArtifactError, CompilerError, ModuleError};
pub use self::footprint::compiles_beside_pods;
#[cfg(test)]
pub(crate) use self::native::tests as testing;
pub use self::shipped::{ShipError, built_in_modules};
pub use self::target::{Processor, Target, TargetError, UnknownProcessor};
pub use self::types::{Artifact, ArtifactKind};

/// The cache's directory, below that of the images.
pub(crate) const DIRECTORY: &str = "compiled";
