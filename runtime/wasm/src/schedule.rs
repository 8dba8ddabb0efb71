//! Calls a component on a schedule, in UTC. Calls do not overlap: times that pass during one are left out.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::cron::{ScheduleError, SecondsSchedule};

use crate::container::failures::CallKind;
use crate::trigger::{Callee, Input, Outcome};

/// The longest sleep: timers do not notice that the clock is set, as it is after the start of a machine without one.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Why a cron expression cannot be followed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CronError {
    #[error(transparent)]
    Syntax(#[from] ScheduleError),
    #[error("no date matches it")]
    NeverDue,
}

/// What to do now.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Call,
    /// Sleep so long, towards this time.
    Sleep(Duration, Timestamp),
}

/// Reads an expression that has a time to come.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn parse(expression: &str) -> Result<SecondsSchedule, CronError> {
    let schedule = SecondsSchedule::parse(expression)?;
    schedule.next(Timestamp::now()).ok_or(CronError::NeverDue)?;
    Ok(schedule)
}

/// Follows the schedule until the container is asked to stop.
pub(crate) async fn run(callee: Arc<Callee>, schedule: SecondsSchedule) {
    let container = &callee.component.container;
    let stop = &container.stop;
    let mut due = None;
    while !stop.is_cancelled() {
        let now = Timestamp::now();
        match step(&schedule, due.take(), now) {
            Step::Call => {
                let input = Input::Cron(now.as_second().try_into().unwrap_or(0));
                match Box::pin(callee.call(input)).await {
                    Outcome::Handled => container.record_success(CallKind::Schedule),
                    Outcome::Failed => container.record_failure(CallKind::Schedule),
                    Outcome::Rejected | Outcome::NoRoom => {}
                }
            }
            Step::Sleep(pause, until) => {
                due = Some(until);
                stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            }
        }
    }
}

fn step(schedule: &SecondsSchedule, due: Option<Timestamp>, now: Timestamp) -> Step {
    let due = schedule.due(due, now).unwrap_or(Timestamp::MAX);
    if due <= now {
        Step::Call
    } else {
        Step::Sleep(due.duration_since(now).unsigned_abs().min(MAX_SLEEP), due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_follows_a_clock_that_is_set() {
        let at = |time: &str| format!("2026-01-01T{time}Z").parse::<Timestamp>().unwrap();
        let sleep = |seconds, until| Step::Sleep(Duration::from_secs(seconds), at(until));
        for (expression, due, now, expected) in [
            ("30 0 * * * *", None, "05:00:20", sleep(10, "05:00:30")),
            ("30 0 * * * *", Some("05:00:30"), "05:00:30", Step::Call),
            ("30 0 * * * *", None, "05:00:30", sleep(60, "06:00:30")),
            ("30 0 * * * *", Some("05:00:30"), "09:10:00", Step::Call),
            ("30 0 * * * *", Some("05:00:30"), "01:00:25", sleep(5, "01:00:30")),
            ("@every 90s", Some("05:01:30"), "05:01:00", sleep(30, "05:01:30")),
        ] {
            assert_eq!(
                step(&parse(expression).unwrap(), due.map(at), at(now)),
                expected,
                "{expression} at {now}"
            );
        }
        assert_eq!(parse("0 0 0 30 2 *").unwrap_err().to_string(), "no date matches it");
    }
}
