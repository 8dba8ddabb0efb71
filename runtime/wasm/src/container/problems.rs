//! The problems that a container's guests or the node report, and the pace at which the kubelet hears of their changes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sampan_cri::{ContainerEvent, Problem, ProblemCause};
use tokio::sync::broadcast;
use tokio::time::Instant;

use super::Container;

const MAX_PROBLEMS: usize = 16;
const MAX_REASON_CHARS: usize = 64;
const MAX_MESSAGE_BYTES: usize = 1024;
/// Each change is a write to the API, perhaps over a metered link. So after this many in quick succession, the kubelet
/// hears of one in each interval.
const BURST: u32 = 20;
const INTERVAL: Duration = Duration::from_secs(30);

/// See the module's description.
#[derive(Clone)]
pub(crate) struct Problems {
    state: Arc<Mutex<State>>,
    events: broadcast::Sender<ContainerEvent>,
}

#[derive(Default)]
struct State {
    /// What the guests say now, the oldest first.
    reported: Vec<Problem>,
    /// What the kubelet gets.
    published: Vec<Problem>,
    /// When the changes so far would all have been published at one in each interval.
    paid_until: Option<Instant>,
    is_scheduled: bool,
}

/// What must be done about a change.
#[derive(Debug, PartialEq, Eq)]
enum Publication {
    /// Nothing has changed, or a publication is scheduled.
    None,
    Done,
    Due(Instant),
}

impl State {
    fn report(&mut self, problem: Problem) {
        if let Some(known) = self.reported.iter_mut().find(|known| known.reason == problem.reason) {
            *known = problem;
        } else if self.reported.len() < MAX_PROBLEMS {
            self.reported.push(problem);
        } else if let Some(least) = self.reported.iter_mut().min_by_key(|known| known.cause)
            && least.cause < problem.cause
        {
            // A Release's verdict depends on the most severe cause, so that one is never left out.
            *least = problem;
        }
    }

    /// Publishes what has changed if the pace allows it.
    fn publish(&mut self, now: Instant) -> Publication {
        if self.is_scheduled || self.reported == self.published {
            return Publication::None;
        }
        let paid_until = self.paid_until.map_or(now, |until| until.max(now));
        let wait = (paid_until - now).saturating_sub(INTERVAL * (BURST - 1));
        if !wait.is_zero() {
            self.is_scheduled = true;
            return Publication::Due(now + wait);
        }
        self.paid_until = Some(paid_until + INTERVAL);
        self.published.clone_from(&self.reported);
        Publication::Done
    }
}

impl Problems {
    pub(crate) fn new(events: broadcast::Sender<ContainerEvent>) -> Self {
        Self { state: Arc::default(), events }
    }

    /// The problems for the kubelet.
    pub(crate) fn published(&self) -> Vec<Problem> {
        self.state.lock().published.clone()
    }

    fn publish(&self, container: &Container) {
        let mut publication = self.state.lock().publish(Instant::now());
        if publication == Publication::None {
            return;
        }
        let state = self.state.clone();
        let events = self.events.clone();
        let pod = container.record().pod().clone();
        sampan_util::spawn(async move {
            while let Publication::Due(at) = publication {
                tokio::time::sleep_until(at).await;
                let mut state = state.lock();
                state.is_scheduled = false;
                publication = state.publish(Instant::now());
            }
            // This fails if no receiver exists.
            let _ = events.send(ContainerEvent::Readiness { pod });
        });
    }
}

impl Container {
    /// Begins a problem, or replaces the one with this reason.
    pub(crate) fn report_problem(&self, reason: &str, cause: ProblemCause, message: &str) {
        let problem = Problem { reason: one_word(reason), cause, message: one_line(message) };
        self.problems.state.lock().report(problem);
        self.problems.publish(self);
    }

    /// Ends the problem with this reason, if there is one.
    pub(crate) fn clear_problem(&self, reason: &str) {
        let reason = one_word(reason);
        self.problems.state.lock().reported.retain(|problem| problem.reason != reason);
        self.problems.publish(self);
    }
}

/// A guest's reason, as conditions, events and the columns of `get` can have it.
fn one_word(reason: &str) -> String {
    let word: String = reason.chars().filter(char::is_ascii_alphanumeric).take(MAX_REASON_CHARS).collect();
    if word.is_empty() { "Problem".to_owned() } else { word }
}

/// The beginning of a guest's text, without the control characters that a terminal would obey.
pub(crate) fn one_line(text: &str) -> String {
    let beginning = text.get(..text.floor_char_boundary(MAX_MESSAGE_BYTES)).unwrap_or_default();
    beginning.trim().replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(reason: impl ToString, cause: ProblemCause) -> Problem {
        Problem { reason: reason.to_string(), cause, message: String::new() }
    }

    #[test]
    fn a_flood_of_changes_is_published_at_a_pace() {
        let mut state = State::default();
        let start = Instant::now();
        let mut change = |number: u32, now| {
            state.report(Problem { message: number.to_string(), ..problem("Full", ProblemCause::Other) });
            state.publish(now)
        };
        for number in 0..BURST {
            assert_eq!(change(number, start), Publication::Done);
            assert_eq!(change(number, start), Publication::None);
        }
        assert_eq!(change(100, start), Publication::Due(start + INTERVAL));
        assert_eq!(change(101, start), Publication::None);
        assert_eq!(state.published[0].message, "19");
        state.is_scheduled = false;
        assert_eq!(state.publish(start + INTERVAL), Publication::Done);
        assert_eq!(state.published[0].message, "101");
    }

    #[test]
    fn a_full_list_takes_only_a_more_severe_problem() {
        let mut state = State::default();
        for number in 0..=MAX_PROBLEMS {
            state.report(problem(number, ProblemCause::Other));
        }
        state.report(problem("Typo", ProblemCause::Settings));
        let reasons: Vec<_> = state.reported.iter().map(|problem| problem.reason.as_str()).collect();
        assert_eq!((reasons.len(), reasons[0], reasons[15]), (16, "Typo", "15"));
    }

    #[test]
    fn a_guests_text_becomes_a_word_and_a_line() {
        assert_eq!([one_word("Log is-full\n"), one_word("ü")], ["Logisfull", "Problem"]);
        assert_eq!(one_line("a\n\u{1b}[2Jb\n"), "a  [2Jb");
        assert_eq!(one_line(&"€".repeat(1000)).len(), 1023);
    }
}
