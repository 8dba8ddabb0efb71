//! Lets a burst of work through a few at a time.
//!
//! Work on files occupies a thread, and tokio starts a new one whenever all are busy. When a Job's pods are removed together,
//! their threads would cost a small machine more memory than the pods did.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::Semaphore;

const AT_ONCE: usize = 4;
/// Work that takes longer goes on without its turn, so that a mount or a runtime that hangs holds up no other pod.
const LONGEST_TURN: Duration = Duration::from_millis(250);

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(AT_ONCE))
    }
}

impl Turns {
    /// Waits for a turn, and does the work.
    pub(crate) async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        let turn = self.0.acquire().await;
        let mut work = pin!(work);
        if let Ok(result) = tokio::time::timeout(LONGEST_TURN, &mut work).await {
            return result;
        }
        drop(turn);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// After how many milliseconds each of nine pieces of work begins, if each takes this long.
    async fn beginnings(duration: Duration) -> Vec<u128> {
        let turns = Turns::default();
        let start = Instant::now();
        let work = || async {
            let begun = start.elapsed().as_millis();
            sleep(duration).await;
            begun
        };
        join_all((0..9).map(|_| turns.take(work()))).await
    }

    #[tokio::test(start_paused = true)]
    async fn four_run_at_a_time() {
        assert_eq!(beginnings(Duration::from_millis(10)).await, [0, 0, 0, 0, 10, 10, 10, 10, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_loses_its_turn_and_still_ends() {
        assert_eq!(beginnings(Duration::from_secs(3600)).await, [0, 0, 0, 0, 250, 250, 250, 250, 500]);
    }
}
