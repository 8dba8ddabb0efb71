//! Measures the CPU time of a piece of work. A thread's CPU clock takes a system call to read, which a short request
//! should not pay twice; the wall clock takes none, but goes on while the thread is preempted.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Work that took less wall time is charged that. Preemption rarely lasts so short.
const MAX_UNMEASURED: Duration = Duration::from_micros(50);
/// A reading of the CPU clock serves for so long. This is also the most by which preempted work is overcharged.
const READING_TTL: Duration = Duration::from_micros(250);

thread_local! {
    /// The thread's CPU time, and when it was read.
    static READING: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
}

fn read() -> (Duration, Instant) {
    let cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let reading = (cpu, Instant::now());
    READING.set(Some(reading));
    reading
}

/// Does `work`; returns its CPU time in nanoseconds, or a little more.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let now = Instant::now();
    let (before, begun) = match READING.get() {
        Some((cpu, at)) if now.duration_since(at) < READING_TTL => (cpu, now),
        _ => read(),
    };
    let done = work();
    let wall = begun.elapsed();
    let used = if wall < MAX_UNMEASURED { wall } else { wall.min(read().0.saturating_sub(before)) };
    (done, u64::try_from(used.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_charged_and_time_off_the_cpu_is_not() {
        let spin = |time| {
            let end = read().0 + time;
            while read().0 < end {}
        };
        let ((), worked) = measure(|| spin(Duration::from_millis(20)));
        assert!(worked >= 19_000_000, "{worked}");
        // Neither is what the thread did before.
        spin(Duration::from_millis(20));
        let ((), slept) = measure(|| std::thread::sleep(Duration::from_millis(50)));
        assert!(slept < 10_000_000, "{slept}");
    }
}
