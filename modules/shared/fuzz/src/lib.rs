//! Runs a test of a guest's parser on mutations of valid inputs. Only tests may depend on it, since it sets the allocator.
//!
//! `FUZZ_SEED` selects the mutations (default 1). With `FUZZ_SECONDS` each test runs for so long, instead of for its few
//! cases.

#[path = "../../../../runtime/fuzz/tests/fuzz/allocator.rs"]
mod allocator;
mod random;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

pub use self::random::Random;

/// Calls `check` with each seed, and then with `cases` mutations of them. A failure shows its input.
pub fn run(seeds: &[impl AsRef<[u8]>], cases: usize, mut check: impl FnMut(&[u8], &mut Random)) {
    let seeds: Vec<_> = seeds.iter().map(AsRef::as_ref).collect();
    let seed = setting("FUZZ_SEED").unwrap_or(1);
    let end = setting("FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let mut random = Random::new(seed);
    for case in (0..).take_while(|case| end.map_or(*case < seeds.len() + cases, |end| Instant::now() < end)) {
        let input = seeds.get(case).map_or_else(|| random.mutate(&seeds), |seed| seed.to_vec());
        let outcome = catch_unwind(AssertUnwindSafe(|| check(&input, &mut random)));
        assert!(outcome.is_ok(), "case {case} of FUZZ_SEED={seed} has failed: b\"{}\"", input.escape_ascii());
    }
}

/// Fails if `work` holds more than so many bytes at once.
pub fn within_memory(max_bytes: usize, work: impl FnOnce()) {
    let peak = allocator::peak(work);
    assert!(peak <= max_bytes, "{peak} bytes were held, of {max_bytes} that are allowed");
}

fn setting(name: &str) -> Option<u64> {
    let number = std::env::var(name).ok()?.parse().ok();
    assert!(number.is_some(), "{name} must be a number");
    number
}
