//! Lets a guest that makes blocking calls on files run on one of its container's [file threads](FileThreads) for a while.
//!
//! Handing a call to such a thread takes many times as long as a small write, and making it on a thread that guests share would
//! let a slow disk hold up other pods. So the first such call takes the guest along. During that *visit*, the guest makes its calls
//! in place. The visit ends when the guest waits for something else, or after a time slice. The container is charged for it like
//! for all work of these threads, so the guest's next turn comes that much later.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::cpu::{self, clock::nanos};
use super::{Account, FileThreads, Payer};

/// How long a container's end waits for its visits. They take longer only if the disk has stalled.
const END_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    static PLACE: Cell<Place> = const { Cell::new(Place::Fixed) };
}

/// Where the future is that this thread polls.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// It cannot move.
    Fixed,
    /// It is on a shared thread.
    Shared,
    /// The same, and it has a blocking call to make.
    Leaving,
    /// It is on a file thread.
    Visiting,
}

/// It is never inlined, because a guest's stack moves between threads.
#[inline(never)]
fn place() -> Place {
    PLACE.get()
}

#[inline(never)]
fn set_place(place: Place) -> Place {
    PLACE.replace(place)
}

/// Gives the thread its earlier place back when it is dropped, also after a panic.
struct PlaceGuard(Place);

impl Drop for PlaceGuard {
    fn drop(&mut self) {
        set_place(self.0);
    }
}

/// Whether the caller is on a file thread of its container.
pub(crate) fn is_visiting() -> bool {
    place() == Place::Visiting
}

impl FileThreads {
    /// Runs blocking work that ends as long as the node's own disk works. If the caller [may visit](visiting), it does.
    pub(crate) async fn run_in_place<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        std::future::poll_fn(|cx| {
            let may_leave = match place() {
                Place::Fixed | Place::Visiting => false,
                // Visits have no turns, so many at a time would take other pods' shares of the CPU.
                Place::Shared => self.visits().is_empty(),
                Place::Leaving => true,
            };
            if !may_leave {
                return Poll::Ready(());
            }
            set_place(Place::Leaving);
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        if !is_visiting() {
            return self.run(work).await;
        }
        let result = work();
        cpu::yield_if_due().await;
        result
    }
}

/// Runs a guest that may visit its file threads. It must do one thing at a time, as a blocking call holds up all of it. If this
/// future is dropped during a visit, the guest is dropped at that visit's end.
pub(crate) async fn visiting<T: Send + 'static>(guest: BoxFuture<'static, T>, account: &Account) -> T {
    with_visits(guest, &account.threads, |took| account.node().record_cpu_time(nanos(took))).await
}

/// `record` gets the length of each visit.
async fn with_visits<T: Send + 'static>(
    mut guest: BoxFuture<'static, T>,
    threads: &FileThreads,
    record: impl Fn(Duration),
) -> T {
    loop {
        let until_leaving = std::future::poll_fn(|cx| {
            let _place = PlaceGuard(set_place(Place::Shared));
            match guest.as_mut().poll(cx) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending if place() == Place::Leaving => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            }
        });
        if let Some(output) = until_leaving.await {
            return output;
        }
        let visitor = Visitor(Arc::new(Mutex::new(guest)));
        let began = Instant::now();
        let visited = Box::pin(visitor.visit(threads)).await;
        record(began.elapsed());
        match visited {
            Ok(Poll::Ready(output)) => return output,
            Ok(Poll::Pending) => guest = visitor.take(),
            // If the guest has panicked, this passes the panic on.
            Err(_) => return visitor.take().await,
        }
    }
}

/// A guest that a file thread may take. Dropping this drops the guest, unless it runs there.
struct Visitor<T: 'static>(Arc<Mutex<BoxFuture<'static, T>>>);

impl<T: Send> Visitor<T> {
    async fn visit(&self, threads: &FileThreads) -> io::Result<Poll<T>> {
        let guest = self.0.clone();
        let runtime = tokio::runtime::Handle::current();
        let waited = cpu::time_waited();
        let ran = cpu::time_ran();
        let payer = Payer::current();
        let counted = threads.visits().token();
        let visit = move || {
            let _counted = counted;
            // The guest's sockets, timers and tasks stay with the runtime from which it has come.
            let _runtime = runtime.enter();
            let _place = PlaceGuard(set_place(Place::Visiting));
            let began = Instant::now();
            let polled =
                payer.run(|| cpu::outside_of_turns(waited, ran, |ends| poll_until(&mut guest.lock(), ends)));
            drop(guest);
            Ok((polled, began.elapsed()))
        };
        let (polled, took) = threads.run(visit).await?;
        cpu::add_time_ran(took);
        Ok(polled)
    }

    fn take(&self) -> BoxFuture<'static, T> {
        std::mem::replace(&mut self.0.lock(), Box::pin(std::future::pending()))
    }
}

impl<T> Drop for Visitor<T> {
    fn drop(&mut self) {
        if let Some(mut guest) = self.0.try_lock() {
            *guest = Box::pin(std::future::poll_fn(|_| Poll::Pending));
        }
    }
}

/// Notes that a guest can go on.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// Polls a guest until it waits, or the time is over. No wake-up is lost, because its task polls it again afterwards.
fn poll_until<T>(guest: &mut BoxFuture<'static, T>, ends: Instant) -> Poll<T> {
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    loop {
        let polled = guest.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_ready() || !woken.0.swap(false, SeqCst) || Instant::now() >= ends {
            return polled;
        }
    }
}

impl FileThreads {
    /// Waits for the guests that were ended during a visit, so that they have let go of their files and ports.
    pub(crate) async fn await_visits(&self) {
        self.visits().close();
        if tokio::time::timeout(END_TIMEOUT, self.visits().wait()).await.is_err() {
            tracing::warn!("a guest of a container that has ended still waits for the node's disk");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::current;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_guest_makes_its_calls_in_place_and_returns_to_wait() {
        let threads = FileThreads::new().unwrap();
        let own = threads.clone();
        let guest = async move {
            let is_in_place = own.run_in_place(|| Ok(is_visiting())).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            (is_in_place, current().id())
        };
        assert_eq!(with_visits(guest.boxed(), &threads, |_| {}).await, (true, current().id()));
        assert!(
            !threads.run_in_place(|| Ok(is_visiting())).await.unwrap(),
            "other callers stay where they are"
        );
    }

    #[tokio::test]
    async fn a_stalled_call_blocks_no_shared_thread_and_its_ended_guest_goes_no_further() {
        let threads = FileThreads::new().unwrap();
        let own = threads.clone();
        let (begin, begun) = tokio::sync::oneshot::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (went_on, outcome) = tokio::sync::oneshot::channel();
        let guest = async move {
            own.run_in_place(move || Ok((begin.send(()), released.recv()))).await.map(drop).unwrap();
            went_on.send(()).unwrap();
        };
        // This test's runtime has one thread.
        tokio::select! {
            () = with_visits(guest.boxed(), &threads, |_| {}) => panic!("the call has returned"),
            _ = begun => {}
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(threads.await_visits().now_or_never().is_none());
        drop(release);
        assert!(outcome.await.is_err());
    }
}
