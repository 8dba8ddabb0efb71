//! The `sampan` binary.

/// API objects are many small allocations: glibc's allocator takes a fifth of a write's time for them, and musl's more.
#[global_allocator]
static ALLOCATOR: sampan::CountingAllocator<mimalloc::MiMalloc> =
    sampan::CountingAllocator(mimalloc::MiMalloc);

fn main() -> std::process::ExitCode {
    sampan::standalone_main()
}
