//! The compiler's process: reads one module, writes its compiled code, and exits. If a module
//! crashes the compiler or exhausts its memory, the node is not affected.
//!
//! Arguments: the module's digest, the memory limit in bytes, the output file, and optionally a [`CompileMode`]. The module
//! is read from standard input. The variable [`TARGET_VARIABLE`] may name another machine to compile for.
//! Progress goes to standard output (see `progress`). Exit code
//! [`EXIT_REFUSED`] means that the module is invalid; the reason is then on standard error. For a lack of memory see
//! `footprint`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;

use sampan_images::{DebugInfo, Stripped};
use sampan_util::bounded;
use sampan_util::error::chain;
use wasmtime::Engine;

use super::{Digest, Target};
use super::{footprint, progress};
use crate::engine::Tier;
use crate::{compilers, system};

/// The environment variable with a [`Target`] in JSON.
pub(super) const TARGET_VARIABLE: &str = "SAMPAN_COMPILE_TARGET";
/// Exit code: the module cannot be compiled.
pub(super) const EXIT_REFUSED: u8 = 65;
/// Exit code: the arguments are wrong, or the system failed.
const EXIT_FAILED: u8 = 70;
/// Debug information is left out if it is larger than this part of the memory: the compiler copies it several times.
const DEBUG_SHARE: u64 = 16;
/// The largest module that comes through a pipe, in bytes.
const MAX_PIPED: u64 = 512 << 20;

/// How a module is compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompileMode {
    Optimised,
    Baseline,
    /// Optimised, with the compiler's heap in a file.
    Paged,
}

impl CompileMode {
    /// The last argument of the compiler's process.
    pub(super) fn argument(self) -> Option<&'static str> {
        match self {
            Self::Optimised => None,
            Self::Baseline => Some("baseline"),
            Self::Paged => Some("paged"),
        }
    }

    pub(super) fn tier(self) -> Tier {
        if self == Self::Baseline { Tier::Baseline } else { Tier::Optimised }
    }
}

#[derive(Debug, thiserror::Error)]
enum ChildError {
    /// The module is invalid. Only this error ends the process with [`EXIT_REFUSED`].
    #[error("{0:#}")]
    Refused(wasmtime::Error),
    #[error("arguments must be: digest, bytes of memory, output file")]
    Usage,
    #[error("invalid argument {}", .0.display())]
    InvalidArgument(OsString),
    #[error("invalid target")]
    InvalidTarget(#[source] serde_json::Error),
    #[error("the module does not match digest {0}")]
    DigestMismatch(Digest),
    #[error("{operation}")]
    Io { operation: &'static str, source: io::Error },
}

/// The main function of the compiler's process; `arguments` without the program's name.
pub fn compile_child_main(arguments: Vec<OsString>) -> ExitCode {
    compile_child(&arguments).into()
}

/// The same, with the exit code as a number.
#[must_use]
pub fn compile_child(arguments: &[OsString]) -> u8 {
    let Err(error) = run(arguments) else { return 0 };
    // This fails if the parent has ended.
    let _ = writeln!(io::stderr(), "{}", chain(&error));
    if matches!(error, ChildError::Refused(_)) { EXIT_REFUSED } else { EXIT_FAILED }
}

fn run(arguments: &[OsString]) -> Result<(), ChildError> {
    let failed = |operation: &'static str| move |source: io::Error| ChildError::Io { operation, source };
    let last = arguments.last().and_then(|last| last.to_str());
    let named = [CompileMode::Baseline, CompileMode::Paged].into_iter().find(|mode| mode.argument() == last);
    let (mode, arguments) = match (named, arguments) {
        (Some(mode), [others @ .., _]) => (mode, others),
        (_, all) => (CompileMode::Optimised, all),
    };
    let [digest, memory, output] = arguments else {
        return Err(ChildError::Usage);
    };
    let digest: Digest = parsed(digest)?;
    let memory = parsed(memory)?;
    let target = match std::env::var(TARGET_VARIABLE) {
        Ok(json) => Some(serde_json::from_str::<Target>(&json).map_err(ChildError::InvalidTarget)?),
        Err(_) => None,
    };
    // A server uses no page file for the modules of other nodes.
    let can_page = mode != CompileMode::Paged && target.is_none();
    apply_limits(memory, can_page).map_err(failed("setting the compiler's resource limits"))?;
    let (mut module, found) = read_module(mode, memory).map_err(failed("reading the module"))?;
    // A different digest also shows that the node stopped before it had sent the whole module.
    if found != digest {
        return Err(ChildError::DigestMismatch(digest));
    }
    // The estimate is rough, so a module that might fit is tried.
    let needed = footprint::estimate(&module);
    let fits = match mode {
        CompileMode::Optimised | CompileMode::Baseline => needed / 3 * 2 <= memory,
        CompileMode::Paged => needed <= footprint::MAX_PAGED && memory >= footprint::MIN_RESIDENT,
    };
    if !fits {
        footprint::exit_out_of_memory(needed);
    }
    if mode == CompileMode::Paged
        && let Some(directory) = Path::new(output).parent()
    {
        footprint::page_to_file(directory).map_err(failed("creating the compiler's page file"))?;
    }
    progress::start_counting(&module);
    let code = compile(&mut module, mode.tier(), target.as_ref()).map_err(ChildError::Refused)?;
    std::fs::write(Path::new(output), code).map_err(failed("writing the compiled code"))
}

/// The module on standard input and its digest. Ends the process if that alone would take more than `memory` bytes.
fn read_module(mode: CompileMode, memory: u64) -> io::Result<(Vec<u8>, Digest)> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    if !input.metadata()?.is_file() {
        // The node pipes only modules that it has in its own memory.
        let module = bounded::read_to_end(input, MAX_PIPED)?;
        let digest = Digest::of(&module);
        return Ok((module, digest));
    }
    let whole = Stripped::plan(&mut input, DebugInfo::Keep)?;
    let lean = Stripped::plan(&mut input, DebugInfo::Cut)?;
    let debug_info = whole.size().saturating_sub(lean.size());
    let plan = if mode != CompileMode::Paged && debug_info <= memory / DEBUG_SHARE { whole } else { lean };
    if plan.size() > memory {
        footprint::exit_out_of_memory(footprint::estimate_without_code(plan.size()));
    }
    plan.read(input)
}

fn parsed<T: std::str::FromStr>(argument: &OsStr) -> Result<T, ChildError> {
    let parsed = argument.to_str().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| ChildError::InvalidArgument(argument.to_owned()))
}

/// Lowers the priority, limits the memory, and makes this process the first that the kernel kills for memory.
fn apply_limits(memory: u64, can_page: bool) -> io::Result<()> {
    system::prefer_for_oom_kill();
    // On Linux, only threads that start later get the lower priority: the one that enforces the limit must not wait for them.
    footprint::enforce(memory, can_page)?;
    // The priority is that of guests: a pod that waits for its code is as important as one that runs. At a lower one, a
    // busy machine would leave it waiting for minutes.
    Ok(rustix::process::setpriority_process(None, system::NICE)?)
}

/// Compiles a module or a component for this node's engines, or with the optimising compiler for a target.
///
/// # Errors
/// When the module or the target is invalid.
pub(super) fn compile(module: &mut [u8], tier: Tier, target: Option<&Target>) -> wasmtime::Result<Vec<u8>> {
    let class = super::engine_class(module);
    sampan_images::rename_candidates(module);
    let config = match target {
        Some(target) => target.config(class)?,
        None => tier.config(class),
    };
    compilers::precompile(&Engine::new(&config)?, module)
}
