//! The calls in a build without compilers: their settings have no effect, and each compilation fails.

use std::hash::{Hash as _, Hasher};

use wasmtime::{Config, Engine, Module};

pub(crate) fn select_baseline(_: &mut Config) {}

/// # Safety
/// It has the signature of the call in a build with compilers.
#[allow(unsafe_code, reason = "the callers are the same in both builds")]
pub(crate) unsafe fn enable_processor_feature(_: &mut Config, _: &str) {}

/// wasmtime has its hash only with a compiler, so this takes the settings that `engine::config` changes. wasmtime compares
/// all of them when it loads code.
pub(crate) fn hash_settings(engine: &Engine, hasher: &mut impl Hasher) {
    wasmtime_environ::VERSION.hash(hasher);
    std::env::consts::ARCH.hash(hasher);
    engine.get_memory_reservation().hash(hasher);
    engine.get_memory_guard_size().hash(hasher);
    engine.get_consume_fuel().hash(hasher);
    engine.get_concurrency_support().hash(hasher);
    engine.get_wasm_features().hash(hasher);
}

pub(crate) fn precompile(_: &Engine, _: &[u8]) -> wasmtime::Result<Vec<u8>> {
    Err(missing())
}

pub(crate) fn compile_here(_: Config, _: &[u8]) -> wasmtime::Result<Module> {
    Err(missing())
}

pub(crate) fn observe_functions(_: impl Fn()) {}

fn missing() -> wasmtime::Error {
    wasmtime::format_err!("this build has no compiler")
}
