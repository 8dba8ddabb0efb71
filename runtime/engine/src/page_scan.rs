//! Decides whether the instance pools may use Linux's scan of the page map.
//!
//! With the scan, wasmtime resets only those pages of an ended instance that the kernel reports as changed. A page that
//! the kernel overlooked would keep its content for the next instance, which may belong to another pod. So each process
//! probes the scan once, before it creates a pool.

use std::sync::LazyLock;

use wasmtime::{Config, Enabled, Instance, Memory, Module, PoolingAllocationConfig, Store};

use crate::compilers::{self, HAS_COMPILERS};
use crate::system;

/// `(module (memory (export "m") 16) (data (i32.const 0) "data"))`. Its first page is mapped from a file, as a guest's
/// initial data is, and the others are anonymous.
const PROBE_MODULE: &[u8] = b"\0asm\x01\0\0\0\
    \x05\x03\x01\x00\x10\
    \x07\x05\x01\x01m\x02\x00\
    \x0b\x0a\x01\x00\x41\x00\x0b\x04data";
/// The size of that module's memory.
const PROBE_MEMORY_BYTES: usize = 1 << 20;
/// How much of it the probe's pool resets in place; the rest goes back to the kernel.
const KEPT_BYTES: usize = 256 << 10;

/// A distance between changed bytes at which all changed pages are reset in place, even if a page has 64 KiB.
const SPARSE: usize = 256 << 10;
/// A distance at which more pages are changed than a pool keeps.
const DENSE: usize = 8 << 10;
/// A byte that a new instance's memory does not have.
const MARKER: u8 = 0xa5;

/// Why the scan cannot be trusted.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("a new instance found a byte of the previous one at offset {0} of its memory")]
    Leak(usize),
    #[error("the pool did not reuse the memory of the previous instance")]
    NotReused,
    #[error("failed to run the probe: {0:#}")]
    Engine(wasmtime::Error),
}

/// The setting for this process's pools.
pub(crate) fn setting() -> Enabled {
    static SETTING: LazyLock<Enabled> = LazyLock::new(|| {
        // The probe's module must be compiled.
        if !HAS_COMPILERS || !system::has_page_scan() {
            return Enabled::No;
        }
        match probe_module().and_then(|module| probe(&module, system::page_out)) {
            Ok(()) => Enabled::Auto,
            Err(error) => {
                tracing::warn!(%error, "the kernel's scan of the page map failed its probe and is turned off; HTTP handlers start more slowly");
                Enabled::No
            }
        }
    });
    *SETTING
}

/// The probe's module, in an engine whose pool uses the scan and has a single small slot.
fn probe_module() -> Result<Module, ProbeError> {
    let mut pool = PoolingAllocationConfig::new();
    pool.total_core_instances(1)
        .total_memories(1)
        .total_gc_heaps(0)
        .total_tables(0)
        .total_stacks(0)
        .max_memory_size(PROBE_MEMORY_BYTES)
        .linear_memory_keep_resident(KEPT_BYTES)
        .pagemap_scan(Enabled::Auto);
    let mut config = Config::new();
    config.memory_reservation(PROBE_MEMORY_BYTES as u64);
    config.memory_guard_size(0);
    config.consume_fuel(true);
    config.allocation_strategy(pool);
    compilers::compile_here(config, PROBE_MODULE).map_err(ProbeError::Engine)
}

/// Checks that nothing of an instance's memory reaches the next one, also if `page_out` has moved it to swap space.
fn probe(module: &Module, page_out: impl Fn(&mut [u8])) -> Result<(), ProbeError> {
    check_reset(module, SPARSE, |_| {})?;
    check_reset(module, DENSE, |_| {})?;
    // Only a few pages are swapped out, because swap space may be on flash.
    check_reset(module, SPARSE, page_out)
}

/// Changes every `stride`th byte of one instance's memory, and looks for these bytes in the next instance.
fn check_reset(module: &Module, stride: usize, before_end: impl Fn(&mut [u8])) -> Result<(), ProbeError> {
    let (mut store, memory) = instantiate(module).map_err(ProbeError::Engine)?;
    let slot = memory.data_ptr(&store);
    let bytes = memory.data_mut(&mut store);
    for byte in bytes.iter_mut().step_by(stride) {
        *byte = MARKER;
    }
    before_end(bytes);
    drop(store);

    let (store, memory) = instantiate(module).map_err(ProbeError::Engine)?;
    if memory.data_ptr(&store) != slot {
        return Err(ProbeError::NotReused);
    }
    match memory.data(&store).iter().step_by(stride).position(|byte| *byte == MARKER) {
        Some(index) => Err(ProbeError::Leak(index * stride)),
        None => Ok(()),
    }
}

fn instantiate(module: &Module) -> wasmtime::Result<(Store<()>, Memory)> {
    let mut store = Store::new(module.engine(), ());
    store.set_fuel(u64::MAX)?;
    let instance = Instance::new(&mut store, module, &[])?;
    let memory = instance.get_memory(&mut store, "m");
    let memory = memory.ok_or_else(|| wasmtime::format_err!("the module exports no memory"))?;
    Ok((store, memory))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt as _;
    use std::process::Command;

    use wasmtime::Engine;

    use super::*;
    use crate::engine::{EngineClass, Engines};

    /// The probe's own engine, and those in which a node runs its handlers.
    fn pooled_engines() -> [Engine; 3] {
        let engines = Engines::new().unwrap();
        assert!(engines.pooled());
        let handler = engines.get(EngineClass::Handler).clone();
        let async_handler = engines.get(EngineClass::AsyncHandler).clone();
        [probe_module().unwrap().engine().clone(), handler, async_handler]
    }

    #[test]
    fn the_module_is_the_one_that_its_comment_shows() {
        let text = r#"(module (memory (export "m") 16) (data (i32.const 0) "data"))"#;
        assert_eq!(wat::parse_str(text).unwrap(), PROBE_MODULE);
    }

    #[test]
    fn nothing_of_an_instances_memory_reaches_the_next() {
        for engine in pooled_engines() {
            probe(&Module::new(&engine, PROBE_MODULE).unwrap(), system::page_out).unwrap();
        }
    }

    #[test]
    fn the_pools_use_the_scan_where_the_kernel_has_it() {
        let expected = if system::has_page_scan() { Enabled::Auto } else { Enabled::No };
        for engine in pooled_engines().iter().skip(1) {
            assert_eq!(engine.get_pooling_config().unwrap().get_pagemap_scan(), expected);
        }
    }

    /// Swap space of the whole machine, for as long as this value lives.
    struct SwapFile(tempfile::NamedTempFile);

    impl SwapFile {
        fn new() -> Self {
            // The usual temporary directory may be a tmpfs, which cannot hold swap space.
            let file = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
            std::fs::write(file.path(), vec![0; 16 << 20]).unwrap();
            for program in ["mkswap", "swapon"] {
                let output = Command::new(program).arg(file.path()).output().unwrap();
                assert!(output.status.success(), "{program}: {output:?}");
            }
            Self(file)
        }
    }

    impl Drop for SwapFile {
        fn drop(&mut self) {
            drop(Command::new("swapoff").arg(self.0.path()).status());
        }
    }

    fn is_swapped_out(byte: &u8) -> bool {
        let page = std::ptr::from_ref(byte).addr() / rustix::param::page_size();
        let mut entry = [0; 8];
        File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut entry, page as u64 * 8).unwrap();
        u64::from_ne_bytes(entry) & (1 << 62) != 0
    }

    #[test]
    #[ignore = "needs root, to turn on swap space; .ci/run runs it"]
    fn pages_that_were_swapped_out_do_not_reach_the_next_instance() {
        let _swap = SwapFile::new();
        let swap_out = |memory: &mut [u8]| {
            // The kernel passes over a page that is still in the queue of another processor.
            for _ in 0..1000 {
                system::page_out(memory);
                if memory.iter().step_by(SPARSE).all(is_swapped_out) {
                    return;
                }
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            panic!("the kernel did not swap the pages out");
        };
        for engine in pooled_engines() {
            probe(&Module::new(&engine, PROBE_MODULE).unwrap(), swap_out).unwrap();
        }
    }
}
