//! The calls in a build with compilers.

use std::any::Any;
use std::hash::{Hash as _, Hasher};

use cranelift_codegen::timing::{self, Pass, Profiler};
use wasmtime::{Config, Engine, Module, Strategy};

/// Makes an engine one of the baseline compiler.
pub(crate) fn select_baseline(config: &mut Config) {
    config.strategy(Strategy::Winch);
}

/// Lets the compiler use a feature of the processor.
///
/// # Safety
/// The flag must name a processor feature. An engine compares only those with its machine before it loads code.
#[allow(unsafe_code, reason = "wasmtime cannot tell what an arbitrary flag of Cranelift does")]
pub(crate) unsafe fn enable_processor_feature(config: &mut Config, flag: &str) {
    // SAFETY: the caller has checked the flag.
    unsafe {
        config.cranelift_flag_enable(flag);
    }
}

/// Hashes what an engine's compiled code depends on.
pub(crate) fn hash_settings(engine: &Engine, hasher: &mut impl Hasher) {
    engine.precompile_compatibility_hash().hash(hasher);
}

/// Compiles a module or a component to the content of a file.
pub(crate) fn precompile(engine: &Engine, module: &[u8]) -> wasmtime::Result<Vec<u8>> {
    if wasmparser::Parser::is_component(module) {
        engine.precompile_component(module)
    } else {
        engine.precompile_module(module)
    }
}

/// Compiles a small module on this thread, and loads it into a new engine.
pub(crate) fn compile_here(mut config: Config, module: &[u8]) -> wasmtime::Result<Module> {
    // The compiler's threads would stay for as long as the node runs.
    config.parallel_compilation(false);
    Module::from_binary(&Engine::new(&config)?, module)
}

/// From now on, calls `observer` for each function that this process compiles.
pub(crate) fn observe_functions(observer: impl Fn() + Clone + Send + Sync + 'static) {
    let install = move || drop(timing::set_thread_profiler(Box::new(FunctionObserver(observer.clone()))));
    install();
    let pool = rayon::ThreadPoolBuilder::new().start_handler(move |_| install());
    // This fails if the thread pool exists already; then only this thread counts.
    let _ = pool.build_global();
}

/// Called by the compiler for each pass over a function.
struct FunctionObserver<F>(F);

impl<F: Fn()> Profiler for FunctionObserver<F> {
    fn start_pass(&self, pass: Pass) -> Box<dyn Any> {
        if pass == Pass::wasm_translate_function {
            (self.0)();
        }
        Box::new(())
    }
}
