//! Starts the compiler: a node runs it in a process of its own with limits for memory and time;
//! tests and tools run it in their own process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_util::system::{PORTABLE_VARIABLE, is_portable};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};

use super::child::CompileMode;
use super::{ArtifactError, CompilerError, Digest, ModuleBytes, ModuleError, ModuleSource, Target};
use super::{child, footprint, progress, turn};
use crate::compilers::HAS_COMPILERS;
use crate::engine::Tier;
use sampan_images::single_flight::Stage;

/// The time limit for one module.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How much of the compiler's error output is read, in bytes.
const MAX_STDERR_BYTES: u64 = 16 << 10;
/// How much of that an error message contains, in characters.
const MAX_SUMMARY_CHARS: usize = 400;
/// The least and the largest memory limit of the compiler, in bytes.
const MEMORY_LIMIT_RANGE: (u64, u64) = (1 << 30, 4 << 30);

/// The largest number of threads of one compiler.
const MAX_THREADS: usize = 8;
/// The compiler gets a thread for each so many bytes that it may use.
const MEMORY_PER_THREAD: u64 = 128 << 20;

/// The process IDs of the compilers that this process has started.
static RUNNING: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// The bytes that this process's compilers hold. They give them up when others need them.
pub fn memory_of_compilers() -> u64 {
    RUNNING.lock().iter().map(|pid| sampan_resources::anonymous_memory(Some(*pid))).sum()
}

/// Whether a compiler with a page file has reported progress. One that gives up at once has done no harm.
static HAS_PAGED: AtomicBool = AtomicBool::new(false);

/// Whether a compiler of this process has worked in a page file since the last call.
pub fn has_compiler_paged() -> bool {
    HAS_PAGED.swap(false, Relaxed)
}

/// A compiler in [`RUNNING`].
struct RunningGuard(Option<u32>);

impl RunningGuard {
    fn new(child: &Child) -> Self {
        let pid = child.id();
        if let Some(pid) = pid {
            RUNNING.lock().push(pid);
        }
        Self(pid)
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        RUNNING.lock().retain(|pid| Some(*pid) != self.0);
    }
}

/// The environment variable that tells this program that it was started to compile a module.
const STARTED_AS_COMPILER: &str = "_SAMPAN_COMPILER";

/// How modules are compiled.
#[derive(Clone, Debug)]
pub enum Compiler {
    /// In this process, on a thread for blocking work: for tests and tools. A node uses
    /// a process of its own, which may crash or run out of memory.
    InProcess,
    /// In a process of its own.
    Process(CompilerProcess),
}

/// The program that is started for each module.
#[derive(Clone, Debug)]
pub struct CompilerProcess {
    /// The program. Its `main` calls [`super::compile_child_main`].
    pub program: PathBuf,
    /// Arguments before those of `compile_child_main`.
    pub arguments: Vec<OsString>,
    /// Its whole environment.
    pub environment: Vec<(OsString, OsString)>,
    /// The limit of its memory in bytes; it is lower if the node has less to spare.
    pub memory: u64,
}

impl Compiler {
    /// The running program with the argument `compile`, limited to half of the machine's
    /// memory.
    #[must_use]
    pub fn this_program() -> Self {
        Self::Process(CompilerProcess {
            program: crate::system::own_program(),
            arguments: vec!["compile".into()],
            environment: vec![(STARTED_AS_COMPILER.into(), "1".into())],
            memory: (sampan_resources::memory().total / 2).clamp(MEMORY_LIMIT_RANGE.0, MEMORY_LIMIT_RANGE.1),
        })
    }

    /// Whether this process was started as [`Self::this_program`].
    #[must_use]
    pub fn is_this_process() -> bool {
        std::env::var_os(STARTED_AS_COMPILER).is_some()
    }

    /// Compiles a module into a file; without a target, for this node.
    ///
    /// # Errors
    /// When the module does not compile or the compiler fails.
    pub(super) async fn compile(
        &self,
        module: &ModuleSource,
        mode: CompileMode,
        target: Option<&Target>,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), ArtifactError> {
        if !HAS_COMPILERS {
            return Err(ArtifactError::NoCompiler);
        }
        // The wait does not count towards the time limit.
        let _turn = turn::take(stage).await;
        match self {
            Self::InProcess => {
                in_process(
                    module.digest,
                    module.bytes.clone(),
                    mode.tier(),
                    target.cloned(),
                    output.to_owned(),
                )
                .await
            }
            Self::Process(process) => {
                let mut process = process.clone();
                let mut cores = cores();
                if let Some(target) = target {
                    let target = serde_json::to_string(target).map_err(CompilerError::io)?;
                    process.environment.push((child::TARGET_VARIABLE.into(), target.into()));
                    // This machine's own pods keep the other half.
                    cores /= 2;
                }
                let run = process.run(module, mode, cores, output, stage);
                match tokio::time::timeout(COMPILE_TIMEOUT, run).await {
                    Ok(done) => done,
                    Err(_) => Err(CompilerError::TimedOut(COMPILE_TIMEOUT).into()),
                }
            }
        }
    }
}

async fn in_process(
    digest: Digest,
    module: ModuleBytes,
    tier: Tier,
    target: Option<Target>,
    output: PathBuf,
) -> Result<(), ArtifactError> {
    let work = move || {
        let mut module = module.read().map_err(ModuleError::read)?;
        if Digest::of(&module) != digest {
            return Err(ModuleError::DigestMismatch(digest).into());
        }
        let code = child::compile(&mut module, tier, target.as_ref())
            .map_err(|error| ArtifactError::Refused(format!("{error:#}")))?;
        std::fs::write(&output, code).map_err(ArtifactError::cache("writing compiled code"))
    };
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(CompilerError::io(error).into()))
}

impl CompilerProcess {
    /// Compiles with as many threads as the memory suggests, and with one if they need too much.
    async fn run(
        &self,
        module: &ModuleSource,
        mode: CompileMode,
        cores: usize,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), ArtifactError> {
        let threads = threads(cores, self.memory.min(footprint::spare()));
        match self.run_once(module, mode, threads, output, stage).await {
            Err(ArtifactError::OutOfMemory { .. }) if threads > 1 => {
                self.run_once(module, mode, 1, output, stage).await
            }
            done => done,
        }
    }

    async fn run_once(
        &self,
        ModuleSource { digest, bytes: module, .. }: &ModuleSource,
        mode: CompileMode,
        threads: usize,
        output: &Path,
        stage: &Stage,
    ) -> Result<(), ArtifactError> {
        let (input, bytes) = match module {
            ModuleBytes::Embedded(_) => {
                let unpacked = module.read().map_err(ModuleError::read)?;
                (Stdio::piped(), unpacked.into())
            }
            ModuleBytes::Memory(bytes) => (Stdio::piped(), bytes.clone()),
            ModuleBytes::File(path) => {
                let path = path.clone();
                let digest = *digest;
                let opened = tokio::task::spawn_blocking(move || open_verified(&path, &digest)).await;
                let opened = opened.map_err(ModuleError::read).flatten()?;
                (Stdio::from(opened), bytes::Bytes::new())
            }
        };
        let memory = self.memory.min(footprint::spare());
        let mut child =
            self.command(digest, mode, output, memory, threads).stdin(input).spawn().map_err(|error| {
                CompilerError::Spawn { program: self.program.clone(), source: Arc::new(error) }
            })?;
        let _running = RunningGuard::new(&child);
        let (status, message) =
            supervise(&mut child, &bytes, mode, stage).await.map_err(CompilerError::io)?;
        check_exit_status(status, &message, memory)
    }

    fn command(
        &self,
        digest: &Digest,
        mode: CompileMode,
        output: &Path,
        memory: u64,
        threads: usize,
    ) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .arg(digest.to_string())
            .arg(memory.to_string())
            .arg(output)
            .args(mode.argument())
            .env_clear()
            .env("RAYON_NUM_THREADS", threads.to_string())
            .env("MALLOC_ARENA_MAX", "2");
        if is_portable() {
            command.env(PORTABLE_VARIABLE, "1");
        }
        if mode == CompileMode::Paged {
            // mimalloc uses the page file only if it has no arena of its own.
            command.env("MIMALLOC_ARENA_RESERVE", "0");
        }
        if threads == 1 {
            // Returning freed pages at once is slower, and worth it only if memory is scarce.
            command.env("MIMALLOC_PURGE_DELAY", "0");
        }
        command
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The compiler's number of threads: one for each core, fewer if memory is scarce.
fn threads(cores: usize, spare: u64) -> usize {
    let affordable = usize::try_from(spare / MEMORY_PER_THREAD).unwrap_or(MAX_THREADS);
    cores.min(MAX_THREADS).min(affordable).max(1)
}

/// Opens a module's file and checks its digest, so that no compiler is started for a damaged file.
fn open_verified(path: &Path, digest: &Digest) -> Result<std::fs::File, ModuleError> {
    use std::io::Seek as _;
    let damaged = |error: io::Error| ModuleError::File { path: path.to_owned(), source: Arc::new(error) };
    let mut file = std::fs::File::open(path).map_err(damaged)?;
    let (found, _) = Digest::of_reader(&mut file).map_err(damaged)?;
    if found != *digest {
        return Err(ModuleError::FileMismatch(path.to_owned()));
    }
    file.rewind().map_err(damaged)?;
    Ok(file)
}

/// Sends the module to the compiler, reads its progress and waits for its end.
async fn supervise(
    child: &mut Child,
    bytes: &[u8],
    mode: CompileMode,
    stage: &Stage,
) -> io::Result<(ExitStatus, String)> {
    let input = child.stdin.take();
    let output = child.stdout.take();
    let errors = child.stderr.take();
    let feed = async {
        if let Some(mut input) = input {
            // If the compiler exits early, its exit status says why.
            let _ = input.write_all(bytes).await;
        }
    };
    let follow = async {
        let Some(output) = output else { return };
        let mut lines = BufReader::new(output).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if let Some(current) = progress::read(&line) {
                stage.set(current);
                HAS_PAGED.fetch_or(mode == CompileMode::Paged, Relaxed);
            }
        }
    };
    let listen = async {
        let mut message = Vec::new();
        if let Some(mut errors) = errors {
            message = sampan_util::bounded::read_to_end_async(
                (&mut errors).take(MAX_STDERR_BYTES),
                MAX_STDERR_BYTES,
            )
            .await?;
            // The remaining output is read too, so that the compiler does not block on writing it.
            tokio::io::copy(&mut errors, &mut tokio::io::sink()).await?;
        }
        io::Result::Ok(String::from_utf8_lossy(&message).trim().to_owned())
    };
    // The pipes are served concurrently, because the compiler blocks on any that is full.
    let ((), (), message, status) = tokio::join!(feed, follow, listen, child.wait());
    Ok((status?, message?))
}

/// Interprets the compiler's exit status.
fn check_exit_status(status: ExitStatus, message: &str, memory: u64) -> Result<(), ArtifactError> {
    let exhausted =
        |needed: u64| ArtifactError::OutOfMemory { needed: needed.max(memory + memory / 4), spare: memory };
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) if code == i32::from(footprint::EXIT_OUT_OF_MEMORY) => {
            Err(exhausted(message.parse().unwrap_or(0)))
        }
        // The kernel was faster than the compiler's own check.
        (None, Some(libc::SIGKILL)) => Err(exhausted(0)),
        // Rust's runtime prints this and aborts when an allocation fails; the signal alone does not tell it from a bug.
        _ if message.contains("memory allocation of") => Err(exhausted(0)),
        (Some(code), _) if code == i32::from(child::EXIT_REFUSED) => {
            Err(ArtifactError::Refused(message.to_owned()))
        }
        _ => Err(CompilerError::Crashed { status, memory, stderr: summary(message) }.into()),
    }
}

/// A crash message on one line, without hints for debugging.
fn summary(message: &str) -> String {
    let lines = message.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("note: "));
    let summary = lines.collect::<Vec<_>>().join("; ");
    summary.chars().take(MAX_SUMMARY_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compilers_exit_status_says_whether_the_module_is_invalid() {
        let exit = |code: i32| ExitStatus::from_raw(code << 8);
        let signal = ExitStatus::from_raw;
        assert!(check_exit_status(exit(0), "chatter", 0).is_ok());
        for (status, message, mebibytes) in [
            (exit(66), "314572800", 300),
            (signal(6), "memory allocation of 8 bytes failed", 120),
            (signal(9), "", 120),
        ] {
            let error = check_exit_status(status, message, 96 << 20).unwrap_err();
            let ArtifactError::OutOfMemory { needed, spare } = error else { panic!("{error:?}") };
            assert_eq!((needed, spare), (mebibytes << 20, 96 << 20), "{status}");
        }
        for (status, message, expected) in [
            (exit(65), "bad\nmodule", "the module does not compile: bad\nmodule"),
            (
                exit(101),
                "\nthread panicked at x:\nno memory\nnote: run with a backtrace",
                "the compiler failed: exit code 101: thread panicked at x:; no memory",
            ),
            (signal(6), "", "the compiler failed: ended by signal 6; it may use 512 MiB of memory"),
        ] {
            let error = check_exit_status(status, message, 512 << 20).unwrap_err();
            assert_eq!(sampan_util::error::chain(&error), expected);
        }
    }
}
