//! The only signal of a container: the stop request. A shell can trap it; all other programs end immediately.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::reactor;
use crate::sys;

/// The exit code of a program that was ended by the stop request.
pub const TERMINATED: u8 = 143;

thread_local! {
    static TRAPPED: Cell<bool> = const { Cell::new(false) };
    static PENDING: Cell<bool> = const { Cell::new(false) };
    static WAKERS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Waits for the stop request, as long as the program runs. Commands beside the container's own program do not get it.
pub async fn watch() {
    if sys::container::own_number() != 1 {
        return;
    }
    reactor::wait(sys::stop_event()).await;
    if !TRAPPED.get() {
        sys::exit(TERMINATED);
    }
    raise();
}

/// Sets whether a shell handles the stop request.
pub fn trap(trapped: bool) {
    TRAPPED.set(trapped);
}

/// Simulates the stop request, for `kill`.
pub fn raise() {
    PENDING.set(true);
    WAKERS.take().into_iter().for_each(Waker::wake);
}

/// Takes a pending stop request.
pub fn take() -> bool {
    PENDING.take()
}

/// Waits until there is a stop request, without taking it.
pub async fn requested() {
    poll_fn(|cx| {
        if PENDING.get() {
            return Poll::Ready(());
        }
        WAKERS.with_borrow_mut(|wakers| wakers.push(cx.waker().clone()));
        Poll::Pending
    })
    .await;
}
