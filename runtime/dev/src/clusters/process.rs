//! The cluster's process as a child of `sampan dev`, and the socket between the two, which is the child's standard input.
//!
//! The child sends one message, which ends with a NUL: the absolute path of its kubeconfig when it is ready, or `!` and the
//! cause when it runs but its workloads are not ready. It stops when the socket closes, also because
//! the parent was killed, unless the parent has released it with one byte. It has a session of its own, so the
//! terminal's signals do not reach it.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::task::Poll;

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

use crate::exit_status::exit_code;
use crate::sources;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::DevArgs;
use tempfile::TempPath;

/// The signals that end the wait for a cluster, and that are passed on to a command.
const HANDLED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The first byte of the message that the workloads are not ready.
const NOT_READY: u8 = b'!';

/// The parent's handlers of [`HANDLED`].
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn listen() -> Result<Self, CommandError> {
        let listen = |signal: Signal| {
            unix::signal(SignalKind::from_raw(signal.as_raw())).map(|stream| (signal, stream))
        };
        let all: io::Result<Vec<_>> = HANDLED.into_iter().map(listen).collect();
        all.map(Self).with_context(|| "failed to install signal handlers".to_owned())
    }

    pub(super) async fn next(&mut self) -> Signal {
        std::future::poll_fn(|cx| {
            for (signal, stream) in &mut self.0 {
                if stream.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// The parent's side.
pub(super) struct ClusterProcess {
    child: Child,
    socket: BufReader<tokio::net::UnixStream>,
}

/// How the start of a cluster has ended.
pub(super) enum Started {
    /// The cluster runs, and has this kubeconfig.
    Ready(Box<ClusterProcess>, PathBuf),
    /// The cluster runs, but the wait for its workloads has failed for this reason.
    NotReady(Box<ClusterProcess>, String),
    /// Its process has ended. It has printed the cause, unless a signal to this process was the cause.
    Ended(ExitCode),
}

/// A file with this process's standard input, if that is among the paths of a cluster's process.
pub(super) fn pass_input(args: &DevArgs) -> Result<Option<TempPath>, CommandError> {
    if !args.paths.iter().any(|path| sources::is_standard_input(path)) {
        return Ok(None);
    }
    let failed = || "failed to copy standard input".to_owned();
    let file = tempfile::NamedTempFile::new().with_context(failed)?.into_temp_path();
    std::fs::write(&file, sources::standard_input()?).with_context(failed)?;
    Ok(Some(file))
}

impl ClusterProcess {
    /// Runs this `sampan dev` again with `--child-dir`, and waits until it is ready or a signal arrives.
    pub(super) async fn start(
        directory: &Path,
        input: Option<&Path>,
        output: [Stdio; 2],
        signals: &mut Signals,
    ) -> Result<Started, CommandError> {
        let mut process = Self::spawn(directory, input, output)
            .with_context(|| "failed to start the cluster's process".to_owned())?;
        let mut message = Vec::new();
        let signal = tokio::select! {
            _ = process.socket.read_until(0, &mut message) => None,
            _ = process.child.wait() => None,
            signal = signals.next() => Some(signal),
        };
        if let Some(signal) = signal {
            process.stop().await;
            return Ok(Started::Ended(exit_code(ExitStatus::from_raw(signal.as_raw()))));
        }
        if message.pop() == Some(0) {
            return Ok(match message.strip_prefix(&[NOT_READY]) {
                Some(why) => Started::NotReady(Box::new(process), String::from_utf8_lossy(why).into_owned()),
                None => Started::Ready(Box::new(process), OsString::from_vec(message).into()),
            });
        }
        match process
            .child
            .wait()
            .await
            .with_context(|| "failed to wait for the cluster's process".to_owned())?
        {
            status if status.code() == Some(1) => Ok(Started::Ended(ExitCode::FAILURE)),
            status => Err(CommandError::new(format!("the cluster ended before it was ready ({status})"))),
        }
    }

    fn spawn(directory: &Path, input: Option<&Path>, [stdout, stderr]: [Stdio; 2]) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let socket = BufReader::new(tokio::net::UnixStream::from_std(ours)?);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["dev", "--child-dir"]).arg(directory).args(std::env::args_os().skip(2));
        command.envs(input.map(|file| (sources::INPUT_VARIABLE, file)));
        let child = command.stdin(OwnedFd::from(theirs)).stdout(stdout).stderr(stderr).spawn()?;
        Ok(Self { child, socket })
    }

    /// Lets the cluster outlive this process.
    pub(super) async fn release(mut self) -> Result<(), CommandError> {
        self.socket.get_mut().write_all(&[0]).await.with_context(|| "the cluster has ended".to_owned())
    }

    /// Stops the cluster, and waits for that.
    pub(super) async fn stop(self) {
        let Self { mut child, socket } = self;
        drop(socket);
        // The cluster prints its own errors.
        drop(child.wait().await);
    }
}

/// The child's side.
#[derive(Debug)]
pub(super) struct Parent(UnixStream);

impl Parent {
    /// Leaves the terminal's session, and begins to watch the socket.
    pub(super) fn connect() -> io::Result<Self> {
        rustix::process::setsid()?;
        let Self(socket) = Self::inherit()?;
        let mut watched = socket.try_clone()?;
        std::thread::Builder::new().name("sampan-parent".to_owned()).spawn(move || {
            if watched.read_exact(&mut [0]).is_err() {
                // The group has this process and its builds, so it exists.
                let _ = rustix::process::kill_current_process_group(Signal::TERM);
            }
        })?;
        Ok(Self(socket))
    }

    /// The socket alone, for reports. In the namespaces of `--linux`, the process outside watches it.
    pub(super) fn inherit() -> io::Result<Self> {
        Ok(Self(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?)))
    }

    /// Reports that the cluster is ready.
    pub(super) fn ready(&self, kubeconfig: &Path) {
        self.send(kubeconfig.as_os_str().as_bytes().to_vec());
    }

    /// Reports that the cluster runs, and why its workloads are not ready.
    pub(super) fn not_ready(&self, why: &str) {
        self.send(std::iter::once(NOT_READY).chain(why.bytes().filter(|byte| *byte != 0)).collect());
    }

    fn send(&self, mut message: Vec<u8>) {
        message.push(0);
        // If the parent is gone, the cluster stops anyway.
        drop((&self.0).write_all(&message));
    }
}
