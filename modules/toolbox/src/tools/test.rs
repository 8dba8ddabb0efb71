//! `test`, `[`, and the shell's `[[`.

use crate::process::{Failure, Outcome, Process};
use crate::regex::{Regex, Syntax};
use crate::shell::pattern::Pattern;
use crate::sys::{self, Kind, Stat};
use crate::text::integer;

pub async fn test(process: &mut Process) -> Outcome {
    let mut arguments = process.arguments.clone();
    if process.name == "[" && arguments.pop().as_deref() != Some("]") {
        return Err(Failure::Message(2, "missing ]".to_owned()));
    }
    match decide(process, &arguments, false) {
        Ok(holds) => Ok(i32::from(!holds)),
        Err(message) => Err(Failure::Message(2, message)),
    }
}

/// `[[ … ]]`: the arguments are the words between the brackets; returns the status.
pub async fn extended(process: &Process) -> i32 {
    match decide(process, &process.arguments, true) {
        Ok(holds) => i32::from(!holds),
        Err(message) => {
            process.complain(message).await;
            2
        }
    }
}

fn decide(process: &Process, words: &[String], extended: bool) -> Result<bool, String> {
    let mut condition = Condition { process, words, at: 0, extended };
    // POSIX defines the meaning by the number of arguments, so that `test ! = x` is a comparison.
    let simple = !extended && words.len() <= 4;
    let holds = match words {
        [] => false,
        [one] if simple => !one.is_empty(),
        [not, one] if simple && not == "!" => one.is_empty(),
        [_, operator, _] if simple && BINARY.contains(&operator.as_str()) => condition.comparison()?,
        [not, one, operator, other] if simple && not == "!" && BINARY.contains(&operator.as_str()) => {
            !condition.compare(one, operator, other)?
        }
        _ => {
            let holds = condition.any()?;
            if let Some(word) = words.get(condition.at) {
                return Err(format!("{word}: unknown operand"));
            }
            return Ok(holds);
        }
    };
    Ok(holds)
}

const BINARY: [&str; 15] =
    ["=", "==", "!=", "=~", "<", ">", "-eq", "-ne", "-lt", "-le", "-gt", "-ge", "-nt", "-ot", "-ef"];

struct Condition<'a> {
    process: &'a Process,
    words: &'a [String],
    at: usize,
    extended: bool,
}

impl<'a> Condition<'a> {
    fn eat(&mut self, word: &str) -> bool {
        let found = self.words.get(self.at).is_some_and(|next| next == word);
        self.at += usize::from(found);
        found
    }

    fn next(&mut self) -> Result<&'a str, String> {
        let word = self.words.get(self.at).ok_or("argument expected")?;
        self.at += 1;
        Ok(word)
    }

    fn any(&mut self) -> Result<bool, String> {
        let mut holds = self.all()?;
        while self.eat(if self.extended { "||" } else { "-o" }) {
            holds |= self.all()?;
        }
        Ok(holds)
    }

    fn all(&mut self) -> Result<bool, String> {
        let mut holds = self.one()?;
        while self.eat(if self.extended { "&&" } else { "-a" }) {
            holds &= self.one()?;
        }
        Ok(holds)
    }

    fn one(&mut self) -> Result<bool, String> {
        let compares = self.words.get(self.at + 1).is_some_and(|word| BINARY.contains(&word.as_str()));
        if compares && self.at + 2 < self.words.len() {
            return self.comparison();
        }
        if self.eat("!") {
            return Ok(!self.one()?);
        }
        if self.eat("(") {
            let holds = self.any()?;
            return if self.eat(")") { Ok(holds) } else { Err("closing paren expected".to_owned()) };
        }
        let word = self.next()?;
        let letter = word.strip_prefix('-').filter(|letter| letter.len() == 1).and_then(|l| l.chars().next());
        match letter {
            Some(letter) if "bcdefghkLnoprsStuvwxzGON".contains(letter) && self.at < self.words.len() => {
                let operand = self.next()?;
                self.unary(letter, operand)
            }
            _ => Ok(!word.is_empty()),
        }
    }

    fn comparison(&mut self) -> Result<bool, String> {
        let (left, operator, right) = (self.next()?, self.next()?, self.next()?);
        self.compare(left, operator, right)
    }

    fn compare(&self, left: &str, operator: &str, right: &str) -> Result<bool, String> {
        let number = |text: &str| match text.trim().trim_start_matches('+').parse::<i64>() {
            Ok(number) => Ok(number),
            Err(_) if self.extended => Ok(integer(text).unwrap_or(0)),
            Err(_) => Err(format!("{text}: bad number")),
        };
        let stat = |path| self.process.stat(path).ok();
        Ok(match operator {
            "=" | "==" if self.extended => Pattern::new(right).matches(left),
            "!=" if self.extended => !Pattern::new(right).matches(left),
            "=~" => Regex::new(right, Syntax::Extended, false)?.is_match(left.as_bytes()),
            "=" | "==" => left == right,
            "!=" => left != right,
            "<" => left < right,
            ">" => left > right,
            "-eq" => number(left)? == number(right)?,
            "-ne" => number(left)? != number(right)?,
            "-lt" => number(left)? < number(right)?,
            "-le" => number(left)? <= number(right)?,
            "-gt" => number(left)? > number(right)?,
            "-ge" => number(left)? >= number(right)?,
            "-nt" => stat(left).map(|found| found.modified) > stat(right).map(|found| found.modified),
            "-ot" => stat(left).map(|found| found.modified) < stat(right).map(|found| found.modified),
            _ => stat(left).zip(stat(right)).is_some_and(|(left, right)| left.identity == right.identity),
        })
    }

    fn unary(&self, letter: char, operand: &str) -> Result<bool, String> {
        let found = |holds: fn(&Stat) -> bool| self.process.stat(operand).is_ok_and(|found| holds(&found));
        Ok(match letter {
            'n' => !operand.is_empty(),
            'z' => operand.is_empty(),
            't' => {
                let number: u32 = operand.parse().map_err(|_| format!("{operand}: bad number"))?;
                number < 3 && sys::is_terminal(number)
            }
            'v' => self.process.variable(operand).is_some(),
            'e' | 'O' | 'G' | 'N' => found(|_| true),
            'r' => found(|found| found.may_read),
            'w' => found(|found| found.may_write),
            'f' => found(|found| found.kind == Kind::File),
            'd' => found(|found| found.kind == Kind::Directory),
            's' => found(|found| found.size > 0),
            // In a container, the toolbox runs a script whatever its mode.
            'x' => found(|found| found.mode & 0o111 != 0 || cfg!(target_os = "wasi")),
            'h' | 'L' => {
                sys::stat(&self.process.path(operand), false).is_ok_and(|found| found.kind == Kind::Link)
            }
            'c' if operand.starts_with("/dev/") => self.process.open(operand, sys::How::Read).is_ok(),
            _ => false,
        })
    }
}
