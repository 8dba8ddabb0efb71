//! Runs the shell command of a build, which ends with this process however that ends.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use sampan_base::error::{CommandError, WithContext};

/// The leader of the build's process group. Unless it gets a line, it ends the group when its input is closed.
const GUARD: &str = "read -r line || { trap '' TERM; kill -s TERM 0; sleep 1; kill -s KILL 0; }";
/// Outside the terminal's own process group, a prompt for a password would stop the build for good. This makes it fail.
const WITHOUT_TERMINAL: &str = r#"trap '' TTIN TTOU; exec sh -c "$1""#;
/// The variable with the path of this program, from which a build gets its support code.
const PROGRAM_VARIABLE: &str = "SAMPAN";

/// Runs the command that builds an image or a component, with its output on the terminal.
pub(super) fn run_build(kind: &str, name: &str, command: &str, directory: &Path) -> Result<(), CommandError> {
    sampan_base::output::print(&format!("{name}: {command}\n"));
    let failed = || format!("{kind} {name}: '{command}' failed");
    let status = run_guarded(command, directory).with_context(failed)?;
    if status.success() { Ok(()) } else { Err(CommandError::new(failed())) }
}

fn run_guarded(command: &str, directory: &Path) -> io::Result<ExitStatus> {
    let mut guard = Command::new("sh");
    guard.args(["-c", GUARD]).process_group(0);
    let mut guard = guard.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

    let mut build = Command::new("sh");
    build.args(["-c", WITHOUT_TERMINAL, "sh", command]).process_group(guard.id().cast_signed());
    build.envs(std::env::current_exe().map(|program| (PROGRAM_VARIABLE, program)));
    let status = build.current_dir(directory).stdin(Stdio::null()).status();

    // A compiler's daemon may stay for the next build. The write fails if the build has ended its own group.
    if let Some(mut input) = guard.stdin.take() {
        drop(input.write_all(b"\n"));
    }
    guard.wait()?;
    status
}
