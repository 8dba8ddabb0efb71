//! The bindings of the node's interfaces, and waiting with a time limit.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};

use wasip2::clocks::monotonic_clock::subscribe_duration;
use wasip2::filesystem::preopens::get_directories;
use wasip2::filesystem::types::{DescriptorFlags, OpenFlags, PathFlags};
use wasip2::io::poll::{Pollable, poll};
use wasip2::io::streams::{InputStream, OutputStream, StreamError};

pub(crate) use self::generated::{fermyon, sampan, wasi};

#[allow(unsafe_code, missing_docs, clippy::all, clippy::restriction, reason = "generated")]
mod generated {
    wit_bindgen::generate!({
        path: "../wit",
        world: "service",
        with: { "wasi:io/poll@0.2.0": wasip2::io::poll },
        generate_all,
    });
}

/// Whether the bindings may be called.
pub(crate) const PRESENT: bool = cfg!(target_os = "wasi");

pub(crate) fn require() -> io::Result<()> {
    if PRESENT { Ok(()) } else { Err(io::Error::new(ErrorKind::Unsupported, "this works only in a pod")) }
}

/// A time limit that has begun. Unlike an `Instant`, it holds `Duration::MAX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Instant, Duration);

impl Deadline {
    pub(crate) fn after(time: Duration) -> Self {
        Self(Instant::now(), time)
    }

    pub(crate) fn left(self) -> Duration {
        self.1.saturating_sub(self.0.elapsed())
    }

    pub(crate) fn passed(self) -> bool {
        self.left().is_zero()
    }
}

/// Whole milliseconds, rounded up.
pub(crate) fn millis(time: Duration) -> u32 {
    time.as_micros().div_ceil(1000).try_into().unwrap_or(u32::MAX)
}

/// Waits for an event; returns whether it came in time.
pub(crate) fn wait(event: &Pollable, time: Duration) -> bool {
    wait_with(event, time, &[])
}

/// As [`wait`], but it also ends when one of `others` is ready.
pub(crate) fn wait_with(event: &Pollable, time: Duration, others: &[&Pollable]) -> bool {
    poll(&[&[event, &timer(time)], others].concat()).contains(&0)
}

/// Waits for this time, or until one of `others` is ready.
pub(crate) fn sleep(time: Duration, others: &[&Pollable]) {
    if PRESENT {
        poll(&[&[&timer(time)], others].concat());
    } else {
        std::thread::sleep(time);
    }
}

pub(crate) fn is_any_ready(pollables: &[&Pollable]) -> bool {
    PRESENT && pollables.iter().any(|pollable| pollable.ready())
}

pub(crate) fn timer(time: Duration) -> Pollable {
    subscribe_duration(time.as_nanos().try_into().unwrap_or(u64::MAX))
}

/// The bytes that have arrived; none after the timeout, and `UnexpectedEof` at the stream's end.
pub(crate) fn receive(stream: &InputStream, timeout: Duration) -> io::Result<Vec<u8>> {
    receive_with(stream, timeout, &[])
}

/// As [`receive`], but it also ends when one of `others` is ready.
pub(crate) fn receive_with(
    stream: &InputStream,
    timeout: Duration,
    others: &[&Pollable],
) -> io::Result<Vec<u8>> {
    let deadline = Deadline::after(timeout);
    while wait_with(&stream.subscribe(), deadline.left(), others) {
        let bytes = stream.read(16 << 10).map_err(stream_error)?;
        if !bytes.is_empty() || deadline.passed() {
            return Ok(bytes);
        }
    }
    Ok(Vec::new())
}

/// Writes all bytes; fails if the stream accepts none for the length of the timeout.
pub(crate) fn send(stream: &OutputStream, mut bytes: &[u8], timeout: Duration) -> io::Result<()> {
    while wait(&stream.subscribe(), timeout) {
        if bytes.is_empty() {
            return Ok(());
        }
        let room = stream.check_write().map_err(stream_error)?.min(bytes.len() as u64);
        let (now, later) = bytes.split_at(room as usize);
        stream.write(now).map_err(stream_error)?;
        bytes = later;
    }
    Err(ErrorKind::TimedOut.into())
}

/// Makes a directory's entries durable. In WASI, the standard library can sync only files.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    if !PRESENT {
        return std::fs::File::open(path)?.sync_all();
    }
    let path = std::env::current_dir()?.join(path);
    let mounts =
        get_directories().into_iter().filter_map(|(mount, at)| Some((mount, path.strip_prefix(at).ok()?)));
    let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.iter().count()).ok_or(ErrorKind::NotFound)?;
    let rest = format!("./{}", rest.display());
    let directory =
        mount.open_at(PathFlags::SYMLINK_FOLLOW, &rest, OpenFlags::DIRECTORY, DescriptorFlags::READ);
    directory.and_then(|directory| directory.sync()).map_err(|code| io::Error::other(code.name()))
}

pub(crate) fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

fn stream_error(error: StreamError) -> io::Error {
    match error {
        StreamError::Closed => closed(),
        StreamError::LastOperationFailed(error) => io::Error::other(error.to_debug_string()),
    }
}
