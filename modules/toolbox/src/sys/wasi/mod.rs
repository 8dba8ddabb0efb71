//! WASI 0.2, called directly: libc on top of it has no links, no file times, and only small writes.

mod files;
mod http;
mod net;
mod udp;

use std::cell::Cell;
use std::io;
use std::time::Duration;

use wasip2::cli::{
    environment, exit, stderr, stdin, stdout, terminal_stderr, terminal_stdin, terminal_stdout,
};
use wasip2::clocks::{monotonic_clock, wall_clock};
use wasip2::http::types::IncomingBody;
use wasip2::io::poll::Pollable;
use wasip2::io::streams::{InputStream, OutputStream, StreamError};
use wasip2::sockets::tcp::{ShutdownType, TcpSocket};

pub use self::files::*;
pub use self::http::http;
pub use self::net::{Listener, connect, resolve};
pub use self::udp::Datagrams;
use super::Time;

#[allow(unsafe_code, missing_docs, clippy::all)]
mod generated {
    wit_bindgen::generate!({
        path: ["wit", "terminal.wit"],
        world: "sampan:toolbox-terminal/terminal",
        with: { "wasi:io/poll@0.2.0": wasip2::io::poll },
        generate_all,
    });
}
use generated::sampan::lifecycle::shutdown;
pub use generated::sampan::toolbox::container;
use generated::sampan::toolbox_terminal::interrupts;

/// An event to wait for.
pub struct Event(Pollable);

impl Event {
    pub fn after(duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(monotonic_clock::subscribe_duration(nanos))
    }
}

/// The stop request.
pub fn stop_event() -> Event {
    Event(shutdown::subscribe())
}

thread_local! {
    /// Whether the program handles Ctrl-C. The others spare themselves the calls that ask for it.
    static HANDLES_INTERRUPTS: Cell<bool> = const { Cell::new(false) };
}

/// The next Ctrl-C.
pub fn interrupt_event() -> Event {
    HANDLES_INTERRUPTS.set(true);
    Event(interrupts::next())
}

/// Whether that event has occurred.
pub fn is_interrupted() -> bool {
    HANDLES_INTERRUPTS.get() && interrupts::pending()
}

/// Which of the events have occurred; with `wait`, waits for at least one.
pub fn poll(events: &[&Event], wait: bool) -> Vec<bool> {
    if !wait {
        return events.iter().map(|event| event.0.ready()).collect();
    }
    let pollables: Vec<_> = events.iter().map(|event| &event.0).collect();
    let mut happened = vec![false; events.len()];
    for place in wasip2::io::poll::poll(&pollables) {
        if let Some(happened) = happened.get_mut(place as usize) {
            *happened = true;
        }
    }
    happened
}

/// The resource of a stream, which must be dropped after the stream.
enum Owner {
    Program,
    Socket(#[expect(dead_code, reason = "dropped after the stream")] std::rc::Rc<TcpSocket>),
    Body(#[expect(dead_code, reason = "dropped after the stream")] IncomingBody),
}

/// A readable stream.
pub struct Input {
    stream: InputStream,
    _owner: Owner,
}

impl Input {
    /// Some bytes; `None`: no data yet; empty: the end.
    pub fn read(&self, most: usize) -> io::Result<Option<Vec<u8>>> {
        match self.stream.read(most as u64) {
            Ok(bytes) if bytes.is_empty() => Ok(None),
            Ok(bytes) => Ok(Some(bytes)),
            Err(StreamError::Closed) => Ok(Some(Vec::new())),
            Err(StreamError::LastOperationFailed(error)) => Err(io::Error::other(error.to_debug_string())),
        }
    }

    pub fn event(&self) -> Event {
        Event(self.stream.subscribe())
    }
}

/// A writable stream.
pub struct Output {
    stream: OutputStream,
    socket: Option<std::rc::Rc<TcpSocket>>,
}

impl Output {
    /// Returns how many bytes were written; 0 if none can be written now.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.stream.check_write().map_err(broken)?;
        let now = bytes.get(..usize::try_from(room).unwrap_or(usize::MAX)).unwrap_or(bytes);
        if !now.is_empty() {
            self.stream.write(now).map_err(broken)?;
        }
        Ok(now.len())
    }

    pub fn event(&self) -> Event {
        Event(self.stream.subscribe())
    }

    /// Waits until everything has been written.
    pub fn flush(&self) {
        let _ = self.stream.blocking_flush();
    }

    /// Tells the other side that no more data comes.
    pub fn finish(&self) {
        self.flush();
        if let Some(socket) = &self.socket {
            let _ = socket.shutdown(ShutdownType::Send);
        }
    }
}

fn broken(error: StreamError) -> io::Error {
    match error {
        StreamError::Closed => io::ErrorKind::BrokenPipe.into(),
        StreamError::LastOperationFailed(error) => io::Error::other(error.to_debug_string()),
    }
}

pub fn stdin() -> Input {
    Input { stream: stdin::get_stdin(), _owner: Owner::Program }
}

pub fn stdout() -> Output {
    Output { stream: stdout::get_stdout(), socket: None }
}

pub fn stderr() -> Output {
    Output { stream: stderr::get_stderr(), socket: None }
}

/// Whether a standard stream is a terminal.
pub fn is_terminal(descriptor: u32) -> bool {
    match descriptor {
        0 => terminal_stdin::get_terminal_stdin().is_some(),
        1 => terminal_stdout::get_terminal_stdout().is_some(),
        _ => terminal_stderr::get_terminal_stderr().is_some(),
    }
}

pub fn arguments() -> Vec<String> {
    environment::get_arguments()
}

pub fn environment() -> Vec<(String, String)> {
    environment::get_environment()
}

pub fn working_directory() -> String {
    environment::initial_cwd().filter(|path| path.starts_with('/')).unwrap_or_else(|| "/".to_owned())
}

pub fn exit(code: u8) -> ! {
    exit::exit_with_code(code);
    std::process::exit(i32::from(code != 0))
}

pub fn now() -> Time {
    let now = wall_clock::now();
    Time { seconds: now.seconds as i64, nanos: now.nanoseconds }
}

pub fn random() -> u64 {
    wasip2::random::random::get_random_u64()
}
