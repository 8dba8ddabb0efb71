//! A task's TCP connection and timer, neither of which blocks.
//!
//! A task is a future that its loop polls at every turn, without a waker. It suspends only in [`Socket::pause`], and the
//! loop then waits for [`Socket::pollables`] or until [`Socket::wake_at`]. So one thread serves all servers and the broker.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Instant;

use sampan_guest::net::{Connecting, Pollable, Streams};
use wasip2::io::streams::StreamError;

use super::{Error, Result};

/// The most bytes that a task reads in one turn.
const READ_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub struct Socket {
    state: RefCell<State>,
    unsent: RefCell<Vec<u8>>,
    wake_at: Cell<Option<Instant>>,
}

#[derive(Default)]
enum State {
    #[default]
    Closed,
    Connecting(Connecting),
    Open(Streams),
}

impl Socket {
    /// What the task waits for. They must be dropped before it is polled again.
    pub fn pollables(&self) -> Vec<Pollable> {
        match &*self.state.borrow() {
            State::Closed => Vec::new(),
            State::Connecting(connecting) => connecting.pollables(),
            State::Open(streams) if self.unsent.borrow().is_empty() => vec![streams.input.subscribe()],
            State::Open(streams) => vec![streams.input.subscribe(), streams.output.subscribe()],
        }
    }

    pub fn wake_at(&self) -> Option<Instant> {
        self.wake_at.get()
    }

    /// Suspends the task until the loop's next turn, which is at the deadline or earlier.
    pub async fn pause(&self, deadline: Instant) {
        self.wake_at.set(Some(deadline));
        let mut has_paused = false;
        poll_fn(|_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    pub fn close(&self) {
        self.state.take();
        self.unsent.take();
    }

    pub(super) async fn connect(&self, host: &str, port: u16, deadline: Instant) -> Result<()> {
        self.close();
        // An address that does not respond must leave time for the others.
        let per_address = deadline.saturating_duration_since(Instant::now()) / 3;
        let mut connecting = Connecting::start(host, port, per_address).map_err(failure)?;
        loop {
            if let Some(streams) = connecting.advance().map_err(failure)? {
                self.state.replace(State::Open(streams));
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(failure(io::ErrorKind::TimedOut.into()));
            }
            self.state.replace(State::Connecting(connecting));
            self.pause(deadline).await;
            let State::Connecting(same) = self.state.take() else { return Err(closed(StreamError::Closed)) };
            connecting = same;
        }
    }

    /// Sends what the connection takes at once. The rest follows at later calls, and at those of [`Socket::receive`].
    pub(super) fn send(&self, bytes: &[u8]) -> Result<()> {
        let State::Open(streams) = &*self.state.borrow() else { return Err(closed(StreamError::Closed)) };
        let mut unsent = self.unsent.borrow_mut();
        unsent.extend(bytes);
        while !unsent.is_empty() {
            let room = streams.output.check_write().map_err(closed)?.min(unsent.len() as u64) as usize;
            if room == 0 {
                break;
            }
            streams.output.write(unsent.drain(..room).as_slice()).map_err(closed)?;
        }
        Ok(())
    }

    /// The bytes that have arrived.
    pub(super) fn receive(&self) -> Result<Vec<u8>> {
        let State::Open(streams) = &*self.state.borrow() else { return Err(closed(StreamError::Closed)) };
        let bytes = streams.input.read(READ_BYTES).map_err(closed)?;
        // The server's last message tells more than the failure to send.
        if bytes.is_empty() {
            self.send(&[])?;
        }
        Ok(bytes)
    }
}

fn failure(error: io::Error) -> Error {
    Error::Disconnected(format!("failed to connect: {error}"))
}

fn closed(error: StreamError) -> Error {
    Error::Disconnected(match error {
        StreamError::Closed => "the connection was closed".into(),
        StreamError::LastOperationFailed(error) => error.to_debug_string(),
    })
}
