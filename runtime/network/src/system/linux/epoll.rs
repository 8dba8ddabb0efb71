//! Many sockets in one epoll descriptor.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{Shutdown, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::system::Poller;

/// How many ready sockets are handled in one step.
const BATCH: usize = 64;

pub(super) struct Epoll(AsyncFd<OwnedFd>);

impl Epoll {
    pub(super) fn new() -> io::Result<Self> {
        #[expect(deprecated, reason = "its descriptor must stay the same one, and an `OwnedFd` does")]
        AsyncFd::with_interest(epoll::create(CreateFlags::CLOEXEC)?, Interest::READABLE).map(Self)
    }
}

impl Poller for Epoll {
    fn add(&self, token: u64, socket: Arc<dyn AsFd + Send + Sync>) -> io::Result<()> {
        Ok(epoll::add(self.0.get_ref(), socket.as_fd(), EventData::new_u64(token), EventFlags::IN)?)
    }

    /// A listening socket also refuses clients and frees its port at once.
    fn remove(&self, _: u64, socket: BorrowedFd<'_>) -> io::Result<()> {
        let deleted = epoll::delete(self.0.get_ref(), socket);
        if sockopt::socket_acceptconn(socket) == Ok(true) {
            rustix::net::shutdown(socket, Shutdown::Read)?;
        }
        Ok(deleted?)
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u64>>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(cx))?;
            let mut events = Vec::<Event>::with_capacity(BATCH);
            let room = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(self.0.get_ref(), room, Some(&Timespec::default())) {
                Ok(0) => guard.clear_ready(),
                Ok(_) => {
                    return Poll::Ready(Ok(events
                        .iter()
                        .map(|event| event.data)
                        .map(EventData::u64)
                        .collect()));
                }
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }
}
