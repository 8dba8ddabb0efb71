//! Hands standard error to the process in the namespaces, past rootlesskit, whose own messages go to a file.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};

const SPACE: usize = rustix::cmsg_space!(ScmRights(1));

/// Sends this process's standard error over a Unix socket.
pub(super) fn send(socket: impl AsFd) -> io::Result<()> {
    let stderr = io::stderr();
    let descriptors = [stderr.as_fd()];
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Makes what [`send`] has sent this process's standard error.
pub(super) fn receive(socket: impl AsFd) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
    let received = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    replace(&received.ok_or(io::ErrorKind::UnexpectedEof)?)
}

#[allow(unsafe_code, reason = "the standard library cannot replace a standard stream")]
fn replace(stream: &OwnedFd) -> io::Result<()> {
    // SAFETY: the call accesses no memory, and descriptor 2 stays open throughout.
    let replaced = unsafe { libc::dup2(stream.as_raw_fd(), libc::STDERR_FILENO) };
    if replaced < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
