//! The timer with which a connection of HTTP/1.1 limits the time for each request's headers.
//!
//! hyper asks for a new sleep for each request, and has only one at a time. Registering and cancelling it would take a lock
//! that all of a runtime's threads share, whereas moving a deadline to a later time takes none.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;

/// See the module's description.
#[derive(Clone, Default)]
pub(crate) struct HeadTimer(Arc<Mutex<Option<Pin<Box<tokio::time::Sleep>>>>>);

struct HeadSleep {
    timer: HeadTimer,
    deadline: tokio::time::Instant,
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeadSleep { timer: self.clone(), deadline: deadline.into() })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

impl Sleep for HeadSleep {}

impl Future for HeadSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.timer.0.lock();
        let sleep = shared.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(self.deadline)));
        if sleep.deadline() != self.deadline {
            sleep.as_mut().reset(self.deadline);
        }
        sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_sleep_takes_its_whole_time_whether_or_not_the_previous_deadline_has_passed() {
        let (timer, timeout) = (HeadTimer::default(), Duration::from_secs(10));
        for pause in [timeout / 2, timeout * 2] {
            assert!(timer.sleep(timeout).now_or_never().is_none());
            tokio::time::sleep(pause).await;
            let begun = timer.now();
            timer.sleep(timeout).await;
            assert_eq!((timer.now() - begun).as_secs(), 10);
        }
    }
}
