//! A POSIX shell. Programs, subshells and pipelines are tasks in one thread, each with its own descriptors, variables and
//! working directory.

mod arithmetic;
mod ast;
mod builtins;
mod declare;
mod evaluate;
mod expand;
mod fields;
pub mod jobs;
mod options;
mod parser;
pub mod pattern;
mod read;
mod redirect;
mod simple;
mod start;
mod traps;
mod variables;
mod words;

use std::collections::HashMap;
use std::rc::Rc;

pub use self::start::sh;

use self::ast::Command;
use self::options::Options;
use self::traps::Traps;
use self::variables::Variables;
use crate::descriptors::Descriptors;
use crate::stream::Stream;

/// Why commands end early.
#[derive(Debug)]
enum Interrupt {
    /// `break`: leaves this many loops.
    Break(u32),
    /// `continue`: leaves one loop less than this number, and continues the next one.
    Continue(u32),
    /// Returns from the function or sourced script.
    Return,
    /// The shell ends.
    Exit,
}

type Flow = Result<(), Interrupt>;

/// The state of a shell. A clone is a subshell.
#[derive(Clone)]
struct Shell {
    /// `$0`
    name: String,
    arguments: Vec<String>,
    variables: Variables,
    functions: Rc<HashMap<String, Rc<Command>>>,
    directory: String,
    descriptors: Descriptors,
    options: Options,
    traps: Traps,
    /// `$?`
    status: i32,
    /// Whether a `$(…)` in the command that is being expanded has set the status.
    substituted: bool,
    /// Whether `exit` was called, which ends an interactive shell too.
    leaves: bool,
    last_job: Option<u32>,
    process_id: u32,
    line: u32,
    /// When it began, in seconds since 1970.
    started: i64,
    /// If above 0, `set -e` ignores failures.
    tolerant: u32,
    /// The numbers of nested loops, and of nested functions or sourced scripts.
    loops: u32,
    calls: u32,
    /// Whether it is the container's main program.
    first: bool,
    /// Whether it reads commands from a terminal.
    interactive: bool,
    /// The number of commands since other tasks could run.
    commands: u32,
}

/// The largest depth of function calls.
const MAX_CALL_DEPTH: u32 = 200;

impl Shell {
    /// A copy of this shell for commands that must not change it.
    fn subshell(&self) -> Self {
        let mut shell = self.clone();
        shell.traps = self.traps.inherited();
        shell.first = false;
        shell.interactive = false;
        shell
    }

    async fn complain(&self, message: &str) {
        let place = if self.interactive { String::new() } else { format!("line {}: ", self.line) };
        let text = format!("{}: {place}{message}\n", self.name);
        let _ = self.descriptors.get(2).write(text.as_bytes()).await;
    }

    /// Ends the shell because of an error; an interactive one continues with the next line.
    async fn fatal<T>(&mut self, message: &str) -> Result<T, Interrupt> {
        self.complain(message).await;
        self.status = 2;
        Err(Interrupt::Exit)
    }

    fn output(&self) -> Stream {
        self.descriptors.get(1)
    }
}
