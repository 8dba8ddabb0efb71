//! The portable side.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Resource, getrlimit};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use super::{CannotRoute, Device, DeviceError, NEEDS_LINUX, Netlink, Poller, Reservation};
use crate::Cidrs;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, NEEDS_LINUX))
}

pub(super) fn can_route() -> Result<(), CannotRoute> {
    Err(CannotRoute::NeedsLinux)
}

pub(super) fn netlink(_: Netlink) -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn subscribe(_: &OwnedFd, _: u32) -> io::Result<()> {
    unsupported()
}

pub(super) fn make_room_to_send(_: &OwnedFd, _: usize) -> io::Result<()> {
    unsupported()
}

pub(super) fn netlink_in(_: &File) -> io::Result<OwnedFd> {
    unsupported()
}

pub(super) fn announce(_: &str, _: IpAddr) -> io::Result<()> {
    unsupported()
}

pub(super) fn is_address_in_use(_: &str, _: IpAddr) -> io::Result<bool> {
    unsupported()
}

pub(super) fn device(_: Cidrs, _: Cidrs, _: u16) -> Result<Box<dyn Device>, DeviceError> {
    unsupported().map_err(DeviceError::SetUp)
}

/// The addresses exist only inside this process, so only its own nodes compete for them.
static RESERVED: Mutex<BTreeSet<Ipv4Net>> = Mutex::new(BTreeSet::new());

#[derive(Debug)]
struct Reserved(Ipv4Net);

impl Drop for Reserved {
    fn drop(&mut self) {
        RESERVED.lock().remove(&self.0);
    }
}

pub(super) fn reserve(range: Ipv4Net) -> Option<Reservation> {
    let is_free = RESERVED.lock().insert(range);
    is_free.then(|| Box::new(Reserved(range)) as Reservation)
}

/// All numbers that a descriptor can have.
pub(super) fn descriptors() -> io::Result<Vec<RawFd>> {
    const MAX_DESCRIPTORS: RawFd = 1 << 20;
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| RawFd::try_from(limit).ok());
    Ok((0..limit.unwrap_or(MAX_DESCRIPTORS).min(MAX_DESCRIPTORS)).collect())
}

/// macOS does not tell. A socket that is only bound counts too: no connection was accepted at its address.
pub(super) fn is_listening(socket: &OwnedFd) -> bool {
    rustix::net::getpeername(socket).is_err()
}

/// Only the machine's own programs are clients here, and they do not vanish.
pub(super) fn set_user_timeout(_: &socket2::Socket, _: Duration) -> io::Result<()> {
    Ok(())
}

pub(super) fn poller() -> io::Result<Box<dyn Poller>> {
    Ok(Box::new(RuntimePoller { runtime: Handle::current(), watched: Mutex::default() }))
}

/// Registers each socket with the runtime, and looks at all of them whenever one has data.
struct RuntimePoller {
    runtime: Handle,
    watched: Mutex<Registrations>,
}

#[derive(Default)]
struct Registrations {
    sockets: HashMap<u64, AsyncFd<Socket>>,
    /// The task that polls, which must learn of new sockets.
    waker: Option<Waker>,
}

struct Socket(Arc<dyn AsFd + Send + Sync>);

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Poller for RuntimePoller {
    fn add(&self, token: u64, socket: Arc<dyn AsFd + Send + Sync>) -> io::Result<()> {
        let _entered = self.runtime.enter();
        #[expect(deprecated, reason = "its descriptor must stay the same one, and that of a socket does")]
        let socket = AsyncFd::with_interest(Socket(socket), Interest::READABLE)?;
        let mut watched = self.watched.lock();
        watched.sockets.insert(token, socket);
        watched.waker.iter().for_each(Waker::wake_by_ref);
        Ok(())
    }

    fn remove(&self, token: u64, _: BorrowedFd<'_>) -> io::Result<()> {
        self.watched.lock().sockets.remove(&token);
        Ok(())
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u64>>> {
        let mut watched = self.watched.lock();
        watched.waker = Some(cx.waker().clone());
        let mut ready = Vec::new();
        for (token, socket) in &watched.sockets {
            // The runtime reports only that data has arrived; the kernel knows whether some is left.
            while let Poll::Ready(mut guard) = socket.poll_read_ready(cx)? {
                let mut asked = [PollFd::new(&socket.get_ref().0, PollFlags::IN)];
                if rustix::event::poll(&mut asked, Some(&Timespec::default())) != Ok(0) {
                    ready.push(*token);
                    break;
                }
                guard.clear_ready();
            }
        }
        if ready.is_empty() { Poll::Pending } else { Poll::Ready(Ok(ready)) }
    }
}
