//! The wall clock of a simulation's thread, which follows the runtime's simulated time.
//!
//! The test binary defines `clock_gettime` itself, in the place of the C library's. Other threads get the kernel's clocks.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rustix::time::ClockId;
use tokio::time::Instant;

const TICK: Duration = Duration::from_millis(100);
const DAY: i64 = 86_400;

/// How many simulations have begun. Each gets a later day, because the process notices a clock that goes back.
static DAYS: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static WALL: Cell<Option<[i64; 2]>> = const { Cell::new(None) };
}

/// Sets this thread's wall clock to a midnight, and keeps it going. Returns that moment.
pub(super) fn start() -> Instant {
    let today = rustix::time::clock_gettime(ClockId::Realtime).tv_sec / DAY;
    let midnight = (today + 1 + DAYS.fetch_add(1, Ordering::Relaxed)) * DAY;
    let begun = Instant::now();
    WALL.set(Some([midnight, 0]));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(TICK).await;
            let elapsed = begun.elapsed();
            WALL.set(Some([midnight + elapsed.as_secs().cast_signed(), elapsed.subsec_nanos().into()]));
        }
    });
    begun
}

/// Prints a line of the story's timeline, which a test shows when it fails.
pub(super) fn note(what: &str) {
    println!("{} {what}", jiff::Timestamp::now().strftime("%M:%S%.1f"));
}

/// The C library's `clock_gettime`.
///
/// # Safety
/// As for the C function: `time` must be valid for a write.
#[allow(unsafe_code, reason = "takes the C library's place")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: i32, time: *mut [i64; 2]) -> i32 {
    let id = match clock {
        0 => ClockId::Realtime,
        2 => ClockId::ProcessCPUTime,
        3 => ClockId::ThreadCPUTime,
        7 => ClockId::Boottime,
        _ => ClockId::Monotonic,
    };
    let simulated = if id == ClockId::Realtime { WALL.try_with(Cell::get).ok().flatten() } else { None };
    let now = simulated.unwrap_or_else(|| {
        let now = rustix::time::clock_gettime(id);
        [now.tv_sec, now.tv_nsec]
    });
    // SAFETY: the caller's promise.
    unsafe { time.write(now) };
    0
}
