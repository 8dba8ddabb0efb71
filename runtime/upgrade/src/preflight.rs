//! The checks that the new binary runs itself, beside the running service and with time limits.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use semver::Version;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};

use crate::error::UpgradeError;
use crate::service::Service;

/// The subcommand of the checks. `COMMAND -- ARGUMENTS` succeeds if the binary can run with these arguments and their
/// data directory; `COMMAND --compile IMAGE-ID -- ARGUMENTS` compiles an image into that directory's cache.
pub const TRIAL_COMMAND: &str = "upgrade-trial";
/// The time limit for compiling one image.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How much of each output is kept, in bytes.
const MAX_OUTPUT: u64 = 16 << 10;

/// A new binary, and the service that it is to run.
pub(crate) struct Preflight<'a> {
    pub(crate) binary: &'a Path,
    pub(crate) service: &'a Service,
    pub(crate) data_dir: &'a Path,
    pub(crate) timeout: Duration,
}

impl Preflight<'_> {
    pub(crate) async fn version(&self) -> Result<Version, UpgradeError> {
        let check = "print its version";
        let output = run(Command::new(self.binary).arg("--version"), check, self.timeout).await?;
        let version =
            output.strip_prefix("sampan ").and_then(|rest| rest.split_whitespace().next()?.parse().ok());
        version.ok_or_else(|| UpgradeError::Preflight {
            check: check.to_owned(),
            why: "it is not sampan".to_owned(),
        })
    }

    /// Checks the options, the format of the data, and that pods run.
    pub(crate) async fn self_test(&self) -> Result<(), UpgradeError> {
        run(&mut self.command(&[]), "pass its self-test", self.timeout).await.map(drop)
    }

    pub(crate) async fn compile(&self, image: &str) -> Result<(), UpgradeError> {
        let check = format!("compile image {image}");
        run(&mut self.command(&["--compile", image]), &check, COMPILE_TIMEOUT).await.map(drop)
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = Command::new(self.binary);
        command.arg(TRIAL_COMMAND).args(options).arg("--").args(&self.service.arguments);
        command.arg("--data-dir").arg(self.data_dir);
        command.env_clear().envs(self.service.environment.iter().cloned());
        let directory = Some(self.service.working_directory.as_path()).filter(|path| path.is_dir());
        command.current_dir(directory.unwrap_or(self.data_dir));
        command
    }
}

/// Runs a command that must succeed; returns its standard output.
async fn run(command: &mut Command, check: &str, limit: Duration) -> Result<String, UpgradeError> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let finished = async {
        let mut child = spawn(command).await?;
        let (output, errors) = tokio::join!(read(child.stdout.take()), read(child.stderr.take()));
        io::Result::Ok((child.wait().await?, output, errors))
    };
    let why = match tokio::time::timeout(limit, Box::pin(finished)).await {
        Ok(Ok((status, output, _))) if status.success() => return Ok(output),
        Ok(Ok((status, _, errors))) => match errors.trim_end().lines().next_back() {
            Some(line) => format!("{} ({status})", line.trim_start_matches("sampan: ")),
            None => format!("it ended with {status}"),
        },
        Ok(Err(error)) => format!("it cannot be run: {error}"),
        Err(_) => format!("it did not end within {} s", limit.as_secs()),
    };
    Err(UpgradeError::Preflight { check: check.to_owned(), why })
}

async fn spawn(command: &mut Command) -> io::Result<Child> {
    match command.spawn() {
        // A child that another thread forked while the file was written has it open until its own exec.
        Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
            tokio::time::sleep(Duration::from_secs(1)).await;
            command.spawn()
        }
        spawned => spawned,
    }
}

/// Reads a pipe to its end, and returns its beginning.
async fn read(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut kept = Vec::new();
    if let Some(mut pipe) = pipe {
        kept = sampan_util::bounded::read_to_end_async((&mut pipe).take(MAX_OUTPUT), MAX_OUTPUT)
            .await
            .unwrap_or_default();
        drop(tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await);
    }
    String::from_utf8_lossy(&kept).into_owned()
}
