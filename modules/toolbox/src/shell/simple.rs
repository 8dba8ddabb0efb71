//! Simple commands: assignments, functions, builtins and programs.

use std::rc::Rc;

use super::ast::{Command, Part, Redirection, Simple, Word};
use super::variables::{Owner, is_name};
use super::{Flow, Interrupt, MAX_CALL_DEPTH, Shell, builtins};
use crate::process::Process;
use crate::programs;

/// Builtins whose arguments are assignments, which are not split.
const DECLARING: [&str; 6] = ["export", "readonly", "local", "declare", "typeset", "alias"];

impl Shell {
    pub(super) async fn simple(&mut self, simple: &Simple) -> Flow {
        crate::reactor::heed_interrupt().await;
        self.line = simple.line;
        let Simple { assignments, words, redirections, .. } = simple;
        let before = self.status;
        self.substituted = false;
        let expanded = self.expand(words).await?;
        let Some(name) = expanded.first() else {
            return self.assign_all(assignments, redirections).await;
        };
        if self.options.trace {
            self.trace(&expanded).await;
        }
        let depth = self.variables.enter(Owner::Command);
        for (name, word) in assignments {
            let value = self.text(word).await?;
            self.variables.localise(name, Owner::Command);
            self.assign(name, value).await?;
            self.variables.export(name, true);
        }
        self.status = before;
        let flow = if name == "exec" {
            self.exec(&expanded, redirections).await
        } else if redirections.is_empty() {
            self.run(&expanded).await
        } else {
            let descriptors = self.descriptors.clone();
            let flow = match self.redirect(redirections).await {
                Ok(true) => self.run(&expanded).await,
                Ok(false) => Ok(()),
                Err(interrupt) => Err(interrupt),
            };
            self.descriptors = descriptors;
            flow
        };
        self.variables.leave(depth);
        flow
    }

    async fn expand(&mut self, words: &[Word]) -> Result<Vec<String>, Interrupt> {
        let declares = words.first().and_then(Word::plain).is_some_and(|name| DECLARING.contains(&name));
        let condition = words.first().and_then(Word::plain) == Some("[[");
        let mut expanded: Vec<String> = Vec::new();
        for (place, word) in words.iter().enumerate() {
            let assigns = || match word.0.first() {
                Some(Part::Plain(text)) => text.split_once('=').is_some_and(|(name, _)| is_name(name)),
                _ => false,
            };
            if condition && place > 0 {
                // The right side of a comparison is a pattern.
                let compares = matches!(expanded.last().map(String::as_str), Some("=" | "==" | "!="));
                let field = self.field(word).await?;
                expanded.push(if compares { field.pattern } else { field.text });
            } else if declares && assigns() {
                expanded.push(self.text(word).await?);
            } else {
                self.words(word, &mut expanded).await?;
            }
        }
        Ok(expanded)
    }

    /// A command that consists of assignments only: its status is that of the last `$(…)`.
    async fn assign_all(&mut self, assignments: &[(String, Word)], redirections: &[Redirection]) -> Flow {
        for (name, word) in assignments {
            let value = self.text(word).await?;
            if self.options.trace {
                self.trace(&[format!("{name}={value}")]).await;
            }
            self.assign(name, value).await?;
        }
        if !redirections.is_empty() {
            let descriptors = self.descriptors.clone();
            let done = self.redirect(redirections).await;
            self.descriptors = descriptors;
            if !done? {
                return Ok(());
            }
        }
        if !self.substituted {
            self.status = 0;
        }
        Ok(())
    }

    async fn trace(&self, words: &[String]) {
        let prefix = self.variables.get("PS4").unwrap_or("+ ");
        let text = format!("{prefix}{}\n", words.join(" "));
        let _ = self.descriptors.get(2).write(text.as_bytes()).await;
    }

    /// Runs an expanded command.
    pub(super) async fn run(&mut self, words: &[String]) -> Flow {
        let Some((name, arguments)) = words.split_first() else { return Ok(()) };
        if let Some(function) = self.functions.get(name).cloned() {
            return self.call(&function, arguments).await;
        }
        if builtins::is_builtin(name) {
            return self.builtin(name, arguments).await;
        }
        self.program(name, arguments).await;
        Ok(())
    }

    /// Runs a program with the shell's environment, directory and descriptors.
    pub(super) async fn program(&mut self, name: &str, arguments: &[String]) {
        let process = self.process(name, arguments);
        self.status = programs::run(name, process).await;
    }

    pub(super) fn process(&self, name: &str, arguments: &[String]) -> Process {
        let (environment, directory) = (self.variables.environment(), self.directory.clone());
        Process::new(name, arguments.to_vec(), environment, directory, self.descriptors.clone())
    }

    async fn call(&mut self, function: &Rc<Command>, arguments: &[String]) -> Flow {
        if self.calls >= MAX_CALL_DEPTH {
            return self.fatal("functions call each other too deeply").await;
        }
        let before = std::mem::replace(&mut self.arguments, arguments.to_vec());
        let loops = std::mem::take(&mut self.loops);
        self.calls += 1;
        let depth = self.variables.enter(Owner::Function);
        let flow = self.command(function).await;
        self.variables.leave(depth);
        self.calls -= 1;
        self.loops = loops;
        self.arguments = before;
        match flow {
            Err(Interrupt::Return) => Ok(()),
            flow => flow,
        }
    }

    /// `exec`: redirections become permanent; a program replaces the shell.
    async fn exec(&mut self, words: &[String], redirections: &[Redirection]) -> Flow {
        if !self.redirect(redirections).await? {
            return Err(Interrupt::Exit);
        }
        self.status = 0;
        let Some((name, arguments)) = words.get(1..).and_then(|words| words.split_first()) else {
            return Ok(());
        };
        self.traps = self.traps.inherited();
        self.listen();
        let mut process = self.process(name, arguments);
        process.first = self.first;
        self.status = programs::run(name, process).await;
        Err(Interrupt::Exit)
    }
}
