//! Runs commands in running containers: other programs with the container's files, network and limits.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use sampan_cri::{ContainerId, ContainerState, Input, Output, RuntimeError, Streams, TerminalSizes};
use sampan_images::Digest;
use sampan_images::single_flight::SingleFlight;
use sampan_util::error::chain;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Inner;
use super::linked::LinkedContainer;
use crate::command::file::{self, Executable};
use crate::command::{self, is_interactive_shell, is_own, toolbox};
use crate::container::exit::ABORTED;
use crate::container::{Container, Launch, Termination, profile};
use crate::guest::program::{LoadError, Program, RunMode};
use crate::stdio::output::PipeStream;
use crate::stdio::terminal::{Effect, Terminal};
use crate::stdio::{Interrupts, Pipe, Stdin, Stdio};

/// How many bytes are copied at a time.
const COPY_BUFFER_BYTES: usize = 32 << 10;
/// The exit code of a program that the user ended with Ctrl-C.
const INTERRUPTED: i32 = 130;
/// How long a command waits for the size of its terminal.
const TERMINAL_SIZE_TIMEOUT: Duration = Duration::from_millis(200);
/// How many programs stay linked without a running container.
const MAX_RECENT_PROGRAMS: usize = 4;

/// The programs that were last run as commands: probes run the same ones again and again.
#[derive(Default)]
pub(super) struct RecentPrograms(Mutex<VecDeque<Arc<Program>>>);

impl RecentPrograms {
    fn touch(&self, program: &Arc<Program>) {
        let mut recent = self.0.lock();
        if recent.back().is_some_and(|last| Arc::ptr_eq(last, program)) {
            return;
        }
        recent.retain(|known| !Arc::ptr_eq(known, program));
        recent.push_back(program.clone());
        if recent.len() > MAX_RECENT_PROGRAMS {
            recent.pop_front();
        }
    }
}

/// The programs of commands that are being loaded, by their module's digest; the toolbox has none. Loading goes on when the
/// command is cancelled: otherwise a probe whose timeout is shorter than the compilation would never succeed.
#[derive(Default)]
pub(super) struct LoadingPrograms(SingleFlight<Option<Digest>, Result<Arc<Program>, String>>);

impl LoadingPrograms {
    async fn join(
        &self,
        module: Option<Digest>,
        load: impl Future<Output = Result<Arc<Program>, LoadError>> + Send + 'static,
    ) -> Result<Arc<Program>, String> {
        let loading = self.0.join(module, |_| load.map_err(|error| chain(&error)).boxed());
        sampan_util::spawn(loading.clone());
        loading.await
    }
}

/// Ends the output streams when the guest has ended, for whatever reason.
struct Outputs {
    stdout: Pipe,
    stderr: Pipe,
}

impl Drop for Outputs {
    fn drop(&mut self) {
        self.stdout.end();
        self.stderr.end();
    }
}

/// Records a CPU profile and writes it to standard output; returns the exit code.
async fn write_profile(container: &Container, arguments: &[String], streams: Streams) -> i32 {
    let (code, text, stream) = match profile::record(container, arguments).await {
        Ok(profile) => (0, profile, streams.stdout),
        Err(error) => (1, format!("{error}\n"), streams.stderr.or(streams.stdout)),
    };
    let Some(mut stream) = stream else { return code };
    if stream.write_all(text.as_bytes()).await.is_ok() && stream.flush().await.is_ok() { code } else { 1 }
}

impl Inner {
    pub(super) async fn exec(
        self: &Arc<Self>,
        id: &ContainerId,
        command: Vec<String>,
        streams: Streams,
    ) -> Result<i32, RuntimeError> {
        let (linked, own) = self.running_container(id)?;
        let container = linked.container.clone();
        if let Some((name, arguments)) = command.split_first()
            && name == profile::COMMAND
        {
            return Ok(write_profile(&container, arguments, streams).await);
        }
        let surroundings = self
            .launch(&container, &own)
            .await
            .map_err(|error| RuntimeError::Start { why: chain(&error) })?;
        let interactive = is_interactive_shell(&command);
        let (program, arguments) = self.resolve_program(&container, own, command, &surroundings).await?;
        if program.command().is_none() {
            let why = format!("exec {:?}: the program is a handler, not a command", arguments.join(" "));
            return Err(RuntimeError::Start { why });
        }
        let Streams { stdin, stdout, stderr, terminal } = streams;
        let has_terminal = terminal.is_some();
        let variables = match terminal {
            Some(sizes) => terminal_variables(sizes).await,
            None => Vec::new(),
        };
        let launch = surroundings.of_command(arguments, variables);
        let outputs = Outputs { stdout: Pipe::default(), stderr: Pipe::default() };
        let out = outputs.stdout.clone();
        let err = outputs.stderr.clone();
        let input = if stdin.is_some() {
            Stdin::new(Pipe::default(), CancellationToken::new(), has_terminal)
        } else {
            Stdin::closed()
        };
        let interrupt = CancellationToken::new();
        let interrupts = launch.interrupts.clone();
        let guest = self.spawn(linked, program, launch, input.clone(), outputs, &interrupt)?;
        let carried = async {
            let (guest, (), ()) = tokio::join!(guest, drain(&out, stdout), drain(&err, stderr));
            guest.unwrap_or_else(|error| Termination::Trap(ABORTED, error.to_string()))
        };
        let fed = async {
            match stdin {
                Some(stdin) if has_terminal => {
                    let terminal = Mutex::new(Terminal::default());
                    let keyboard =
                        Keyboard { terminal: &terminal, stdin: &input, interrupts: &interrupts, interactive };
                    match keyboard.run(stdin, |shown| out.push(shown)).await {
                        InputEnd::Interrupt => interrupt.cancel(),
                        InputEnd::All => input.pipe().end(),
                    }
                }
                Some(stdin) => {
                    feed(stdin, input.pipe()).await;
                    input.pipe().end();
                }
                None => {}
            }
            // The command continues after the end of its input.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            ended = carried => Ok(ended.code()),
            () = fed => Ok(0),
        }
    }

    /// A running container and its own program.
    pub(super) fn running_container(
        &self,
        id: &ContainerId,
    ) -> Result<(Arc<LinkedContainer>, Arc<Program>), RuntimeError> {
        let linked = self.linked(id)?;
        match (linked.container.state(), linked.program()) {
            (ContainerState::Running { .. }, Some(program)) => Ok((linked, program)),
            _ => Err(RuntimeError::Start { why: "the container is not running".to_owned() }),
        }
    }

    fn spawn(
        &self,
        linked: Arc<LinkedContainer>,
        program: Arc<Program>,
        mut launch: Launch,
        stdin: Stdin,
        outputs: Outputs,
        interrupt: &CancellationToken,
    ) -> Result<AbortOnDropHandle<Termination>, RuntimeError> {
        let container = linked.container.clone();
        let command_slot = super::start::take_command(&container)?;
        let interrupt = interrupt.clone();
        let (number, signalled) = container.commands.add(launch.command_line());
        launch.number = number;
        let launch = Arc::new(launch);
        let guest = self.threads.batch().spawn(async move {
            let terminal = wasmtime_wasi::cli::IsTerminal::is_terminal(&stdin);
            // A terminal has only one output stream.
            let stderr = if terminal { &outputs.stdout } else { &outputs.stderr };
            let output = |pipe: &Pipe| Arc::new(PipeStream::new(pipe.clone(), terminal));
            let streams = Stdio { stdin: Arc::new(stdin), stdout: output(&outputs.stdout), stderr: output(stderr) };
            let ended = match &program.run {
                RunMode::Command(pre) => tokio::select! {
                    ended = command::call(&container, linked.host.clone(), pre, &launch, streams) => match ended {
                        // The container is ending, and has removed the files that the command needs.
                        ended if ended.code() != 0 && linked.program().is_none() => Termination::Killed,
                        ended => ended,
                    },
                    () = container.ended.cancelled() => Termination::Killed,
                    Ok(signal) = signalled => Termination::Code(128 + i32::from(signal)),
                    () = interrupt.cancelled() => Termination::Code(INTERRUPTED),
                },
                RunMode::Handler(_) | RunMode::Reactor => {
                    Termination::CannotRun("the program is a handler".to_owned())
                }
            };
            if let Some(text) = ended.log_line() {
                stderr.push(crate::stdio::output::translate_newlines(format!("{text}\n").into(), terminal));
            }
            drop(outputs);
            drop(command_slot);
            ended
        });
        Ok(AbortOnDropHandle::new(guest))
    }

    /// Finds the program that a command names: a file of the container, the container's own program, or a program
    /// of the toolbox. Also returns the command's arguments.
    pub(super) async fn resolve_program(
        self: &Arc<Self>,
        container: &Arc<Container>,
        own: Arc<Program>,
        mut command: Vec<String>,
        surroundings: &Arc<Launch>,
    ) -> Result<(Arc<Program>, Vec<String>), RuntimeError> {
        let name = match command.first() {
            Some(name) if !name.is_empty() => name.clone(),
            _ => return Err(RuntimeError::Start { why: "no command specified".to_owned() }),
        };
        let cannot = |why: String| RuntimeError::Start { why: format!("exec {name:?}: {why}") };
        let is_own = |name: &str| {
            !own.imports.toolbox && own.command().is_some() && is_own(name, &container.config, &own)
        };
        let paths = if name.contains('/') || name.ends_with(".wasm") {
            vec![name.clone()]
        } else if is_own(&name) || toolbox::provides(&name) {
            Vec::new()
        } else {
            let directories = surroundings.variable("PATH").unwrap_or(toolbox::DEFAULT_PATH).split(':');
            directories.map(|directory| format!("{directory}/{name}")).collect()
        };
        for found_at in paths {
            let path = found_at.clone();
            let read = surroundings.blocking(move |launch| {
                let found = file::read(&launch.tree, &Path::new(launch.working_dir()).join(path))?;
                Ok::<_, std::io::Error>(found.map(|found| match found {
                    Executable::Module(module) => Ok((Digest::of(&module), module)),
                    Executable::Script(interpreter) => Err(interpreter),
                }))
            });
            match read.await.map_err(|error| cannot(error.to_string()))? {
                Some(Ok((digest, module))) => {
                    let inner = self.clone();
                    let load = async move { inner.module(digest, module).await };
                    let program = self.loading.join(Some(digest), load).await.map_err(cannot)?;
                    self.check_grants(&program, &container.config)
                        .map_err(|error| cannot(error.to_string()))?;
                    return Ok((program, command));
                }
                Some(Err(interpreter)) => {
                    command.splice(..1, interpreter.into_iter().chain([found_at]));
                    break;
                }
                None => {}
            }
        }
        let program = command.first().map_or("", String::as_str);
        if is_own(program) || (own.imports.toolbox && toolbox::provides(program)) {
            return Ok((own, command));
        }
        if toolbox::provides(program) {
            let inner = self.clone();
            let load = async move { inner.toolbox().await };
            let program = self.loading.join(None, load).await.map_err(cannot)?;
            return Ok((program, command));
        }
        if program != name {
            return Err(cannot(format!("its interpreter {program:?} is not in the toolbox")));
        }
        Err(cannot("executable file not found in the container, its image or the toolbox".to_owned()))
    }

    pub(super) async fn module(&self, digest: Digest, module: Bytes) -> Result<Arc<Program>, LoadError> {
        // An image with the same module has a configuration too, so it needs another key.
        let key = format!("module {digest}");
        if let Some(program) = self.programs.linked(&key) {
            return Ok(program);
        }
        let artifact = self.artifacts.module(digest, module).await?;
        self.link(&key, &artifact)
    }

    async fn toolbox(&self) -> Result<Arc<Program>, LoadError> {
        if let Some(program) = self.programs.linked(sampan_images::TOOLBOX) {
            self.recent.touch(&program);
            return Ok(program);
        }
        let artifact = self.artifacts.named(sampan_images::TOOLBOX).await?;
        self.link(sampan_images::TOOLBOX, &artifact)
    }

    fn link(
        &self,
        key: &str,
        artifact: &sampan_engine::artifact::Artifact,
    ) -> Result<Arc<Program>, LoadError> {
        let program = self.programs.link(key, artifact).map_err(LoadError::Link)?;
        self.recent.touch(&program);
        Ok(program)
    }
}

/// The environment variables for a program with a terminal.
async fn terminal_variables(mut sizes: TerminalSizes) -> Vec<(String, String)> {
    let mut variables = vec![("TERM".to_owned(), "xterm".to_owned())];
    let reported = tokio::time::timeout(TERMINAL_SIZE_TIMEOUT, sizes.wait_for(Option::is_some)).await;
    if let Ok(Ok(size)) = reported
        && let Some((columns, rows)) = *size
    {
        variables.push(("COLUMNS".to_owned(), columns.to_string()));
        variables.push(("LINES".to_owned(), rows.to_string()));
    }
    variables
}

/// Copies output until its end.
pub(super) async fn drain(pipe: &Pipe, output: Option<Output>) {
    let Some(mut output) = output else { return pipe.close() };
    while let Some(bytes) = pipe.next(COPY_BUFFER_BYTES).await {
        // The client has closed the stream; the program continues without it.
        if output.write_all(&bytes).await.is_err() || output.flush().await.is_err() {
            return pipe.close();
        }
    }
    drop(output.shutdown().await);
}

/// Copies input until its end.
pub(super) async fn feed(mut input: Input, pipe: &Pipe) {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(COPY_BUFFER_BYTES);
        match input.read_buf(&mut buffer).await {
            Ok(1..) => pipe.write(buffer.split().freeze()).await,
            Ok(0) | Err(_) => return,
        }
    }
}

/// Why a [`Keyboard`] has stopped reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputEnd {
    /// The user interrupts the program.
    Interrupt,
    /// The input has ended.
    All,
}

/// Reads what a user types at a terminal.
pub(super) struct Keyboard<'a> {
    /// The terminal.
    pub terminal: &'a Mutex<Terminal>,
    /// The guest's standard input.
    pub stdin: &'a Stdin,
    /// Where the guest may handle Ctrl-C itself.
    pub interrupts: &'a Interrupts,
    /// Whether the guest is an interactive shell, which Ctrl-C does not end while it waits for a command.
    pub interactive: bool,
}

impl Keyboard<'_> {
    /// Handles the typed bytes.
    pub(super) async fn run(&self, mut input: Input, show: impl Fn(Bytes)) -> InputEnd {
        let mut keys = [0; 1024];
        while let Ok(count @ 1..) = input.read(&mut keys).await {
            let effects = self.terminal.lock().handle_input(keys.get(..count).unwrap_or_default());
            for effect in effects {
                if matches!(effect, Effect::Interrupt) {
                    self.stdin.discard();
                }
                match effect {
                    Effect::Show(shown) => show(shown),
                    Effect::Read(line) => self.stdin.pipe().write(line).await,
                    Effect::End => self.stdin.pipe().push_end(),
                    Effect::Interrupt if self.interrupts.deliver(Instant::now()) => {}
                    Effect::Interrupt if self.interactive && self.stdin.is_awaited() => {
                        self.stdin.pipe().write(Bytes::from_static(b"\n")).await;
                    }
                    Effect::Interrupt => return InputEnd::Interrupt,
                }
            }
        }
        InputEnd::All
    }
}
