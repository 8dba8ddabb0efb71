//! Runs commands.

use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

use super::ast::{AndOr, Arm, Command, Compound, List, Pipeline, Word};
use super::parser::Parser;
use super::pattern::Pattern;
use super::{Flow, Interrupt, Shell, jobs, traps};
use crate::reactor;
use crate::signals;
use crate::stream::Stream;

/// After this many commands other tasks may run.
const COMMANDS_PER_TURN: u32 = 256;

impl Shell {
    /// Runs a script in this shell, command by command.
    pub(super) async fn run_text(&mut self, text: &str) -> Flow {
        let mut parser = Parser::new(text, 1);
        loop {
            match parser.next_commands() {
                Ok(None) => return Ok(()),
                Ok(Some(list)) => self.list(&list).await?,
                Err(error) => {
                    self.line = error.line;
                    return self.fatal(&error.message).await;
                }
            }
        }
    }

    pub(super) fn list<'a>(&'a mut self, list: &'a List) -> LocalBoxFuture<'a, Flow> {
        Box::pin(async move {
            for item in &list.0 {
                self.yield_to_tasks().await?;
                if self.options.no_run {
                    continue;
                }
                if item.background {
                    self.background(item.command.clone());
                } else {
                    self.and_or(&item.command).await?;
                }
                self.run_signal_trap().await?;
            }
            Ok(())
        })
    }

    /// Lets other tasks run from time to time.
    async fn yield_to_tasks(&mut self) -> Flow {
        self.commands = self.commands.wrapping_add(1);
        if self.commands.is_multiple_of(COMMANDS_PER_TURN) {
            reactor::pause().await;
            return self.run_signal_trap().await;
        }
        Ok(())
    }

    /// Runs the trap of a signal that has arrived.
    async fn run_signal_trap(&mut self) -> Flow {
        if self.first && signals::take() {
            return self.handle(traps::TERM).await;
        }
        Ok(())
    }

    fn background(&mut self, command: Rc<AndOr>) {
        let mut shell = self.subshell();
        // A background command must not read the shell's input.
        let _ = shell.descriptors.set(0, Some(Stream::null()));
        let job = jobs::start(command.title(), async move {
            let _ = shell.and_or(&command).await;
            shell.end().await
        });
        self.last_job = Some(job);
        self.status = 0;
    }

    async fn and_or(&mut self, command: &AndOr) -> Flow {
        let mut rest = command.rest.iter().peekable();
        self.pipeline(&command.first, rest.peek().is_some()).await?;
        while let Some((after_success, pipeline)) = rest.next() {
            if (self.status == 0) == *after_success {
                self.pipeline(pipeline, rest.peek().is_some()).await?;
            }
        }
        Ok(())
    }

    /// Runs a pipeline; `tolerant`: `set -e` ignores its failure.
    async fn pipeline(&mut self, pipeline: &Pipeline, tolerant: bool) -> Flow {
        let tolerated = u32::from(tolerant || pipeline.negated);
        self.tolerant += tolerated;
        let flow = match pipeline.commands.as_slice() {
            [command] => self.command(command).await,
            commands => self.connected(commands).await,
        };
        self.tolerant -= tolerated;
        flow?;
        if pipeline.negated {
            self.status = i32::from(self.status == 0);
        } else if self.options.exit && self.status != 0 && self.tolerant == 0 && !tolerant {
            return Err(Interrupt::Exit);
        }
        Ok(())
    }

    async fn connected(&mut self, commands: &[Rc<Command>]) -> Flow {
        let mut input = None;
        let mut tasks = Vec::new();
        for (place, command) in commands.iter().enumerate() {
            let mut shell = self.subshell();
            if let Some(input) = input.take() {
                let _ = shell.descriptors.set(0, Some(input));
            }
            if place + 1 < commands.len() {
                let (reader, writer) = Stream::pipe();
                let _ = shell.descriptors.set(1, Some(writer));
                input = Some(reader);
            }
            let command = command.clone();
            let task = reactor::spawn(async move {
                let _ = shell.command(&command).await;
                shell.end().await
            });
            tasks.extend(task);
        }
        let mut failed = 0;
        for task in tasks {
            self.status = task.await;
            if self.status != 0 {
                failed = self.status;
            }
        }
        if self.options.pipefail {
            self.status = failed;
        }
        Ok(())
    }

    pub(super) fn command<'a>(&'a mut self, command: &'a Command) -> LocalBoxFuture<'a, Flow> {
        match command {
            Command::Simple(simple) => Box::pin(self.simple(simple)),
            Command::Function(name, body) => {
                Rc::make_mut(&mut self.functions).insert(name.clone(), body.clone());
                self.status = 0;
                Box::pin(std::future::ready(Ok(())))
            }
            Command::Compound(compound, redirections) if redirections.is_empty() => self.compound(compound),
            Command::Compound(compound, redirections) => Box::pin(async move {
                let before = self.descriptors.clone();
                if !self.redirect(redirections).await? {
                    self.descriptors = before;
                    return Ok(());
                }
                let flow = self.compound(compound).await;
                self.descriptors = before;
                flow
            }),
        }
    }

    fn compound<'a>(&'a mut self, compound: &'a Compound) -> LocalBoxFuture<'a, Flow> {
        match compound {
            Compound::Group(list) => self.list(list),
            Compound::Subshell(list) => Box::pin(async move {
                let mut shell = self.subshell();
                let _ = shell.list(list).await;
                self.status = shell.end().await;
                Ok(())
            }),
            Compound::If(branches, otherwise) => Box::pin(self.choose(branches, otherwise.as_ref())),
            Compound::Loop { until, condition, body } => Box::pin(async move {
                let mut status = 0;
                while self.holds(condition).await? != *until {
                    if !self.turn(body).await? {
                        return Ok(());
                    }
                    status = self.status;
                }
                self.status = status;
                Ok(())
            }),
            Compound::For { variable, words, body } => {
                Box::pin(self.for_each(variable, words.as_deref(), body))
            }
            Compound::Case(word, arms) => Box::pin(self.case(word, arms)),
            Compound::Arithmetic(expression) => Box::pin(async move {
                self.status = i32::from(self.arithmetic(expression).await? == 0);
                Ok(())
            }),
        }
    }

    /// Runs a condition.
    async fn holds(&mut self, condition: &List) -> Result<bool, Interrupt> {
        self.tolerant += 1;
        let flow = self.list(condition).await;
        self.tolerant -= 1;
        flow.map(|()| self.status == 0)
    }

    async fn choose(&mut self, branches: &[(List, List)], otherwise: Option<&List>) -> Flow {
        for (condition, body) in branches {
            if self.holds(condition).await? {
                return self.list(body).await;
            }
        }
        self.status = 0;
        match otherwise {
            Some(body) => self.list(body).await,
            None => Ok(()),
        }
    }

    /// Runs a loop's body once. Returns `false` when the loop ends.
    async fn turn(&mut self, body: &List) -> Result<bool, Interrupt> {
        self.loops += 1;
        let flow = self.list(body).await;
        self.loops -= 1;
        match flow {
            Ok(()) | Err(Interrupt::Continue(1)) => Ok(true),
            Err(Interrupt::Break(1)) => Ok(false),
            Err(Interrupt::Break(loops)) => Err(Interrupt::Break(loops - 1)),
            Err(Interrupt::Continue(loops)) => Err(Interrupt::Continue(loops - 1)),
            Err(other) => Err(other),
        }
    }

    async fn for_each(&mut self, variable: &str, words: Option<&[Word]>, body: &List) -> Flow {
        let mut values = Vec::new();
        match words {
            Some(words) => {
                for word in words {
                    self.words(word, &mut values).await?;
                }
            }
            None => values.clone_from(&self.arguments),
        }
        self.status = 0;
        for value in values {
            self.assign(variable, value).await?;
            if !self.turn(body).await? {
                break;
            }
        }
        Ok(())
    }

    async fn case(&mut self, word: &Word, arms: &[Arm]) -> Flow {
        let value = self.text(word).await?;
        self.status = 0;
        let mut runs = false;
        for arm in arms {
            for pattern in &arm.patterns {
                if runs {
                    break;
                }
                let pattern = self.field(pattern).await?.pattern;
                runs = Pattern::new(&pattern).matches(&value);
            }
            if runs {
                self.list(&arm.body).await?;
                if !arm.falls_through {
                    break;
                }
            }
        }
        Ok(())
    }

    /// The output of commands, without trailing line feeds.
    pub(super) async fn output_of(&mut self, list: &Rc<List>) -> Result<String, Interrupt> {
        let output = Stream::memory();
        let mut shell = self.subshell();
        let _ = shell.descriptors.set(1, Some(output.clone()));
        let _ = shell.list(list).await;
        self.status = shell.end().await;
        self.substituted = true;
        drop(shell);
        let mut bytes = output.kept();
        while bytes.last() == Some(&b'\n') {
            bytes.pop();
        }
        bytes.retain(|byte| *byte != 0);
        Ok(String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Sets a variable; a read-only one is a fatal error.
    pub(super) async fn assign(&mut self, name: &str, value: String) -> Flow {
        if name == "PWD" {
            return Ok(());
        }
        if let Err(message) = self.variables.set(name, value) {
            return self.fatal(&message).await;
        }
        if self.options.export {
            self.variables.export(name, true);
        }
        Ok(())
    }
}
