//! Builtins that affect the shell itself.

use futures_util::future::{Either, select};

use super::{Flow, Interrupt, Shell, jobs, traps};
use crate::path;
use crate::process::{NOT_FOUND, describe};
use crate::programs;
use crate::signals;
use crate::sys;

const BUILTINS: [&str; 40] = [
    ".", ":", "[[", "alias", "bg", "break", "builtin", "cd", "command", "continue", "declare", "eval",
    "exit", "export", "fg", "getopts", "hash", "jobs", "kill", "let", "local", "pwd", "read", "readonly",
    "return", "set", "shift", "shopt", "source", "times", "trap", "type", "typeset", "ulimit", "umask",
    "unalias", "unset", "wait", "exec", "which",
];

pub fn is_builtin(name: &str) -> bool {
    BUILTINS.contains(&name)
}

/// The optional count in a builtin's arguments; 1 by default.
fn count(arguments: &[String]) -> u32 {
    arguments.first().and_then(|count| count.parse().ok()).unwrap_or(1).max(1)
}

impl Shell {
    pub(super) async fn builtin(&mut self, name: &str, arguments: &[String]) -> Flow {
        let status = match name {
            "break" | "continue" if self.loops == 0 => 0,
            "break" => return self.leave(Interrupt::Break(count(arguments).min(self.loops))),
            "continue" => return self.leave(Interrupt::Continue(count(arguments).min(self.loops))),
            "return" | "exit" => {
                if let Some(status) = arguments.first() {
                    let Ok(status) = status.parse::<i32>() else {
                        return self.fatal(&format!("{name}: Illegal number: {status}")).await;
                    };
                    self.status = status & 0xff;
                }
                if name == "return" && self.calls > 0 {
                    return Err(Interrupt::Return);
                }
                self.leaves = true;
                return Err(Interrupt::Exit);
            }
            "eval" => return Box::pin(self.eval(&arguments.join(" "))).await,
            "." | "source" => return Box::pin(self.source(arguments)).await,
            "command" | "builtin" => return Box::pin(self.without_functions(arguments)).await,
            "wait" => return self.wait(arguments).await,
            "kill" => return self.kill(arguments).await,
            "cd" => self.change_directory(arguments).await,
            "pwd" => self.say(&self.directory).await,
            "type" | "which" => self.describe(name == "type", arguments).await,
            "jobs" => self.list_jobs().await,
            "trap" => self.trap(arguments).await,
            "umask" if arguments.is_empty() => self.say("0022").await,
            "umask" if arguments.iter().any(|mask| mask.trim_start_matches('0') != "22") => {
                self.complain("umask: the mask is always 022; use chmod").await;
                1
            }
            "ulimit" if !arguments.iter().any(|argument| argument.parse::<u64>().is_ok()) => {
                self.say("unlimited").await
            }
            "read" => self.read(arguments).await,
            "let" => {
                let mut value = 0;
                for expression in arguments {
                    value = match super::arithmetic::evaluate(expression, self) {
                        Ok(value) => value,
                        Err(message) => return self.fatal(&message).await,
                    };
                }
                i32::from(value == 0)
            }
            "[[" => match arguments.split_last() {
                Some((last, condition)) if last == "]]" => {
                    let process = self.process("[[", condition);
                    crate::tools::test::extended(&process).await
                }
                _ => 2,
            },
            "fg" | "bg" => {
                self.complain(&format!("{name}: there is no job control")).await;
                1
            }
            "exec" => return self.program_flow(arguments).await,
            "alias" | "unalias" | "hash" | "shopt" | "times" | "umask" | "ulimit" | ":" => 0,
            name => return self.declare(name, arguments).await,
        };
        self.status = status;
        Ok(())
    }

    fn leave(&mut self, interrupt: Interrupt) -> Flow {
        self.status = 0;
        Err(interrupt)
    }

    /// `exec` through `command exec`: the shell ends with the program.
    async fn program_flow(&mut self, arguments: &[String]) -> Flow {
        let Some((name, arguments)) = arguments.split_first() else { return Ok(()) };
        self.program(name, arguments).await;
        Err(Interrupt::Exit)
    }

    pub(super) async fn say(&self, text: &str) -> i32 {
        i32::from(self.output().write(format!("{text}\n").as_bytes()).await.is_err())
    }

    async fn eval(&mut self, text: &str) -> Flow {
        if text.trim().is_empty() {
            self.status = 0;
        }
        self.run_text(text).await
    }

    /// Runs a script in this shell (`.`).
    async fn source(&mut self, arguments: &[String]) -> Flow {
        let Some((script, arguments)) = arguments.split_first() else {
            return self.fatal(".: filename argument required").await;
        };
        let process = self.process(".", &[]);
        let found = programs::find_script(&process, script).unwrap_or_else(|| script.clone());
        let text = match process.open_input(&found) {
            Ok(stream) => stream.read_all().await.map_err(|error| describe(&error)),
            Err(_) => Err(format!("can't open '{script}': No such file or directory")),
        };
        let text = match text {
            Ok(text) => String::from_utf8_lossy(&text).into_owned(),
            Err(message) => return self.fatal(&format!(".: {message}")).await,
        };
        let before =
            (!arguments.is_empty()).then(|| std::mem::replace(&mut self.arguments, arguments.to_vec()));
        self.calls += 1;
        self.status = 0;
        let flow = self.run_text(&text).await;
        self.calls -= 1;
        if let Some(before) = before {
            self.arguments = before;
        }
        match flow {
            Err(Interrupt::Return) => Ok(()),
            flow => flow,
        }
    }

    async fn without_functions(&mut self, arguments: &[String]) -> Flow {
        let options =
            arguments.iter().take_while(|argument| matches!(argument.as_str(), "-v" | "-V" | "-p" | "--"));
        let describes = options.clone().any(|option| option == "-v" || option == "-V");
        let rest = arguments.get(options.count()..).unwrap_or_default();
        if describes {
            self.status = self.describe(false, rest).await;
            return Ok(());
        }
        match rest.split_first() {
            Some((name, arguments)) if is_builtin(name) => self.builtin(name, arguments).await,
            Some((name, arguments)) => {
                self.program(name, arguments).await;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// `type` and `command -v`: prints what a name refers to.
    async fn describe(&self, in_words: bool, names: &[String]) -> i32 {
        let process = self.process("type", &[]);
        let mut status = 0;
        for name in names {
            let (short, long) = if self.functions.contains_key(name) {
                (name.clone(), format!("{name} is a function"))
            } else if is_builtin(name) {
                (name.clone(), format!("{name} is a shell builtin"))
            } else if let Some(path) = programs::find(&process, name) {
                (path.clone(), format!("{name} is {path}"))
            } else {
                if in_words {
                    self.complain(&format!("{name}: not found")).await;
                }
                status = NOT_FOUND;
                continue;
            };
            self.say(if in_words { &long } else { &short }).await;
        }
        status
    }

    async fn change_directory(&mut self, arguments: &[String]) -> i32 {
        let wanted = arguments.iter().find(|argument| !matches!(argument.as_str(), "-L" | "-P" | "--"));
        let variable = |name| self.variables.get(name).unwrap_or("/").to_owned();
        let to = match wanted.map(String::as_str) {
            None | Some("") => variable("HOME"),
            Some("-") => variable("OLDPWD"),
            Some(path) => path.to_owned(),
        };
        let full = path::join(&self.directory, &to);
        let found = match sys::stat(&full, true) {
            Ok(found) if found.kind == sys::Kind::Directory => Ok(()),
            Ok(_) => Err("Not a directory".to_owned()),
            Err(error) => Err(describe(&error)),
        };
        if let Err(why) = found {
            self.complain(&format!("cd: can't cd to {to}: {why}")).await;
            return 1;
        }
        let before = std::mem::replace(&mut self.directory, full);
        for (name, value) in [("OLDPWD", before), ("PWD", self.directory.clone())] {
            let _ = self.variables.set(name, value);
            self.variables.export(name, true);
        }
        if wanted.is_some_and(|wanted| wanted == "-") { self.say(&self.directory).await } else { 0 }
    }

    async fn list_jobs(&self) -> i32 {
        for (id, text, status) in jobs::list() {
            let state = if status.is_some() { "Done" } else { "Running" };
            self.say(
                &format!("[{}] {state} {text}", id - sys::container::own_number()).trim_end().to_owned(),
            )
            .await;
        }
        0
    }

    /// Waits for jobs. A stop request interrupts the wait if there is a trap for it.
    async fn wait(&mut self, arguments: &[String]) -> Flow {
        let all = arguments.is_empty();
        let ids: Vec<u32> = if all {
            jobs::list().into_iter().map(|(id, ..)| id).collect()
        } else {
            arguments.iter().filter_map(|id| jobs::named(id)).collect()
        };
        self.status = 0;
        for id in ids {
            let ended = {
                let job = Box::pin(jobs::wait(id));
                match select(job, Box::pin(signals::requested())).await {
                    Either::Left((status, _)) => Some(status),
                    Either::Right(_) => None,
                }
            };
            match ended {
                Some(status) => self.status = if all { 0 } else { status.unwrap_or(NOT_FOUND) },
                None => {
                    self.status = i32::from(signals::TERMINATED);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn kill(&mut self, arguments: &[String]) -> Flow {
        let (mut signal, mut rest) = (traps::TERM, arguments);
        if let Some((first, others)) = arguments.split_first()
            && let Some(option) = first.strip_prefix('-')
        {
            if option == "l" {
                self.status = self.say("HUP INT QUIT KILL USR1 USR2 PIPE ALRM TERM").await;
                return Ok(());
            }
            let named = if option == "s" { others.first().map(String::as_str) } else { Some(option) };
            rest = if option == "s" { others.get(1..).unwrap_or_default() } else { others };
            match named.and_then(traps::number) {
                Some(number) => signal = number,
                None => return self.fatal(&format!("kill: bad signal name '{option}'")).await,
            }
        }
        self.status = 0;
        for target in rest {
            match jobs::named(target) {
                Some(id) if id == self.process_id => {
                    if signal != 0 {
                        self.handle(signal).await?;
                    }
                }
                Some(id) if jobs::signal(id, signal) => {}
                _ => {
                    self.complain(&format!("kill: can't kill {target}: No such process")).await;
                    self.status = 1;
                }
            }
        }
        Ok(())
    }

    async fn trap(&mut self, arguments: &[String]) -> i32 {
        let arguments = match arguments.split_first() {
            Some((first, rest)) if first == "--" => rest,
            _ => arguments,
        };
        let Some((action, signals)) = arguments.split_first().filter(|(first, _)| *first != "-p") else {
            for (signal, text) in self.traps.list() {
                let quoted = text.replace('\'', r"'\''");
                self.say(&format!("trap -- '{quoted}' {}", traps::name(signal))).await;
            }
            return 0;
        };
        // With only a number the trap is removed.
        let alone = signals.is_empty() || action.parse::<u32>().is_ok();
        let (action, signals) = if alone { (None, arguments) } else { (Some(action.as_str()), signals) };
        let mut status = 0;
        for name in signals {
            match traps::number(name) {
                Some(signal) => self.traps.set(signal, action.filter(|action| *action != "-")),
                None => {
                    self.complain(&format!("trap: {name}: invalid signal specification")).await;
                    status = 1;
                }
            }
        }
        self.listen();
        status
    }
}
