//! Background jobs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};

use futures_util::future::RemoteHandle;

use crate::reactor;
use crate::sys::container;

/// A background job.
struct Job {
    text: String,
    task: RefCell<Option<RemoteHandle<()>>>,
    status: Cell<Option<i32>>,
    wakers: RefCell<Vec<Waker>>,
}

impl Job {
    fn end(&self, status: i32) {
        if self.status.get().is_none() {
            self.status.set(Some(status));
        }
        self.wakers.take().into_iter().for_each(Waker::wake);
    }
}

thread_local! {
    static JOBS: RefCell<BTreeMap<u32, Rc<Job>>> = const { RefCell::new(BTreeMap::new()) };
    static LAST: Cell<u32> = Cell::new(container::own_number());
}

/// The process that a word names: its number, `%1` for the first job, `%%` or `%+` for the newest.
pub fn named(word: &str) -> Option<u32> {
    JOBS.with_borrow(|jobs| match word.strip_prefix('%') {
        None => word.parse().ok(),
        Some("" | "%" | "+") => jobs.keys().next_back().copied(),
        Some(position) => {
            container::own_number().checked_add(position.parse().ok()?).filter(|id| jobs.contains_key(id))
        }
    })
}

/// Starts a job; returns its number.
pub fn start(text: String, command: impl Future<Output = i32> + 'static) -> u32 {
    let id = LAST.get() + 1;
    LAST.set(id);
    let job =
        Rc::new(Job { text, task: RefCell::default(), status: Cell::new(None), wakers: RefCell::default() });
    let ended = job.clone();
    match reactor::spawn(async move { ended.end(command.await) }) {
        Ok(task) => drop(job.task.replace(Some(task))),
        Err(_) => job.end(1),
    }
    JOBS.with_borrow_mut(|jobs| jobs.insert(id, job));
    id
}

/// Waits for a job and forgets it. `None`: there is no job with this number.
pub async fn wait(id: u32) -> Option<i32> {
    let job = JOBS.with_borrow(|jobs| jobs.get(&id).cloned())?;
    let status = poll_fn(|cx| match job.status.get() {
        Some(status) => Poll::Ready(status),
        None => {
            job.wakers.borrow_mut().push(cx.waker().clone());
            Poll::Pending
        }
    })
    .await;
    JOBS.with_borrow_mut(|jobs| jobs.remove(&id));
    Some(status)
}

/// Numbers and command lines of the container's programs, and of this one's running jobs.
pub fn processes() -> Vec<(u32, String)> {
    let jobs = list().into_iter().filter(|(.., status)| status.is_none()).map(|(id, text, _)| (id, text));
    container::describe().programs.into_iter().chain(jobs).collect()
}

/// Ends a job, or another program of the container, with the status of a signal; 0 only checks whether it is running.
/// Returns `false` if it is not.
pub fn signal(id: u32, signal: i32) -> bool {
    let Some(job) = JOBS.with_borrow(|jobs| jobs.get(&id).cloned()) else {
        return match signal {
            0 => processes().iter().any(|(other, _)| *other == id),
            _ => container::end(id, signal as u8),
        };
    };
    if job.status.get().is_some() {
        return false;
    }
    if signal != 0 {
        let task = job.task.take();
        job.end(128 + signal);
        drop(task);
    }
    true
}

/// Number, text and status of all jobs that were not waited for.
pub fn list() -> Vec<(u32, String, Option<i32>)> {
    JOBS.with_borrow(|jobs| jobs.iter().map(|(id, job)| (*id, job.text.clone(), job.status.get())).collect())
}
