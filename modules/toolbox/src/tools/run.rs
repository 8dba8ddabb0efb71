//! Programs that run others: `xargs`, `timeout`, `time`, `watch`, `nohup`.

use std::time::Duration;

use futures_util::future::{Either, join_all, select};

use crate::options::Known;
use crate::process::{Failure, Outcome, Process};
use crate::programs;
use crate::reactor;
use crate::sys;
use crate::text;

/// The exit code of `timeout` when the time is up.
const TIMED_OUT: i32 = 124;

/// Runs the program in the operands.
async fn start(process: &Process, operands: &[String]) -> Outcome {
    match operands.split_first() {
        Some((program, arguments)) => {
            Ok(programs::run(program, process.child(program, arguments.to_vec())).await)
        }
        None => Err(Failure::new("missing operand")),
    }
}

/// `toolbox`, `busybox`: runs the program in the first argument, or a shell without one.
pub async fn boxed(process: &mut Process) -> Outcome {
    match process.arguments.split_first() {
        Some((option, _)) if option == "--list" => {
            programs::NAMES.iter().for_each(|name| process.out.line(name));
            Ok(0)
        }
        Some((program, arguments)) => {
            let mut child = process.child(program, arguments.to_vec());
            child.first = process.first;
            Ok(programs::run(program, child).await)
        }
        None => {
            let mut child = process.child("sh", Vec::new());
            child.first = process.first;
            Ok(programs::run("sh", child).await)
        }
    }
}

/// `kill`, `pwd`, `which` outside of a shell: runs the shell's builtin.
pub async fn builtin(process: &mut Process) -> Outcome {
    let shell = ["sh", "-c", r#""$0" "$@""#, &process.name].map(str::to_owned);
    start(process, &[&shell[..], &process.arguments].concat()).await
}

/// `nohup`, `nice`, `setsid`: run a program unchanged, because their settings do not exist here.
pub async fn plain(process: &mut Process) -> Outcome {
    let letters = if process.name == "nice" { "n:" } else { "cfw" };
    let given = Known { letters, long: &[], first_operand_ends: true }.read(&process.arguments)?;
    start(process, &given.operands).await
}

pub async fn timeout(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "s:k:fvp",
        long: &[("signal", 's'), ("kill-after", 'k'), ("preserve-status", 'p'), ("foreground", 'f')],
        first_operand_ends: true,
    };
    let given = known.read(&process.arguments)?;
    let Some((limit, command)) = given.operands.split_first() else {
        return Err(Failure::new("missing operand"));
    };
    let limit = text::duration(limit).ok_or_else(|| Failure::new(format!("invalid number '{limit}'")))?;
    let run = Box::pin(start(process, command));
    if limit.is_zero() {
        return run.await;
    }
    match select(run, Box::pin(reactor::wait(sys::Event::after(limit)))).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Ok(if given.has('p') { 143 } else { TIMED_OUT }),
    }
}

pub async fn time(process: &mut Process) -> Outcome {
    let given = Known { letters: "pv", long: &[], first_operand_ends: true }.read(&process.arguments)?;
    let begun = sys::now();
    let outcome = start(process, &given.operands).await;
    let now = sys::now();
    let took = (now.seconds - begun.seconds) as f64 + (f64::from(now.nanos) - f64::from(begun.nanos)) / 1e9;
    process.errors.write(format!("real\t{}m {:.2}s\n", took as u64 / 60, took % 60.0).as_bytes()).await?;
    outcome
}

pub async fn watch(process: &mut Process) -> Outcome {
    let given = Known { letters: "n:t", long: &[], first_operand_ends: true }.read(&process.arguments)?;
    let seconds = given.value('n').and_then(text::duration).unwrap_or(Duration::from_secs(2));
    loop {
        process.out.add("\x1b[H\x1b[J");
        process.out.flush().await?;
        let script = vec!["-c".to_owned(), given.operands.join(" ")];
        programs::run("sh", process.child("sh", script)).await;
        reactor::wait(sys::Event::after(seconds)).await;
    }
}

/// Splits a text into words as `xargs` does: quotes and backslashes protect blanks.
fn words(text: &str) -> Result<Vec<String>, Failure> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\'' | '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match characters.next() {
                        Some(next) if next == character => break,
                        Some(next) => word.push(next),
                        None => return Err(Failure::new(format!("unmatched {character}"))),
                    }
                }
            }
            '\\' => word.get_or_insert_default().extend(characters.next()),
            blank if blank.is_whitespace() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words)
}

pub async fn xargs(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "0rtn:L:I:P:d:s:a:",
        long: &[
            ("null", '0'),
            ("no-run-if-empty", 'r'),
            ("max-args", 'n'),
            ("max-procs", 'P'),
            ("delimiter", 'd'),
        ],
        first_operand_ends: true,
    };
    let given = known.read(&process.arguments)?;
    let mut input = process.input.read_all().await?;
    if input.last() == Some(&b'\n') && given.has('d') {
        input.pop();
    }
    let text = String::from_utf8_lossy(&input);
    let delimiter = match given.value('d') {
        _ if given.has('0') => Some('\0'),
        Some(text) => text::unescape(text, false).0.first().map(|byte| char::from(*byte)),
        None => None,
    };
    let replaced = given.value('I');
    let items: Vec<String> = match delimiter {
        Some(delimiter) => text.split(delimiter).filter(|item| !item.is_empty()).map(str::to_owned).collect(),
        None if replaced.is_some() || given.has('L') => {
            text.lines().map(str::trim_start).filter(|line| !line.is_empty()).map(str::to_owned).collect()
        }
        None => words(&text)?,
    };
    let echo = ["echo".to_owned()];
    let command = if given.operands.is_empty() { &echo[..] } else { &given.operands };
    let commands: Vec<Vec<String>> = if let Some(mark) = replaced {
        items.iter().map(|item| command.iter().map(|word| word.replace(mark, item)).collect()).collect()
    } else if given.has('L') {
        let lines = items.chunks(given.number('L')?.unwrap_or(1).max(1));
        let mut commands = Vec::new();
        for line in lines {
            commands.push([command, &words(&line.join(" "))?].concat());
        }
        commands
    } else if items.is_empty() {
        if given.has('r') { Vec::new() } else { vec![command.to_vec()] }
    } else {
        let most = given.number('n')?.unwrap_or(usize::MAX).max(1);
        items.chunks(most.min(items.len())).map(|items| [command, items].concat()).collect()
    };
    let at_once = match given.number('P')?.unwrap_or(1) {
        0 => 64,
        at_once => at_once,
    };
    let mut code = 0;
    for batch in commands.chunks(at_once) {
        if given.has('t') {
            for command in batch {
                process.errors.write((command.join(" ") + "\n").as_bytes()).await?;
            }
        }
        for outcome in join_all(batch.iter().map(|command| start(process, command))).await {
            match outcome? {
                0 => {}
                255 => return Ok(124),
                ended @ (126 | 127) => return Ok(ended),
                _ => code = 123,
            }
        }
    }
    Ok(code)
}
