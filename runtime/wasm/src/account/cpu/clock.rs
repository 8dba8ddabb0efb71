//! Measures the CPU time of pieces of work, in nanoseconds. A thread's CPU clock takes a system call to read, which a short
//! request should not pay twice; the wall clock takes none, but goes on while the thread is preempted.
//!
//! Waking a thread often takes longer than the work for which it is woken. So a piece of work is also charged for what the
//! thread has used since the previous one. No time is charged twice, even if measurements are nested.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Work that took less wall time is charged that. The next reading of the CPU clock corrects the error.
const MAX_UNMEASURED: Duration = Duration::from_micros(100);
/// A reading of the CPU clock serves for so long. This is also the most that work is charged for what came before it.
const READING_TTL: Duration = Duration::from_micros(250);

thread_local! {
    /// The thread's CPU time up to which work has been charged.
    static CHARGED: Cell<u64> = const { Cell::new(0) };
    /// When the thread's CPU clock was last read.
    static READ_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The measurement of one piece of work, on one thread.
#[derive(Clone, Copy)]
pub(super) struct Stopwatch {
    pub started: Instant,
    /// The thread's CPU time at the start, as far as it is known.
    cpu_time: u64,
}

impl Stopwatch {
    #[inline(never)]
    pub(super) fn start() -> Self {
        let started = Instant::now();
        if READ_AT.get().is_some_and(|at| started.duration_since(at) < READING_TTL) {
            return Self { started, cpu_time: CHARGED.get() };
        }
        let cpu_time = read(started);
        charge_up_to(cpu_time.saturating_sub(nanos(READING_TTL)));
        Self { started, cpu_time }
    }

    /// For how long since the start the thread has not run.
    #[inline(never)]
    pub(super) fn time_off_cpu(&self) -> Duration {
        let used = Duration::from_nanos(thread_cpu_time().saturating_sub(self.cpu_time));
        self.started.elapsed().saturating_sub(used)
    }

    /// Returns the CPU time to charge, and the present time.
    #[inline(never)]
    pub(super) fn stop(&self) -> (u64, Instant) {
        let now = Instant::now();
        let wall = now.duration_since(self.started);
        let cpu_time = if wall < MAX_UNMEASURED { self.cpu_time + nanos(wall) } else { read(now) };
        (charge_up_to(cpu_time), now)
    }
}

/// All of this thread's CPU time that has not been charged yet, for a thread that works for only one container.
pub(in crate::account) fn take_uncharged() -> u64 {
    charge_up_to(read(Instant::now()))
}

pub(in crate::account) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn read(now: Instant) -> u64 {
    READ_AT.set(Some(now));
    thread_cpu_time()
}

fn thread_cpu_time() -> u64 {
    nanos(Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default())
}

fn charge_up_to(cpu_time: u64) -> u64 {
    let uncharged = cpu_time.saturating_sub(CHARGED.get());
    CHARGED.set(CHARGED.get() + uncharged);
    uncharged
}

/// Uses so much CPU time.
#[cfg(test)]
pub(in crate::account) fn spin(time: Duration) {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let end = cpu_time() + time;
    while cpu_time() < end {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_charged_once_and_time_off_the_cpu_is_not() {
        // Of what the thread did before, only as much counts as waking it may take.
        spin(Duration::from_millis(20));
        let outer = Stopwatch::start();
        let inner = Stopwatch::start();
        spin(Duration::from_millis(20));
        let (worked, _) = inner.stop();
        assert!((20_000_000..30_000_000).contains(&worked), "{worked}");
        std::thread::sleep(Duration::from_millis(50));
        let (slept, _) = outer.stop();
        assert!(slept < 10_000_000, "{slept}");
    }
}
