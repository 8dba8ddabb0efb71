//! Compiled images: their types, the compilation of a module to native code, and the cache on disk
//! for that code. The module `images` manages the images; running them is not
//! done here.

mod cache;
mod child;
mod compiler;
mod count;
mod detect;
mod digest;
pub(crate) mod durable;
mod entries;
mod error;
mod footprint;
mod key;
mod native;
mod types;

pub use self::cache::{ArtifactCache, ModuleBytes, ModuleSource};
pub use self::child::{compile_child, compile_child_main};
pub(crate) use self::compiler::memory_of_compilers;
pub use self::compiler::{Compiler, CompilerProcess};
pub use self::detect::{Unrunnable, detect, engine_class};
pub(crate) use self::digest::Hashing;
pub use self::digest::{Digest, DigestError};
pub use self::error::ArtifactError;
pub use self::types::{Artifact, ArtifactKind, Flavor, ImageConfig};
