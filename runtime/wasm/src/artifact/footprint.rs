//! The memory of the compiler's process: how much a module needs, how much the machine can spare, and the thread that
//! ends the process before it takes more.
//!
//! A resource limit would not do: it counts what the allocator has mapped, which is many times what it uses.

use std::io::{self, Write as _};
use std::time::Duration;

use sampan_resources::{Memory, anonymous_memory};
use wasmparser::{Parser, Payload};

use crate::engine::Tier;

/// Exit code: the compiler needs more memory; standard error has the estimate in bytes.
pub(super) const EXHAUSTED: u8 = 66;
/// The least and the most time between two measurements, in nanoseconds. In between, it is the time in which the
/// compiler could use up its room at a byte a nanosecond.
const INTERVAL: (u64, u64) = (5_000_000, 200_000_000);

/// The bytes that a compiler may take beyond what is in use now. It leaves more than the default threshold of
/// eviction, so that no pod is evicted for it.
pub(super) fn spare() -> u64 {
    match sampan_resources::memory() {
        Memory { total: 0, .. } => u64::MAX,
        Memory { total, available } => available.saturating_sub((total / 8).min(128 << 20)),
    }
}

/// About how many bytes compiling a module takes on one thread. The factors were measured with programs in Rust, and
/// with the interpreters of Python and JavaScript.
pub(super) fn estimate(module: &[u8], tier: Tier) -> u64 {
    let payloads = Parser::new(0).parse_all(module).map_while(Result::ok);
    let code: u64 = payloads
        .map(|payload| if let Payload::CodeSectionStart { size, .. } = payload { size.into() } else { 0 })
        .sum();
    let per_byte_of_code = if tier == Tier::Baseline { 16 } else { 24 };
    (8 << 20) + 2 * module.len() as u64 + per_byte_of_code * code
}

/// Ends this process, saying that it needs about `needed` bytes.
pub(super) fn give_up(needed: u64) -> ! {
    // This fails if the parent has ended.
    let _ = writeln!(io::stderr(), "{needed}");
    std::process::exit(EXHAUSTED.into())
}

/// From now on, ends this process if it has more than `limit` bytes, or if others need the machine's memory.
///
/// # Errors
/// When no thread can be started.
pub(super) fn enforce(limit: u64) -> io::Result<()> {
    let watch = move || {
        loop {
            let used = anonymous_memory(None);
            let room = limit.saturating_sub(used).min(spare());
            if room == 0 {
                give_up(used + used / 4);
            }
            std::thread::sleep(Duration::from_nanos(room.clamp(INTERVAL.0, INTERVAL.1)));
        }
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(watch).map(drop)
}
