//! Runs a script on the lines of the input.

use std::collections::{HashMap, VecDeque};

use super::{Action, Address, Case, Command, Part, Replacement};
use crate::process::{Failure, Outcome, Process, about};
use crate::regex::{Match, Regex};
use crate::stream::Stream;
use crate::sys::{self, How};

/// The lines of all files; one line is read ahead to recognise the last one.
#[derive(Default)]
struct Lines {
    files: VecDeque<String>,
    input: Option<Stream>,
    next: Option<Vec<u8>>,
    separate: bool,
}

impl Lines {
    async fn fill(&mut self, process: &mut Process) -> Result<(), Failure> {
        while self.next.is_none() {
            if self.input.is_none() {
                let Some(path) = self.files.pop_front() else { return Ok(()) };
                match process.open_input(&path) {
                    Ok(input) => self.input = Some(input),
                    Err(Failure::Message(_, message)) => {
                        process.complain(message).await;
                        continue;
                    }
                    Err(other) => return Err(other),
                }
            }
            if let Some(input) = self.input.clone() {
                self.next = process.next_line(&input).await?;
                if self.next.is_none() {
                    self.input = None;
                }
            }
        }
        Ok(())
    }

    async fn take(&mut self, process: &mut Process) -> Result<Option<Vec<u8>>, Failure> {
        self.fill(process).await?;
        Ok(self.next.take())
    }

    async fn is_last(&mut self, process: &mut Process) -> Result<bool, Failure> {
        if self.separate
            && self.next.is_none()
            && let Some(input) = self.input.clone()
        {
            self.next = process.next_line(&input).await?;
            return Ok(self.next.is_none());
        }
        self.fill(process).await?;
        Ok(self.next.is_none())
    }
}

pub struct Editor<'a> {
    commands: &'a [Command],
    quiet: bool,
    /// Whether `$` and line numbers refer to each file separately.
    separate: bool,
    /// The last lines of active ranges; `u64::MAX` if an expression ends the range.
    ranges: Vec<Option<u64>>,
    lines: Lines,
    number: u64,
    pattern: Vec<u8>,
    hold: Vec<u8>,
    /// Whether the line had a line feed at its end.
    ended: bool,
    replaced: bool,
    /// The text to write after the line.
    queued: Vec<Vec<u8>>,
    written: HashMap<String, Stream>,
    /// The last used expression, which an empty one refers to.
    used: Option<&'a Regex>,
}

/// What follows a command.
enum Then {
    Next,
    Jump(usize),
    /// The line is finished; `true`: it is printed.
    End(bool),
    /// The line is finished, and the script starts again with the rest of the pattern space.
    Again,
    Quit(i32, bool),
}

impl<'a> Editor<'a> {
    pub fn new(commands: &'a [Command], quiet: bool, separate: bool) -> Self {
        Self {
            commands,
            quiet,
            separate,
            ranges: vec![None; commands.len()],
            lines: Lines::default(),
            number: 0,
            pattern: Vec::new(),
            hold: Vec::new(),
            ended: true,
            replaced: false,
            queued: Vec::new(),
            written: HashMap::new(),
            used: None,
        }
    }

    /// Edits each file in place.
    pub async fn in_place(&mut self, process: &mut Process, files: &[String], ending: &str) -> Outcome {
        for path in files {
            let full = process.path(path);
            let temporary = format!("{full}.sed{:x}", sys::random());
            let output = sys::File::open(&temporary, How::Create).map_err(about(path))?;
            if let Ok(found) = sys::stat(&full, true) {
                crate::tools::modes::inherit(&temporary, found.mode);
                let _ = sys::set_owner(&temporary, Some(found.owner), Some(found.group));
            }
            let mut inner = process.child("sed", Vec::new());
            inner.out = crate::process::Out::new(Stream::file(output));
            self.number = 0;
            let done = match self.run(&mut inner, std::slice::from_ref(path)).await {
                Ok(code) => inner.out.flush().await.map_err(Failure::from).map(|()| code),
                failed => failed,
            };
            drop(inner);
            let replaced = match done {
                Ok(0) if !ending.is_empty() => sys::rename(&full, &format!("{full}{ending}")),
                Ok(0) => Ok(()),
                other => {
                    let _ = sys::remove_file(&temporary);
                    return other;
                }
            };
            replaced.and_then(|()| sys::rename(&temporary, &full)).map_err(about(path))?;
        }
        Ok(0)
    }

    pub async fn run(&mut self, process: &mut Process, files: &[String]) -> Outcome {
        self.lines =
            Lines { files: files.iter().cloned().collect(), separate: self.separate, ..Lines::default() };
        while self.advance(process).await? {
            loop {
                match self.line(process).await? {
                    Then::Again => continue,
                    Then::Quit(code, prints) => {
                        self.finish(process, prints).await?;
                        return Ok(code);
                    }
                    Then::End(prints) => {
                        self.finish(process, prints).await?;
                        break;
                    }
                    Then::Next | Then::Jump(_) => break,
                }
            }
        }
        Ok(process.code())
    }

    /// Reads the next line into the pattern space.
    async fn advance(&mut self, process: &mut Process) -> Result<bool, Failure> {
        let Some(mut line) = self.lines.take(process).await? else { return Ok(false) };
        self.ended = line.last() == Some(&b'\n');
        if self.ended {
            line.pop();
        }
        self.pattern = line;
        self.number += 1;
        Ok(true)
    }

    async fn finish(&mut self, process: &mut Process, prints: bool) -> Result<(), Failure> {
        if prints && !self.quiet {
            self.print(process);
        }
        for text in std::mem::take(&mut self.queued) {
            process.out.add(text);
        }
        process.out.spill().await?;
        Ok(())
    }

    fn print(&self, process: &mut Process) {
        process.out.add(&self.pattern);
        if self.ended {
            process.out.add("\n");
        }
    }

    async fn line(&mut self, process: &mut Process) -> Result<Then, Failure> {
        let commands = self.commands;
        let mut at = 0;
        while let Some(command) = commands.get(at) {
            let selected = self.selects(process, at, command).await? != command.inverted;
            at += 1;
            if !selected {
                if let Action::Block(end) = command.action {
                    at = end;
                }
                continue;
            }
            match self.act(process, command, at - 1).await? {
                Then::Next => {}
                Then::Jump(to) => at = to,
                other => return Ok(other),
            }
        }
        Ok(Then::End(true))
    }

    async fn selects(
        &mut self,
        process: &mut Process,
        place: usize,
        command: &'a Command,
    ) -> Result<bool, Failure> {
        let Some(from) = &command.from else { return Ok(true) };
        let Some(to) = &command.to else { return self.matches(process, from).await };
        let range = self.ranges.get(place).copied().flatten();
        let end = match range {
            Some(end) => {
                let over = match to {
                    Address::Match(_) | Address::Last => self.matches(process, to).await?,
                    _ => self.number >= end,
                };
                let inside = end == u64::MAX || self.number <= end;
                if let Some(range) = self.ranges.get_mut(place).filter(|_| over || !inside) {
                    *range = None;
                }
                return Ok(inside);
            }
            None => {
                // The range `0,/x/` begins before the first line, which may end it.
                let zero = matches!(from, Address::Line(0));
                if if zero { self.number != 1 } else { !self.matches(process, from).await? } {
                    return Ok(false);
                }
                if zero && self.matches(process, to).await? {
                    return Ok(true);
                }
                match to {
                    Address::Line(line) => *line,
                    Address::Behind(count) => self.number + count,
                    Address::Every(_, step) => self.number.next_multiple_of((*step).max(1)),
                    Address::Match(_) | Address::Last => u64::MAX,
                }
            }
        };
        if end > self.number
            && let Some(range) = self.ranges.get_mut(place)
        {
            *range = Some(end);
        }
        Ok(true)
    }

    async fn matches(&mut self, process: &mut Process, address: &'a Address) -> Result<bool, Failure> {
        Ok(match address {
            Address::Line(line) => self.number == *line,
            Address::Last => self.lines.is_last(process).await?,
            Address::Match(regex) => self.regex(regex.as_ref())?.is_match(&self.pattern),
            Address::Every(first, 0) => self.number == *first,
            Address::Every(first, step) => {
                self.number >= *first && (self.number - first).is_multiple_of(*step)
            }
            Address::Behind(_) => false,
        })
    }

    /// The expression; for an empty one the last used expression.
    fn regex(&mut self, regex: Option<&'a Regex>) -> Result<&'a Regex, Failure> {
        self.used = regex.or(self.used);
        self.used.ok_or_else(|| Failure::new("no previous regular expression"))
    }

    async fn act(
        &mut self,
        process: &mut Process,
        command: &'a Command,
        place: usize,
    ) -> Result<Then, Failure> {
        let first = || self.pattern.iter().position(|byte| *byte == b'\n');
        match &command.action {
            Action::Block(_) | Action::Nothing => {}
            Action::Append(text) => self.queued.push(text.clone().into_bytes()),
            Action::Insert(text) => process.out.add(text),
            Action::Change(text) => {
                // For a range, `c` prints its text at the last line.
                if command.to.is_none()
                    || command.inverted
                    || self.ranges.get(place).copied().flatten().is_none()
                {
                    process.out.add(text);
                }
                return Ok(Then::End(false));
            }
            Action::Jump { to, if_replaced: None } => return Ok(Then::Jump(*to)),
            Action::Jump { to, if_replaced: Some(wanted) } => {
                if std::mem::take(&mut self.replaced) == *wanted {
                    return Ok(Then::Jump(*to));
                }
            }
            Action::Delete => return Ok(Then::End(false)),
            Action::DeleteFirst => match first() {
                Some(end) => {
                    self.pattern.drain(..=end);
                    self.finish(process, false).await?;
                    return Ok(Then::Again);
                }
                None => return Ok(Then::End(false)),
            },
            Action::Print => {
                process.out.line(&self.pattern);
            }
            Action::PrintFirst => {
                let end = first().unwrap_or(self.pattern.len());
                process.out.line(self.pattern.get(..end).unwrap_or_default());
            }
            Action::PrintMarked => process.out.line(marked(&self.pattern)),
            Action::Number => process.out.line(self.number.to_string()),
            Action::Next | Action::NextAppended => {
                let appends = matches!(command.action, Action::NextAppended);
                if self.lines.is_last(process).await? {
                    return Ok(Then::Quit(process.code(), true));
                }
                let before = if appends { std::mem::take(&mut self.pattern) } else { Vec::new() };
                if !appends {
                    self.finish(process, true).await?;
                }
                self.advance(process).await?;
                if appends {
                    self.pattern = [before, std::mem::take(&mut self.pattern)].join(&b'\n');
                }
            }
            Action::Quit { code, prints } => return Ok(Then::Quit(*code, *prints)),
            Action::Get => self.pattern.clone_from(&self.hold),
            Action::GetAppended => self.pattern = [self.pattern.as_slice(), &self.hold].join(&b'\n'),
            Action::Hold => self.hold.clone_from(&self.pattern),
            Action::HoldAppended => self.hold = [self.hold.as_slice(), &self.pattern].join(&b'\n'),
            Action::Exchange => std::mem::swap(&mut self.pattern, &mut self.hold),
            Action::Read(path) => {
                if let Ok(file) = process.open(path, How::Read) {
                    self.queued.push(file.read_all().await?);
                }
            }
            Action::Write(path) => self.write(process, path).await?,
            Action::Replace(replacement) => self.replace(process, replacement).await?,
            Action::Translate(changes) => {
                let text = String::from_utf8_lossy(&self.pattern).into_owned();
                let change = |c| changes.iter().find(|(from, _)| *from == c).map_or(c, |(_, to)| *to);
                self.pattern = text.chars().map(change).collect::<String>().into_bytes();
            }
        }
        Ok(Then::Next)
    }

    async fn write(&mut self, process: &mut Process, path: &str) -> Result<(), Failure> {
        if !self.written.contains_key(path) {
            let stream = process.open(path, How::Write).map_err(about(path))?;
            self.written.insert(path.to_owned(), stream);
        }
        if let Some(stream) = self.written.get(path) {
            process.out.flush().await?;
            stream.write(&[self.pattern.as_slice(), b"\n"].concat()).await?;
        }
        Ok(())
    }

    async fn replace(&mut self, process: &mut Process, replacement: &'a Replacement) -> Result<(), Failure> {
        let regex = self.regex(replacement.regex.as_ref())?;
        let text = std::mem::take(&mut self.pattern);
        let (mut changed, mut at, mut count, mut any) = (Vec::new(), 0, 0, false);
        let mut last_end = None;
        while at <= text.len()
            && let Some(found) = regex.find(&text, at)
        {
            changed.extend_from_slice(text.get(at..found.start()).unwrap_or_default());
            // An empty match directly after another match does not count.
            let counts = found.end() > found.start() || last_end != Some(found.end());
            count += usize::from(counts);
            if counts && count >= replacement.number {
                any = true;
                fill(&mut changed, replacement, &text, &found);
            } else {
                changed.extend_from_slice(text.get(found.start()..found.end()).unwrap_or_default());
            }
            at = found.end();
            last_end = Some(at);
            if found.end() == found.start() {
                // After an empty match the next character is copied.
                changed.extend(text.get(at));
                at += 1;
            }
            if any && !replacement.all {
                break;
            }
        }
        changed.extend_from_slice(text.get(at..).unwrap_or_default());
        self.pattern = changed;
        if any {
            self.replaced = true;
            if replacement.prints {
                process.out.line(&self.pattern);
            }
            if let Some(path) = &replacement.writes {
                self.write(process, path).await?;
            }
        }
        Ok(())
    }
}

fn fill(changed: &mut Vec<u8>, replacement: &Replacement, text: &[u8], found: &Match) {
    let (mut lasting, mut next) = (Case::End, None);
    for part in &replacement.parts {
        let piece = match part {
            Part::Text(piece) => piece.as_bytes(),
            Part::Group(group) => {
                found.group(*group).and_then(|(start, end)| text.get(start..end)).unwrap_or_default()
            }
            Part::Case(case @ (Case::NextUpper | Case::NextLower)) => {
                next = Some(*case);
                continue;
            }
            Part::Case(case) => {
                lasting = *case;
                continue;
            }
        };
        if lasting == Case::End && next.is_none() {
            changed.extend_from_slice(piece);
            continue;
        }
        let piece = String::from_utf8_lossy(piece);
        for character in piece.chars() {
            let case = next.take().unwrap_or(lasting);
            let cased = match case {
                Case::Upper | Case::NextUpper => character.to_uppercase().collect::<String>(),
                Case::Lower | Case::NextLower => character.to_lowercase().collect(),
                Case::End => character.to_string(),
            };
            changed.extend_from_slice(cased.as_bytes());
        }
    }
}

/// A line with visible control characters, as `l` prints it.
fn marked(line: &[u8]) -> String {
    let mut text = String::new();
    for byte in line {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b'\n' => text.push_str("\\n"),
            b'\t' => text.push_str("\\t"),
            b' '..=b'~' => text.push(char::from(*byte)),
            byte => text.push_str(&format!("\\{byte:03o}")),
        }
    }
    text + "$"
}
