//! Ctrl-C for a program that handles it itself, as the toolbox's shell does.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// How long a program may take to ask for the next Ctrl-C. After that it counts as stuck, and Ctrl-C ends it.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
enum State {
    /// The program has never asked for Ctrl-C.
    #[default]
    Unhandled,
    Awaited(CancellationToken),
    /// It was told of one at this time, and has not asked again.
    Delivered(Instant),
}

/// The interrupts of one program.
#[derive(Default)]
pub(crate) struct Interrupts(Mutex<State>);

impl Interrupts {
    /// A token that the next Ctrl-C cancels.
    pub(crate) fn next(&self) -> CancellationToken {
        let mut state = self.0.lock();
        // A shell within a shell asks too, and the outer one must still hear of it.
        let token =
            if let State::Awaited(token) = &*state { token.clone() } else { CancellationToken::new() };
        *state = State::Awaited(token.clone());
        token
    }

    /// Whether the program has been told of a Ctrl-C, and has not asked for the next one.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(*self.0.lock(), State::Delivered(_))
    }

    /// Tells the program of a Ctrl-C. Returns whether it handles that.
    pub(crate) fn deliver(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        match &*state {
            State::Unhandled => false,
            State::Delivered(time) => now.duration_since(*time) < PATIENCE,
            State::Awaited(token) => {
                token.cancel();
                *state = State::Delivered(now);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_keeps_asking_survives() {
        let (interrupts, now) = (Interrupts::default(), Instant::now());
        assert!(!interrupts.deliver(now));
        let token = interrupts.next();
        assert!(interrupts.deliver(now) && token.is_cancelled());
        assert!(interrupts.deliver(now + PATIENCE / 2), "a key that is held down repeats");
        assert!(!interrupts.deliver(now + PATIENCE));
    }
}
