//! An executor with one thread for all tasks: both ends of a pipe, background jobs, the shell itself.
//! Tasks wait for events of the host; when all of them wait, the program waits too.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_executor::{LocalPool, LocalSpawner};
use futures_util::future::{Either, RemoteHandle, select};
use futures_util::task::{LocalSpawnExt as _, SpawnError};

use crate::sys;

/// A waiting task.
struct Waiting {
    /// The event; `None`: the task only lets the others run.
    event: Option<sys::Event>,
    waker: Waker,
    happened: Rc<Cell<bool>>,
}

thread_local! {
    static WAITING: RefCell<Vec<Waiting>> = const { RefCell::new(Vec::new()) };
    static SPAWNER: RefCell<Option<LocalSpawner>> = const { RefCell::new(None) };
}

struct Wait {
    event: Option<sys::Event>,
    happened: Rc<Cell<bool>>,
    registered: bool,
}

impl Future for Wait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.happened.get() {
            return Poll::Ready(());
        }
        if !self.registered {
            self.registered = true;
            let event = self.event.take();
            let waiting = Waiting { event, waker: cx.waker().clone(), happened: self.happened.clone() };
            WAITING.with_borrow_mut(|all| all.push(waiting));
        } else {
            WAITING.with_borrow_mut(|all| {
                let mine = all.iter_mut().find(|waiting| Rc::ptr_eq(&waiting.happened, &self.happened));
                if let Some(waiting) = mine {
                    waiting.waker.clone_from(cx.waker());
                }
            });
        }
        Poll::Pending
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if self.registered && !self.happened.get() {
            WAITING
                .with_borrow_mut(|all| all.retain(|waiting| !Rc::ptr_eq(&waiting.happened, &self.happened)));
        }
    }
}

/// Waits for an event of the host.
pub async fn wait(event: sys::Event) {
    Wait { event: Some(event), happened: Rc::default(), registered: false }.await;
}

/// Runs `work` for at most this time.
pub async fn within<T>(limit: Option<Duration>, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let Some(limit) = limit else { return work.await };
    match select(Box::pin(work), Box::pin(wait(sys::Event::after(limit)))).await {
        Either::Left((done, _)) => done,
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Lets other tasks run, and checks the host's events.
pub async fn pause() {
    Wait { event: None, happened: Rc::default(), registered: false }.await;
}

/// After Ctrl-C, lets the shell abandon the calling command, which may never have to wait.
pub async fn heed_interrupt() {
    while sys::is_interrupted() {
        pause().await;
    }
}

/// Starts a task. Dropping the handle cancels it.
///
/// # Errors
/// When the program is about to end.
pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> Result<RemoteHandle<T>, SpawnError> {
    let spawner = SPAWNER.with_borrow(Clone::clone).ok_or_else(SpawnError::shutdown)?;
    spawner.spawn_local_with_handle(task)
}

/// Wakes the tasks whose events have occurred. If no task has only paused, waits for an event first. Returns `false` if
/// no task waits for anything.
fn turn() -> bool {
    let mut all = WAITING.take();
    if all.is_empty() {
        return false;
    }
    let paused = all.iter().any(|waiting| waiting.event.is_none());
    let events: Vec<&sys::Event> = all.iter().filter_map(|waiting| waiting.event.as_ref()).collect();
    let mut happened = if events.is_empty() { Vec::new() } else { sys::poll(&events, !paused) }.into_iter();
    let mut wakers = Vec::new();
    all.retain(|waiting| {
        let happened = waiting.event.is_none() || happened.next().unwrap_or(true);
        if happened {
            waiting.happened.set(true);
            wakers.push(waiting.waker.clone());
        }
        !happened
    });
    WAITING.with_borrow_mut(|added| added.append(&mut all));
    wakers.into_iter().for_each(Waker::wake);
    true
}

/// Runs a program to its end; `None`: it waits for an event that cannot occur.
pub fn run<T: 'static>(main: impl Future<Output = T> + 'static) -> Option<T> {
    let mut pool = LocalPool::new();
    SPAWNER.set(Some(pool.spawner()));
    let ended: Rc<RefCell<Option<T>>> = Rc::default();
    let end = ended.clone();
    let main = async move {
        let value = main.await;
        *end.borrow_mut() = Some(value);
    };
    let main = pool.spawner().spawn_local_with_handle(main).ok()?;
    let value = loop {
        pool.run_until_stalled();
        if let Some(value) = ended.take() {
            break Some(value);
        }
        if !turn() {
            break None;
        }
    };
    drop(main);
    SPAWNER.set(None);
    value
}
