//! The state of a running program of the toolbox, like that of an operating system's process: arguments,
//! environment, working directory, descriptors.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use crate::descriptors::Descriptors;
use crate::path;
use crate::stream::Stream;
use crate::sys::{self, How, Stat};

/// The exit code of a program that writes to a pipe whose reading end is closed.
pub const BROKEN_PIPE: i32 = 141;
/// The exit code for a missing program.
pub const NOT_FOUND: i32 = 127;
/// How many bytes of output are collected before they are written.
const FLUSH_SIZE: usize = 32 << 10;

/// Why a program ends early.
#[derive(Debug)]
pub enum Failure {
    /// An exit code with a message that must still be printed.
    Message(i32, String),
    /// An exit code; the message has been printed already.
    Code(i32),
}

/// The result of a program: its exit code.
pub type Outcome = Result<i32, Failure>;

impl Failure {
    /// Exit code 1 with this message.
    pub fn new(message: impl Into<String>) -> Self {
        Self::Message(1, message.into())
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::Message(1, message)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::Code(BROKEN_PIPE),
            _ => Self::Message(1, describe(&error)),
        }
    }
}

/// An error with the usual message of Unix programs.
pub fn describe(error: &io::Error) -> String {
    use io::ErrorKind as K;
    let text = match error.kind() {
        K::NotFound if error.get_ref().is_none() => "No such file or directory",
        K::PermissionDenied => "Permission denied",
        K::AlreadyExists => "File exists",
        K::NotADirectory => "Not a directory",
        K::IsADirectory => "Is a directory",
        K::DirectoryNotEmpty => "Directory not empty",
        K::ReadOnlyFilesystem => "Read-only file system",
        K::StorageFull => "No space left on device",
        K::ResourceBusy => "Device or resource busy",
        K::CrossesDevices => "Invalid cross-device link",
        K::ConnectionRefused => "Connection refused",
        K::ConnectionReset => "Connection reset by peer",
        K::HostUnreachable | K::NetworkUnreachable => "No route to host",
        K::TimedOut => "Connection timed out",
        K::AddrInUse => "Address already in use",
        K::Unsupported => "Operation not supported",
        K::InvalidInput if error.get_ref().is_none() => "Invalid argument",
        _ => return error.to_string(),
    };
    text.to_owned()
}

/// Output that is buffered and written in large pieces.
pub struct Out {
    stream: Stream,
    buffer: Vec<u8>,
}

impl Out {
    pub fn new(stream: Stream) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Adds bytes; they are written by [`Out::spill`] or [`Out::flush`].
    pub fn add(&mut self, bytes: impl AsRef<[u8]>) {
        self.buffer.extend_from_slice(bytes.as_ref());
    }

    /// Adds a line.
    pub fn line(&mut self, text: impl AsRef<[u8]>) {
        self.add(text);
        self.buffer.push(b'\n');
    }

    /// Writes the buffer if it is large.
    ///
    /// # Errors
    /// Those of the stream.
    pub async fn spill(&mut self) -> io::Result<()> {
        if self.buffer.len() >= FLUSH_SIZE { self.flush().await } else { Ok(()) }
    }

    /// Writes what has collected.
    ///
    /// # Errors
    /// Those of the stream.
    pub async fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.buffer);
        self.stream.write(&bytes).await
    }
}

/// Names and values that a program is given.
pub type Environment = Rc<BTreeMap<String, String>>;

/// A running program.
pub struct Process {
    /// Argument 0, without its path.
    pub name: String,
    /// The arguments behind it.
    pub arguments: Vec<String>,
    pub environment: Environment,
    /// The working directory, absolute.
    pub directory: String,
    pub descriptors: Descriptors,
    pub input: Stream,
    pub out: Out,
    pub errors: Stream,
    /// Whether the host started it: then its exit ends the container, and it receives the signal to stop the container.
    pub first: bool,
    complained: Cell<bool>,
}

impl Process {
    pub fn new(
        name: &str,
        arguments: Vec<String>,
        environment: Environment,
        directory: String,
        descriptors: Descriptors,
    ) -> Self {
        Self {
            name: path::base_name(name).to_owned(),
            arguments,
            environment,
            directory,
            input: descriptors.get(0),
            out: Out::new(descriptors.get(1)),
            errors: descriptors.get(2),
            descriptors,
            first: false,
            complained: Cell::new(false),
        }
    }

    /// The process as the host started it.
    pub fn initial() -> Self {
        let mut arguments = sys::arguments();
        let program = if arguments.is_empty() { "sh".to_owned() } else { arguments.remove(0) };
        let descriptors = Descriptors::standard(
            Stream::input(sys::stdin()),
            Stream::output(sys::stdout()),
            Stream::output(sys::stderr()),
        );
        let defaults =
            [("HOME", "/root"), ("PATH", "/bin:/usr/bin")].map(|(name, value)| (name.into(), value.into()));
        let environment = Rc::new(defaults.into_iter().chain(sys::environment()).collect());
        let directory = path::normal(&sys::working_directory());
        Self { first: true, ..Self::new(&program, arguments, environment, directory, descriptors) }
    }

    /// Another program in the same surroundings.
    pub fn child(&self, name: &str, arguments: Vec<String>) -> Self {
        let (environment, directory) = (self.environment.clone(), self.directory.clone());
        Self::new(name, arguments, environment, directory, self.descriptors.clone())
    }

    /// A variable of the environment.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str)
    }

    /// A path as seen from the working directory.
    pub fn path(&self, path: &str) -> String {
        path::join(&self.directory, path)
    }

    /// The properties of the file at a path.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn stat(&self, path: &str) -> io::Result<Stat> {
        if path.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { sys::stat(&self.path(path), true) }
    }

    /// Opens a file, or a device such as `/dev/null`.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn open(&self, path: &str, how: How) -> io::Result<Stream> {
        open(&self.descriptors, &self.directory, path, how)
    }

    /// The text of a file; empty if it cannot be read.
    pub async fn text(&self, path: &str) -> String {
        let Ok(file) = self.open(path, How::Read) else { return String::new() };
        String::from_utf8_lossy(&file.read_all().await.unwrap_or_default()).into_owned()
    }

    /// Opens a file for reading; `-` is standard input.
    ///
    /// # Errors
    /// Names the file.
    pub fn open_input(&self, path: &str) -> Result<Stream, Failure> {
        if path == "-" {
            return Ok(self.input.clone());
        }
        let named = |error: io::Error| Failure::new(format!("{path}: {}", describe(&error)));
        if self.stat(path).is_ok_and(|found| found.kind == sys::Kind::Directory) {
            return Err(named(io::ErrorKind::IsADirectory.into()));
        }
        self.open(path, How::Read).map_err(named)
    }

    /// The next line of an input. Buffered output is written first if the input has no line yet.
    ///
    /// # Errors
    /// Those of the streams.
    pub async fn next_line(&mut self, input: &Stream) -> io::Result<Option<Vec<u8>>> {
        if !input.has_line(b'\n') {
            self.out.flush().await?;
        }
        input.line(b'\n').await
    }

    /// Prints an error; the program continues, and exits with code 1 through [`Process::code`].
    pub async fn complain(&self, message: impl AsRef<str>) {
        self.complained.set(true);
        let _ = self.errors.write(format!("{}: {}\n", self.name, message.as_ref()).as_bytes()).await;
    }

    /// The exit code: 1 if errors were printed.
    pub fn code(&self) -> i32 {
        i32::from(self.complained.get())
    }

    /// Runs a program in this process; writes its buffered output and its error message at the end.
    pub async fn run(mut self, program: impl AsyncFnOnce(&mut Self) -> Outcome) -> i32 {
        let outcome = program(&mut self).await;
        let flushed = self.out.flush().await;
        let outcome = match (outcome, flushed) {
            (Ok(_), Err(error)) => Err(error.into()),
            (outcome, _) => outcome,
        };
        match outcome {
            Ok(code) | Err(Failure::Code(code)) => code,
            Err(Failure::Message(code, message)) => {
                self.complain(message).await;
                code
            }
        }
    }
}

/// Opens a path relative to a directory: a file, or one of the program's own descriptors, such as `/dev/stdin`.
///
/// # Errors
/// Those of the file system.
pub fn open(descriptors: &Descriptors, directory: &str, path: &str, how: How) -> io::Result<Stream> {
    if path.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let path = path::join(directory, path);
    let device = match path.as_str() {
        "/dev/stdin" => descriptors.find(0),
        "/dev/stdout" => descriptors.find(1),
        "/dev/stderr" => descriptors.find(2),
        "/dev/tty" => descriptors.find(if how == How::Read { 0 } else { 2 }),
        path => ["/dev/fd/", "/proc/self/fd/", "/proc/1/fd/"]
            .iter()
            .find_map(|directory| descriptors.find(path.strip_prefix(directory)?.parse().ok()?)),
    };
    match device {
        Some(device) => Ok(device),
        None => Ok(Stream::file(sys::File::open(&path, how)?)),
    }
}

/// Adds the name of a file to an error.
pub fn about(path: &str) -> impl FnOnce(io::Error) -> Failure + '_ {
    move |error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::Code(BROKEN_PIPE),
        _ => Failure::new(format!("{path}: {}", describe(&error))),
    }
}
