//! When the next backup is due: pure, with both clocks as data.

use std::time::Duration;

use jiff::Timestamp;

use super::Schedule;

/// How often the wall clock is checked: it may be set at any time.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// After the first failure; doubled after each further one.
const BACK_OFF: Duration = Duration::from_secs(60);
const BACK_OFF_MOST: Duration = Duration::from_secs(3_600);

/// What has been done so far. `Duration`s are readings of the monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The times of the schedule up to this one are done with; unknown until a run has looked at
    /// what backups there are.
    pub(super) done_to: Option<Timestamp>,
    /// When the last attempt failed, and how many did in a row.
    failed: Option<(Duration, u32)>,
    succeeded: Option<Duration>,
}

/// What to do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// List the backups that there are.
    List,
    /// Make one.
    Run,
    /// Ask again after that time.
    Wait(Duration),
}

impl Progress {
    pub(super) fn fail(&mut self, at: Duration) {
        let failures = self.failed.map_or(0, |(_, failures)| failures);
        self.failed = Some((at, failures.saturating_add(1)));
    }

    /// The cause of the last failure is gone, so there is no need to wait.
    pub(super) fn recover(&mut self) {
        self.failed = None;
    }

    /// A backup was begun at `time` and is complete.
    pub(super) fn succeed(&mut self, time: Timestamp, at: Duration) {
        *self = Self { done_to: Some(time), failed: None, succeeded: Some(at) };
    }

    /// The newest backup that there is; none means that the first one is made at the next time.
    pub(super) fn record_newest(&mut self, newest: Option<Timestamp>, now: Timestamp) {
        self.done_to = Some(newest.unwrap_or(now));
        self.failed = None;
    }

    /// What to do now. Times that were missed are made up for by one backup. A clock that was set
    /// back does not keep backups waiting until it gets to where it was; one that jumps to and fro
    /// gives no more backups than twice what the schedule could.
    pub(super) fn step(&mut self, schedule: &Schedule, now: Timestamp, at: Duration) -> Step {
        let blocked = self.blocked_until(schedule).saturating_sub(at);
        let wait = |time: Duration| Step::Wait(time.min(CLOCK_CHECK_INTERVAL));
        let Some(done_to) = self.done_to else {
            return if blocked.is_zero() { Step::List } else { wait(blocked) };
        };
        let done_to = done_to.min(now);
        self.done_to = Some(done_to);
        let Some(due) = schedule.next(done_to) else { return Step::Wait(CLOCK_CHECK_INTERVAL) };
        // Rounded up, so that what is awaited has come.
        match Duration::try_from(due.duration_since(now)) {
            Ok(left) if !left.is_zero() => wait(left + Duration::from_millis(1)),
            _ if blocked.is_zero() => Step::Run,
            _ => wait(blocked),
        }
    }

    fn blocked_until(&self, schedule: &Schedule) -> Duration {
        let after_failure = self.failed.map(|(at, failures)| {
            at + sampan_util::backoff::exponential(BACK_OFF, BACK_OFF_MOST, failures.saturating_sub(1))
        });
        let after_success = self.succeeded.map(|at| at.saturating_add(schedule.closest() / 2));
        after_failure.max(after_success).unwrap_or_default()
    }
}

/// When to look whether an incomplete backup is worth repeating: soon at first, because nodes start within minutes of their server.
#[derive(Clone, Debug)]
pub(super) struct Repetitions {
    saved: Duration,
    checked: Duration,
    count: u32,
}

impl Repetitions {
    /// A part that fails although its node is there must not cost a backup at each look.
    const MAX_COUNT: u32 = 4;
    const MIN_PAUSE: Duration = Duration::from_secs(15);
    const MAX_PAUSE: Duration = Duration::from_secs(600);

    pub(super) fn new(at: Duration) -> Self {
        Self { saved: at, checked: at, count: 0 }
    }

    /// The time until the next look; `None` if it is due, and then it counts as done.
    pub(super) fn wait(&mut self, at: Duration) -> Option<Duration> {
        if self.count >= Self::MAX_COUNT {
            return Some(Duration::MAX);
        }
        let pause = (self.checked.saturating_sub(self.saved) / 4).clamp(Self::MIN_PAUSE, Self::MAX_PAUSE);
        let left = (self.checked + pause).saturating_sub(at);
        if !left.is_zero() {
            return Some(left);
        }
        self.checked = at;
        None
    }

    /// Counts a repetition.
    pub(super) fn count(&mut self) {
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn daily() -> Schedule {
        "@daily".parse().unwrap()
    }

    #[test]
    fn a_time_that_was_missed_is_made_up_for_once() {
        let mut progress = Progress::default();
        let now = time("2026-11-21T15:00:00Z");
        assert_eq!(progress.step(&daily(), now, seconds(5)), Step::List);
        progress.record_newest(Some(time("2026-11-01T00:00:01Z")), now);
        assert_eq!(progress.step(&daily(), now, seconds(5)), Step::Run, "twenty were missed");
        progress.succeed(now, seconds(6));
        assert_eq!(progress.step(&daily(), now, seconds(7)), Step::Wait(CLOCK_CHECK_INTERVAL));
    }

    #[test]
    fn with_no_backup_yet_the_first_is_made_at_the_next_time() {
        let mut progress = Progress::default();
        progress.record_newest(None, time("2026-11-21T23:59:50Z"));
        let step = progress.step(&daily(), time("2026-11-21T23:59:50Z"), seconds(0));
        assert_eq!(step, Step::Wait(seconds(10) + Duration::from_millis(1)));
        assert_eq!(progress.step(&daily(), time("2026-11-22T00:00:00.001Z"), seconds(10)), Step::Run);
    }

    #[test]
    fn failures_are_tried_again_ever_more_slowly_until_one_succeeds() {
        let mut progress = Progress::default();
        let now = time("2026-11-22T00:00:01Z");
        progress.record_newest(Some(time("2026-11-21T00:00:00Z")), now);
        let mut at = seconds(0);
        for expected in [60, 120, 240, 480, 960, 1_920, 3_600, 3_600] {
            assert_eq!(progress.step(&daily(), now, at), Step::Run);
            progress.fail(at);
            assert_eq!(progress.step(&daily(), now, at), Step::Wait(CLOCK_CHECK_INTERVAL));
            at += seconds(expected);
            let early = at - Duration::from_millis(1);
            assert_eq!(progress.step(&daily(), now, early), Step::Wait(Duration::from_millis(1)));
        }
        progress.succeed(now, at);
        assert_eq!(progress.failed, None);
        let mut unknown = Progress::default();
        unknown.fail(seconds(0));
        assert_eq!(unknown.step(&daily(), now, seconds(1)), Step::Wait(seconds(59)));
        assert_eq!(unknown.step(&daily(), now, seconds(60)), Step::List);
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_stop_backups() {
        let mut progress = Progress::default();
        progress.record_newest(Some(time("2099-01-01T00:00:00Z")), time("2026-11-21T12:00:00Z"));
        assert_eq!(
            progress.step(&daily(), time("2026-11-21T12:00:00Z"), seconds(0)),
            Step::Wait(CLOCK_CHECK_INTERVAL)
        );
        assert_eq!(progress.step(&daily(), time("2026-11-22T00:00:00Z"), seconds(1)), Step::Run);
    }

    #[test]
    fn a_clock_that_jumps_to_and_fro_makes_no_storm() {
        let mut progress = Progress::default();
        progress.record_newest(None, time("2026-11-21T12:00:00Z"));
        let mut runs = 0;
        // For a day the clock jumps between two years, each minute.
        for minute in 0..24 * 60 {
            let at = seconds(minute * 60);
            let now = time(if minute % 2 == 0 { "1970-01-01T00:00:30Z" } else { "2026-11-21T12:00:00Z" });
            if progress.step(&daily(), now, at) == Step::Run {
                runs += 1;
                progress.succeed(now, at);
            }
        }
        assert!((1..=2).contains(&runs), "{runs} backups");
    }

    #[test]
    fn irregular_schedules_get_each_of_their_times() {
        let schedule: Schedule = "0 1,2 * * *".parse().unwrap();
        let mut progress = Progress::default();
        let begin = time("2026-11-21T00:00:00Z");
        progress.record_newest(None, begin);
        let mut runs = Vec::new();
        for minute in 0..2 * 24 * 60 {
            let at = seconds(minute * 60);
            let now = begin + jiff::SignedDuration::try_from(at).unwrap();
            if progress.step(&schedule, now, at) == Step::Run {
                runs.push(minute / 60);
                progress.succeed(now, at);
            }
        }
        assert_eq!(runs, [1, 2, 25, 26]);
    }
}
