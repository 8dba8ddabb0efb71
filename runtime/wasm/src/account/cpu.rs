//! CPU time of containers: metering, `limits.cpu`, and fair shares without a limit.
//!
//! A guest yields every [`sampan_engine::engine::FUEL_YIELD_INTERVAL`] units of fuel; fuel says nothing
//! about time, so the CPU time of each poll of the guest's future is measured
//! ([`CpuMetered`]) and charged to the container's [`CpuAccount`]:
//!
//! - with a limit, the account is a token bucket in nanoseconds of CPU: once it is in debt,
//!   the guest sleeps until the debt is repaid;
//! - in any case the guests take turns by weight (deficit round robin, see [`FairScheduler`]), so that a
//!   hundred busy guests share the threads in proportion to their CPU requests.
//!
//! A turn lasts up to 2 ms, over many yields, because giving up the thread is costly.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::{ContainerResources, CpuThrottling};

use super::Account;
use super::cpu_clock;
use super::throttling::Throttling;

/// How much unused CPU time a limited container may use later, as wall time at its rate.
const BURST: Duration = Duration::from_millis(20);
/// The longest sleep at a time, so that a raised limit soon takes effect.
const MAX_SLEEP: Duration = Duration::from_millis(200);
/// The CPU time of one full turn. A busy guest keeps its thread for so long: giving it up wakes other threads, which
/// takes as long as the guest runs between two yields.
const TIME_SLICE: i64 = 2_000_000;
/// A guest whose poll took more CPU time than this (in nanoseconds) was interrupted by a yield.
const BUSY_POLL_NANOS: u64 = 20_000;
/// How long a container counts as running after its last turn.
const ACTIVE_WINDOW: Duration = Duration::from_millis(50);
/// The weight of a container without a CPU request, in thousandths of a core.
const MIN_WEIGHT: u64 = 2;

thread_local! {
    /// When the turn of the guest that runs on this thread is over.
    static TURN_ENDS: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Gives up the thread if the guest's turn is over. It is for host calls that take time without waiting, and burn no fuel.
pub(crate) async fn yield_if_due() {
    if is_turn_over() {
        tokio::task::yield_now().await;
    }
}

/// It is never inlined, because its caller's stack moves between threads.
#[inline(never)]
fn is_turn_over() -> bool {
    TURN_ENDS.get().is_some_and(|end| end <= Instant::now())
}

/// A token bucket of CPU nanoseconds. Pure: the time is an argument, in nanoseconds since some start.
#[derive(Debug)]
struct TokenBucket {
    tokens: i64,
    last: u64,
}

impl TokenBucket {
    /// Charges `used` at time `now` under a limit of `millis` thousandths of a core; if the account is then in
    /// debt, returns the time until the debt is repaid.
    fn charge(&mut self, used: u64, now: u64, millis: u64) -> Option<Duration> {
        let millis = i64::try_from(millis.max(1)).unwrap_or(i64::MAX);
        let elapsed = i64::try_from(now.saturating_sub(self.last)).unwrap_or(i64::MAX);
        self.last = self.last.max(now);
        let burst = i64::try_from(BURST.as_nanos()).unwrap_or(i64::MAX).saturating_mul(millis) / 1000;
        let earned = elapsed.saturating_mul(millis) / 1000;
        self.tokens = self.tokens.saturating_add(earned).min(burst);
        self.tokens = self.tokens.saturating_sub(i64::try_from(used).unwrap_or(i64::MAX));
        let debt = u64::try_from(self.tokens.checked_neg()?).ok().filter(|debt| *debt > 0)?;
        Some(Duration::from_nanos(debt.saturating_mul(1000) / u64::try_from(millis).unwrap_or(1)))
    }
}

/// The CPU account of a container: its usage and its limit.
#[derive(Debug)]
pub(crate) struct CpuAccount {
    used: AtomicU64,
    /// The limit in thousandths of a core; 0 means no limit.
    limit_millis: AtomicU64,
    weight: AtomicU64,
    bucket: Mutex<TokenBucket>,
    throttling: Mutex<Throttling>,
    scheduler: Arc<FairScheduler>,
}

impl CpuAccount {
    /// An account with the limit and weight of `resources`, scheduled by `scheduler`.
    #[must_use]
    pub(crate) fn new(resources: &ContainerResources, scheduler: Arc<FairScheduler>) -> Self {
        let account = Self {
            used: AtomicU64::new(0),
            limit_millis: AtomicU64::new(0),
            weight: AtomicU64::new(MIN_WEIGHT),
            bucket: Mutex::new(TokenBucket { tokens: 0, last: scheduler.now() }),
            throttling: Mutex::default(),
            scheduler,
        };
        account.set(resources);
        account
    }

    /// Changes limit and weight; running guests notice within a fifth of a second.
    pub(super) fn set(&self, resources: &ContainerResources) {
        self.limit_millis.store(resources.cpu_limit_millis.unwrap_or(0), Relaxed);
        let weight = resources.cpu_request_millis.or(resources.cpu_limit_millis).unwrap_or(0);
        self.weight.store(weight.max(MIN_WEIGHT), Relaxed);
    }

    /// CPU time used so far, in nanoseconds.
    #[must_use]
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// The effect of its limit so far; `None` if it has never run under one.
    #[must_use]
    pub(crate) fn throttling(&self) -> Option<CpuThrottling> {
        let counters = self.throttling.lock().counters;
        if counters.periods == 0 {
            return None;
        }
        Some(counters)
    }

    /// The time until the container may run again under its limit; `None` if it may now.
    pub(crate) fn debt(&self) -> Option<Duration> {
        self.charge(0)
    }

    fn charge(&self, used: u64) -> Option<Duration> {
        self.used.fetch_add(used, Relaxed);
        let limit = self.limit_millis.load(Relaxed);
        if limit == 0 {
            return None;
        }
        let now = self.scheduler.now();
        let debt = self.bucket.lock().charge(used, now, limit);
        self.throttling.lock().record(now, debt);
        debt
    }
}

/// Schedules the guests that run on the same threads by weight (deficit round robin).
///
/// The threads' run queue is the round. At each visit a guest is credited a turn multiplied by the
/// ratio of its weight to the greatest weight that ran recently, and it runs if it is not in
/// debt. A single guest has the greatest weight, so it runs at each visit.
#[derive(Debug)]
pub(crate) struct FairScheduler {
    start: Instant,
    greatest: Mutex<GreatestWeights>,
}

/// The greatest weights that ran in the current [`ACTIVE_WINDOW`] and in the one before it.
#[derive(Debug, Default)]
struct GreatestWeights {
    /// The number of the current window.
    window: u64,
    current: u64,
    previous: u64,
}

impl Default for FairScheduler {
    fn default() -> Self {
        Self { start: Instant::now(), greatest: Mutex::default() }
    }
}

impl FairScheduler {
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Records that a guest of `weight` wants to run; returns the greatest weight that ran recently.
    fn visit(&self, weight: u64) -> u64 {
        let window = self.now() / u64::try_from(ACTIVE_WINDOW.as_nanos()).unwrap_or(1);
        let mut greatest = self.greatest.lock();
        if window != greatest.window {
            greatest.previous = if window == greatest.window + 1 { greatest.current } else { 0 };
            greatest.current = 0;
            greatest.window = window;
        }
        greatest.current = greatest.current.max(weight);
        greatest.current.max(greatest.previous)
    }
}

/// A guest's credit in the round, in nanoseconds.
#[derive(Debug, Default)]
struct Deficit(i64);

impl Deficit {
    /// Whether the guest runs at this visit.
    fn visit(&mut self, weight: u64, greatest: u64) -> bool {
        let share = i64::try_from(weight).unwrap_or(i64::MAX).saturating_mul(TIME_SLICE)
            / i64::try_from(greatest.max(1)).unwrap_or(i64::MAX);
        self.0 = self.0.saturating_add(share.max(1)).min(TIME_SLICE);
        self.0 >= 0
    }

    fn charge(&mut self, used: u64) {
        self.0 = self.0.saturating_sub(i64::try_from(used).unwrap_or(i64::MAX)).max(-16 * TIME_SLICE);
    }
}

/// A guest's future: its CPU time is measured and limited, and its container is charged for what it allocates.
pub(crate) struct CpuMetered<F> {
    inner: Pin<Box<F>>,
    sleep: Option<Pin<Box<tokio::time::Sleep>>>,
    account: Arc<Account>,
    deficit: Deficit,
    /// Whether the guest yielded because its time was over, not because it waits for something.
    busy: bool,
}

impl<F: Future> CpuMetered<F> {
    /// Measures `inner` and charges `account`.
    pub(crate) fn new(inner: F, account: &Arc<Account>) -> Self {
        Self {
            inner: Box::pin(inner),
            sleep: None,
            account: account.clone(),
            deficit: Deficit::default(),
            busy: false,
        }
    }

    fn has_turn(&mut self) -> bool {
        if !self.busy {
            return true;
        }
        let weight = self.account.cpu.weight.load(Relaxed);
        self.deficit.visit(weight, self.account.cpu.scheduler.visit(weight))
    }

    /// Polls the guest until it waits for something, or its turn is over.
    fn take_turn(&mut self, cx: &mut Context<'_>) -> Poll<F::Output> {
        let account = &self.account;
        let begun = Instant::now();
        let mut before = 0;
        let outer = TURN_ENDS.replace(Some(begun + Duration::from_nanos(TIME_SLICE.unsigned_abs())));
        loop {
            let polled = account.owner().run(|| self.inner.as_mut().poll(cx));
            let elapsed = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
            let ran = elapsed - before;
            before = elapsed;
            account.node().record_cpu_time(ran);
            // Polling a guest that waits does no harm, and is over at once.
            if polled.is_ready()
                || ran < BUSY_POLL_NANOS / 2
                || elapsed >= TIME_SLICE.unsigned_abs()
                || account.is_killed()
            {
                TURN_ENDS.set(outer);
                return polled;
            }
        }
    }

    /// Sleeps until a debt is repaid. The timer is registered here, so that other wake-ups of the guest
    /// do not end the sleep.
    fn sleep_for_debt(&mut self, debt: Duration, cx: &mut Context<'_>) {
        let mut sleep = Box::pin(tokio::time::sleep(debt.min(MAX_SLEEP)));
        if sleep.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        } else {
            self.sleep = Some(sleep);
        }
    }
}

impl<F: Future> Future for CpuMetered<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let me = self.get_mut();
        if let Some(sleep) = me.sleep.as_mut() {
            ready!(sleep.as_mut().poll(cx));
            me.sleep = None;
        }
        if !me.has_turn() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let (polled, used) = cpu_clock::measure(|| me.take_turn(cx));
        let debt = me.account.cpu.charge(used);
        if polled.is_pending() {
            // A poll of this length ended at a yield point or close to one: the guest is busy.
            me.busy = used > BUSY_POLL_NANOS;
            me.deficit.charge(used);
            if let Some(debt) = debt {
                me.sleep_for_debt(debt, cx);
            }
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a busy loop of `slice` ns turns for `wall` ns under the bucket; returns the CPU time used.
    fn busy(millis: u64, slice: u64, wall: u64) -> u64 {
        let mut bucket = TokenBucket { tokens: 0, last: 0 };
        let mut now = 0;
        let mut used = 0;
        while now < wall {
            now += slice;
            used += slice;
            if let Some(sleep) = bucket.charge(slice, now, millis) {
                // Timers fire late, never early.
                now += u64::try_from(sleep.as_nanos()).unwrap() + 900_000;
            }
        }
        used
    }

    #[test]
    fn a_busy_loop_gets_its_limit_and_no_more() {
        for (millis, slice) in [(10, 50_000), (100, 50_000), (100, 2_000_000), (500, 300_000), (900, 50_000)]
        {
            let wall = 10_000_000_000;
            let used = busy(millis, slice, wall);
            let allowed = wall * millis / 1000;
            assert!(used <= allowed + 20_000_000 + 2 * slice, "{millis}m used {used} of {allowed}");
            assert!(used >= allowed * 95 / 100, "{millis}m used only {used} of {allowed}");
        }
    }

    #[test]
    fn idle_time_is_saved_up_only_as_far_as_the_burst() {
        let mut bucket = TokenBucket { tokens: 0, last: 0 };
        assert_eq!(bucket.charge(0, 3_600_000_000_000, 500), None);
        assert_eq!(bucket.tokens, 10_000_000);
    }

    #[test]
    fn cpu_time_is_shared_by_weight() {
        let mut light = Deficit::default();
        let mut heavy = Deficit::default();
        let mut ran = [0_u64; 2];
        for _ in 0..10_000 {
            for (index, (deficit, weight)) in [(&mut light, 100), (&mut heavy, 400)].into_iter().enumerate() {
                if deficit.visit(weight, 400) {
                    deficit.charge(TIME_SLICE.unsigned_abs());
                    ran[index] += 1;
                }
            }
        }
        let ratio = ran[1] as f64 / ran[0] as f64;
        assert!((3.9..4.1).contains(&ratio), "{ran:?}");
    }

    #[test]
    fn a_single_guest_runs_at_each_visit() {
        let scheduler = FairScheduler::default();
        let mut deficit = Deficit::default();
        for _ in 0..100 {
            assert!(deficit.visit(2, scheduler.visit(2)));
            deficit.charge(100_000);
        }
    }

    #[test]
    fn a_host_call_yields_only_when_its_turn_is_over() {
        let now = Instant::now();
        for (end, yields) in
            [(Some(now), true), (Some(now + Duration::from_secs(3600)), false), (None, false)]
        {
            TURN_ENDS.set(end);
            assert_eq!(futures::FutureExt::now_or_never(yield_if_due()).is_none(), yields);
        }
    }
}
