//! What a request may do without its connection's turn. It takes no lock for writing, and if it reads for long, it goes on with a
//! snapshot, so that writers need not wait for it. The state is global, because SQLite's calls of the system have no context.

use std::cell::RefCell;
use std::ffi::c_int;
use std::time::Duration;

use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use crate::locks;
use crate::protocol::{Failure, Turn};

/// A statement is long after so many reads of its files, or so many steps of SQLite's virtual machine.
const LONG_READS: u32 = 16;
const LONG_STEPS: c_int = 10_000;
/// A statement waits for a lock in so many pauses, which are short because a busy writer leaves only short gaps.
const BUSY_PAUSES: i32 = 15_000;
const BUSY_PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
struct State {
    is_absent: bool,
    is_asked_for: bool,
    /// The database's file, if it has a reader's lock from this request, and no snapshot yet.
    locked: Option<c_int>,
    /// The reads since the last lock. SQLite has checked the journal and the file's size long before [`LONG_READS`].
    reads: u32,
    /// Whether the connection must not lend its lock. If it keeps that after a statement, it trusts its cache, which a snapshot leaves
    /// out of date. If it has attached its own file, it reads that through two descriptors, of which only one has the lock.
    keeps_locks: bool,
}

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

/// Runs a request, and fails with [`Failure::NeedsTurn`] if it could not do without that.
pub(crate) fn run<T>(turn: Turn, request: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    STATE.with_borrow_mut(|state| {
        state.is_absent = turn == Turn::Absent;
        state.is_asked_for = false;
        state.locked = None;
    });
    let result = request();
    if STATE.with_borrow(|state| state.is_asked_for) { Err(Failure::NeedsTurn) } else { result }
}

/// Installs the hooks of a new connection.
pub(crate) fn attach(connection: &mut Connection) -> rusqlite::Result<()> {
    STATE.with_borrow_mut(|state| state.keeps_locks = false);
    connection.busy_handler(Some(wait_for_lock))?;
    connection.authorizer(Some(|context: AuthContext<'_>| {
        let keeps_locks = match context.action {
            AuthAction::Pragma { pragma_name, .. } => pragma_name.eq_ignore_ascii_case("locking_mode"),
            AuthAction::Attach { .. } => true,
            // rusqlite does not recognise an `ATTACH` whose file is an expression.
            AuthAction::Unknown { code, .. } => code == rusqlite::ffi::SQLITE_ATTACH,
            _ => false,
        };
        STATE.with_borrow_mut(|state| state.keeps_locks |= keeps_locks);
        Authorization::Allow
    }))?;
    let on_progress = || {
        STATE.with_borrow_mut(State::begin_snapshot);
        false
    };
    connection.progress_handler(LONG_STEPS, Some(on_progress))
}

/// Returns whether SQLite is to try again.
fn wait_for_lock(attempts: i32) -> bool {
    if attempts >= BUSY_PAUSES || STATE.with_borrow(|state| state.is_asked_for) {
        return false;
    }
    std::thread::sleep(BUSY_PAUSE);
    true
}

pub(crate) fn is_absent() -> bool {
    STATE.with_borrow(|state| state.is_absent)
}

/// Makes the request fail, so that the node repeats it in the connection's turn.
pub(crate) fn ask() {
    STATE.with_borrow_mut(|state| state.is_asked_for = state.is_absent);
}

/// Notes that a file has got a reader's lock.
pub(crate) fn locked(fd: c_int) {
    STATE.with_borrow_mut(|state| {
        state.locked = Some(fd);
        state.reads = 0;
    });
}

pub(crate) fn unlocked() {
    STATE.with_borrow_mut(|state| state.locked = None);
}

pub(crate) fn count_read() {
    STATE.with_borrow_mut(|state| {
        state.reads = state.reads.saturating_add(1);
        if state.reads == LONG_READS {
            state.begin_snapshot();
        }
    });
}

impl State {
    fn begin_snapshot(&mut self) {
        if self.is_absent
            && !self.keeps_locks
            && let Some(fd) = self.locked.take()
        {
            // After a failure the reader simply keeps its lock.
            locks::begin_snapshot(fd);
        }
    }
}
