//! The wasmtime engines of a node and the one place where they are configured.
//!
//! The engine for commands has long-lived instances and allocates memory on demand; those for HTTP handlers have
//! short-lived instances from a pool. Another one runs the code of the baseline compiler.
//! No guest is loaded or run here.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};

use wasmtime::{Config, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, WasmBacktraceDetails};

use crate::compilers::{self, HAS_COMPILERS};
use crate::layout::Layout;

/// Whether guests run in wasmtime's interpreter Pulley: Cranelift emits no machine code for 32-bit processors.
pub const IS_INTERPRETED: bool = usize::BITS == 32;

/// Fuel between two yield points of a guest: so much that yielding costs nothing, so little
/// (a fraction of a millisecond) that guests can share a thread and a CPU limit can be enforced. The interpreter takes
/// many times as long for each unit.
pub const FUEL_YIELD_INTERVAL: u64 = if IS_INTERPRETED { 32_000 } else { 1_000_000 };

/// The most frames of a backtrace or a profile's sample; those nearest to the root are left out.
const MAX_FRAMES: usize = 128;

/// How much of a pooled stack stays in memory: what an ordinary request uses.
const KEPT_STACK_BYTES: usize = 16 << 10;
/// What a stack has for the host's frames, below the guest's deepest.
const HOST_STACK_BYTES: usize = 1536 << 10;

/// Which engine a module runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EngineClass {
    /// Long-lived instances, memory on demand.
    Command,
    /// `wasi:http` instances, pooled. It has no asynchronous functions, for which wasmtime would
    /// track a task around every call to the host.
    Handler,
    /// The same with asynchronous functions, as WASI 0.3 has them.
    AsyncHandler,
}

/// The configuration of an engine class, without its pool, which does not affect compiled code.
#[must_use]
pub fn config(class: EngineClass) -> Config {
    let layout = Layout::of_this_process();
    let mut config = config_with(class, layout.bounded_reservation());
    // Compiled code depends on none of these.
    let stack = layout.stack as usize;
    config.max_wasm_stack(stack).async_stack_size(stack + HOST_STACK_BYTES);
    if layout.bounded.is_some() {
        config.memory_reservation_for_growth(layout.reservation_for_growth());
    }
    config
}

/// The settings on which compiled code depends. `reservation` is the address space of a linear memory, if it is bounded.
pub(crate) fn config_with(class: EngineClass, reservation: Option<u64>) -> Config {
    let mut config = Config::new();
    // At the yield points that fuel causes, a guest can be throttled, descheduled and ended.
    // Epochs would need a thread that ticks, and both together cost half as much again as either.
    config.consume_fuel(true);
    config.wasm_wide_arithmetic(true);
    // With Mach ports, wasmtime aborts the process if a signal reaches its thread, such as `SIGCHLD` from a compiler.
    config.macos_use_mach_ports(false);
    // Backtraces have files and lines if the module has DWARF sections.
    config.wasm_backtrace_details(WasmBacktraceDetails::Enable);
    config.wasm_backtrace_max_frames(NonZeroUsize::new(MAX_FRAMES));
    config.concurrency_support(class != EngineClass::Handler);
    if let Some(reservation) = reservation {
        config.memory_reservation(reservation).memory_guard_size(64 << 10);
    }
    config
}

/// Which compiler translates a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// Winch: compiles several times faster, to slower code, and not every module.
    Baseline,
    /// Cranelift.
    Optimised,
}

impl Tier {
    /// The configuration of an engine that compiles for this tier.
    pub(crate) fn config(self, class: EngineClass) -> Config {
        match self {
            Self::Baseline => {
                // One engine runs the baseline code of all classes.
                let mut config = config(EngineClass::Command);
                compilers::select_baseline(&mut config);
                config
            }
            Self::Optimised => config(class),
        }
    }
}

/// A pool that keeps a few pages of each ended instance: clearing them is quicker than getting new ones from the kernel.
fn pool(layout: &Layout) -> PoolingAllocationConfig {
    let instances = u32::try_from(layout.handlers).unwrap_or(1);
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(instances)
        .total_core_instances(instances * 64)
        .total_memories(instances * 2)
        .total_gc_heaps(instances)
        .total_tables(instances * 4)
        .total_stacks(instances * 4)
        .max_memories_per_module(4)
        .max_tables_per_module(8)
        // Interpreters compiled to WebAssembly have large tables and instance records.
        .table_elements(200_000)
        .max_core_instance_size(8 << 20)
        .max_component_instance_size(8 << 20)
        .max_memory_size(usize::try_from(layout.reservation().min(4 << 30)).unwrap_or(usize::MAX))
        .max_unused_warm_slots(64);
    let kept = usize::try_from(layout.kept_per_handler).unwrap_or(0);
    pool.linear_memory_keep_resident(kept)
        .table_keep_resident(kept / 8)
        .async_stack_keep_resident(kept.min(KEPT_STACK_BYTES));
    // Where the kernel can list the changed pages, only those are reset.
    pool.pagemap_scan(crate::page_scan::setting());
    pool
}

/// An engine with a pool; `None` if the address space is too small for one: a pooled memory cannot outgrow its slot.
fn pooled(class: EngineClass) -> Option<Engine> {
    let layout = Layout::of_this_process();
    if !layout.is_pooled {
        return None;
    }
    let pool = InstanceAllocationStrategy::Pooling(pool(&layout));
    // Zeroing a stack returns most of its pages to the kernel.
    let engine = Engine::new(config(class).async_stack_zeroing(true).allocation_strategy(pool));
    if let Err(error) = &engine {
        tracing::warn!(error = %format!("{error:#}"), "failed to create the instance pool; HTTP handlers start more slowly");
    }
    engine.ok()
}

/// Why the engines could not be created.
#[derive(Debug, thiserror::Error)]
#[error("wasmtime cannot run on this machine: {0}")]
pub struct EngineError(String);

/// The node's engines. Cheap to clone.
#[derive(Clone)]
pub struct Engines {
    command: Engine,
    /// Created for the first module that needs it.
    async_handler: Arc<OnceLock<Engine>>,
    handler: Engine,
    baseline: Arc<OnceLock<Option<Engine>>>,
    pooled: bool,
}

impl Engines {
    /// Creates the engines. If the address space is too small for a pool,
    /// handlers allocate their memory on demand too; see [`Engines::pooled`].
    ///
    /// # Errors
    /// When wasmtime does not support this machine.
    pub fn new() -> Result<Self, EngineError> {
        let on_demand = |class| Engine::new(&config(class)).map_err(|e| EngineError(format!("{e:#}")));
        let command = on_demand(EngineClass::Command)?;
        let handler = pooled(EngineClass::Handler);
        Ok(Self {
            command,
            baseline: Arc::default(),
            async_handler: Arc::default(),
            pooled: handler.is_some(),
            handler: handler.map_or_else(|| on_demand(EngineClass::Handler), Ok)?,
        })
    }

    /// The engine of a class.
    #[must_use]
    pub fn get(&self, class: EngineClass) -> &Engine {
        match class {
            EngineClass::Command => &self.command,
            EngineClass::Handler => &self.handler,
            EngineClass::AsyncHandler => {
                // Without a pool, the engine for commands serves: it runs the same compiled code.
                self.async_handler.get_or_init(|| pooled(class).unwrap_or_else(|| self.command.clone()))
            }
        }
    }

    /// The engine for baseline code of all classes, created at the first call; `None` if the baseline compiler does
    /// not support this machine, as on armv7 and riscv64, or if the build lacks it.
    #[must_use]
    pub fn baseline(&self) -> Option<&Engine> {
        if !HAS_COMPILERS {
            return None;
        }
        self.baseline.get_or_init(|| Engine::new(&Tier::Baseline.config(EngineClass::Command)).ok()).as_ref()
    }

    /// Whether handlers use the pool.
    #[must_use]
    pub fn pooled(&self) -> bool {
        self.pooled
    }
}

impl fmt::Debug for Engines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engines").field("pooled", &self.pooled).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hash, Hasher};

    use super::*;

    fn compatibility(engine: &Engine) -> u64 {
        let mut hasher = DefaultHasher::new();
        engine.precompile_compatibility_hash().hash(&mut hasher);
        hasher.finish()
    }

    #[test]
    fn asynchronous_handlers_can_run_in_the_engine_for_commands() {
        let engines = Engines::new().unwrap();
        assert_eq!(
            compatibility(engines.get(EngineClass::Command)),
            compatibility(engines.get(EngineClass::AsyncHandler))
        );
    }

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn a_pool_fits_the_bounded_memories_of_a_small_board() {
        let layout = Layout::plan(1 << 39, 256 << 20, 65_530);
        let mut config = config_with(EngineClass::Handler, Some(layout.reservation()));
        let engine = Engine::new(config.allocation_strategy(pool(&layout))).unwrap();
        let module =
            wasmtime::Module::new(&engine, wat::parse_str(r#"(module (memory (export "m") 1))"#).unwrap());
        let mut store = wasmtime::Store::new(&engine, ());
        store.set_fuel(u64::MAX).unwrap();
        let instance = wasmtime::Instance::new(&mut store, &module.unwrap(), &[]).unwrap();
        let memory = instance.get_memory(&mut store, "m").unwrap();
        assert!(memory.grow(&mut store, 4095).is_ok() && memory.grow(&mut store, 1).is_err());
    }
}
