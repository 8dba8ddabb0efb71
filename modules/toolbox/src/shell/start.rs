//! The program `sh`: its options, and the source of its commands.

use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;

use futures_util::future::{Either, select};

use super::options::Options;
use super::parser::Parser;
use super::traps::Traps;
use super::variables::Variables;
use super::{Interrupt, Shell};
use crate::descriptors::Descriptors;
use crate::process::{Failure, NOT_FOUND, Outcome, Process, describe};
use crate::{reactor, sys};

/// The source of the commands.
enum Script {
    Text(String),
    Input,
}

/// The status of a command that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// What commands change only while they run. One that is abandoned cannot change it back.
struct Surroundings {
    descriptors: Descriptors,
    arguments: Vec<String>,
}

impl Surroundings {
    fn of(shell: &Shell) -> Self {
        Self { descriptors: shell.descriptors.clone(), arguments: shell.arguments.clone() }
    }

    fn restore(&self, shell: &mut Shell) {
        shell.descriptors = self.descriptors.clone();
        shell.arguments.clone_from(&self.arguments);
        shell.variables.leave(0);
        shell.tolerant = 0;
        shell.loops = 0;
        shell.calls = 0;
    }
}

/// `sh [options] [-c text | file] [arguments]`
pub async fn sh(process: &mut Process) -> Outcome {
    let mut shell = Shell::new(process);
    let script = shell.begin(process).await?;
    match script {
        Script::Text(text) => {
            let _ = shell.run_text(&text).await;
        }
        Script::Input => shell.read_commands().await,
    }
    Ok(shell.end().await)
}

impl Shell {
    fn new(process: &Process) -> Self {
        let mut variables = Variables::new(&process.environment);
        for (name, value) in [("PATH", "/bin:/usr/bin"), ("IFS", " \t\n"), ("OPTIND", "1"), ("PS4", "+ ")] {
            if variables.get(name).is_none() {
                let _ = variables.set(name, value);
            }
        }
        Self {
            name: process.name.clone(),
            arguments: Vec::new(),
            variables,
            functions: Rc::new(HashMap::new()),
            directory: process.directory.clone(),
            descriptors: process.descriptors.clone(),
            options: Options::default(),
            traps: Traps::default(),
            status: 0,
            substituted: false,
            leaves: false,
            last_job: None,
            process_id: if process.first {
                sys::container::own_number()
            } else {
                (sys::random() % 30_000) as u32 + 1000
            },
            line: 1,
            started: sys::now().seconds,
            tolerant: 0,
            loops: 0,
            calls: 0,
            first: process.first,
            interactive: false,
            commands: 0,
        }
    }

    /// Parses the program's arguments.
    async fn begin(&mut self, process: &mut Process) -> Result<Script, Failure> {
        let mut arguments = std::mem::take(&mut process.arguments).into_iter().peekable();
        let (mut command, mut from_input) = (false, false);
        while let Some(argument) =
            arguments.next_if(|argument| argument.starts_with(['-', '+']) && argument.len() > 1)
        {
            if argument == "--" {
                break;
            }
            if argument.starts_with("--") {
                // Long options such as `--login` are ignored.
                continue;
            }
            let on = argument.starts_with('-');
            for letter in argument.chars().skip(1) {
                let known = match letter {
                    'c' => {
                        command = true;
                        true
                    }
                    's' => {
                        from_input = true;
                        true
                    }
                    'i' => {
                        self.interactive = true;
                        true
                    }
                    'l' => true,
                    'o' => arguments.next().is_some_and(|name| self.options.set_named(&name, on)),
                    letter => self.options.set(letter, on),
                };
                if !known {
                    return Err(Failure::Message(2, format!("illegal option -{letter}")));
                }
            }
        }
        if command {
            let text = arguments.next().ok_or(Failure::Message(2, "-c requires an argument".to_owned()))?;
            if let Some(name) = arguments.next() {
                self.name = name;
            }
            self.arguments = arguments.collect();
            return Ok(Script::Text(text));
        }
        if !from_input && let Some(file) = arguments.next() {
            self.arguments = arguments.collect();
            self.name.clone_from(&file);
            let missing = |why: String| Failure::Message(NOT_FOUND, format!("can't open '{file}': {why}"));
            let stream = process.open(&file, sys::How::Read).map_err(|error| missing(describe(&error)))?;
            let text = stream.read_all().await.map_err(|error| missing(describe(&error)))?;
            return Ok(Script::Text(String::from_utf8_lossy(&text).into_owned()));
        }
        self.arguments = arguments.collect();
        self.interactive |= process.first && sys::is_terminal(0);
        Ok(Script::Input)
    }

    /// Runs the commands of the input. At a terminal, Ctrl-C abandons those of the present line.
    async fn read_commands(&mut self) {
        let mut at_prompt = Surroundings::of(self);
        if !self.interactive {
            return self.read_lines(&mut at_prompt).await;
        }
        loop {
            let interrupt = pin!(reactor::wait(sys::interrupt_event()));
            if let Either::Right(_) = select(interrupt, pin!(self.read_lines(&mut at_prompt))).await {
                return;
            }
            at_prompt.restore(self);
            // As at a terminal, lines that were typed or pasted ahead do not run.
            self.descriptors.get(0).discard();
            self.status = INTERRUPTED;
        }
    }

    /// Reads commands line by line, so that the commands can read the lines after them.
    async fn read_lines(&mut self, at_prompt: &mut Surroundings) {
        let input = self.descriptors.get(0);
        let mut text = String::new();
        let mut line = 1;
        loop {
            if self.interactive {
                *at_prompt = Surroundings::of(self);
            }
            self.prompt(if text.is_empty() { "PS1" } else { "PS2" }).await;
            let Ok(Some(more)) = input.line(b'\n').await else { break };
            text.push_str(&String::from_utf8_lossy(&more));
            let mut parser = Parser::new(&text, line);
            let mut flow = Ok(());
            let mut incomplete = false;
            while flow.is_ok() {
                match parser.next_commands() {
                    Ok(None) => break,
                    Ok(Some(list)) => flow = self.list(&list).await,
                    Err(error) if error.incomplete => {
                        incomplete = true;
                        break;
                    }
                    Err(error) => {
                        self.line = error.line;
                        flow = self.fatal(&error.message).await;
                    }
                }
            }
            if matches!(flow, Err(Interrupt::Exit)) && (self.leaves || !self.interactive) {
                return;
            }
            // An error may have left the assignments of a command.
            self.variables.leave(0);
            if !incomplete {
                line = parser.line();
                text.clear();
            }
        }
        if !text.trim().is_empty() {
            // The input has ended in the middle of a command.
            let _ = self.run_text(&text).await;
        }
    }

    async fn prompt(&self, variable: &str) {
        if self.interactive {
            let default = if variable == "PS1" { format!("{} # ", self.directory) } else { "> ".to_owned() };
            let text =
                self.variables.get(variable).map_or(default, |text| text.replace("\\w", &self.directory));
            let _ = self.descriptors.get(2).write(text.as_bytes()).await;
        }
    }
}
