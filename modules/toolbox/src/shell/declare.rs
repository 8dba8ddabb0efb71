//! Builtins that change variables, arguments and options.

use super::variables::{Owner, is_name};
use super::{Flow, Shell};

impl Shell {
    pub(super) async fn declare(&mut self, name: &str, arguments: &[String]) -> Flow {
        let done = match name {
            "export" | "readonly" | "local" | "declare" | "typeset" => self.mark(name, arguments).await,
            "unset" => self.unset(arguments),
            "set" => self.set(arguments).await,
            "shift" => self.shift(arguments),
            "getopts" => self.next_option(arguments).await,
            _ => Err("not a builtin".to_owned()),
        };
        match done {
            Ok(status) => {
                self.status = status;
                Ok(())
            }
            Err(message) => self.fatal(&format!("{name}: {message}")).await,
        }
    }

    async fn mark(&mut self, name: &str, arguments: &[String]) -> Result<i32, String> {
        let options = arguments.iter().take_while(|argument| argument.starts_with('-')).collect::<Vec<_>>();
        let names = arguments.get(options.len()..).unwrap_or_default();
        let given = |letter| options.iter().any(|option| option.contains(letter));
        let (exports, protects) = (name == "export" || given('x'), name == "readonly" || given('r'));
        let local = matches!(name, "local" | "declare" | "typeset") && !given('g');
        if names.is_empty() {
            return Ok(self.show_marked(name, exports, protects).await);
        }
        for argument in names {
            let (name, value) = match argument.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (argument.as_str(), None),
            };
            if !is_name(name) {
                return Err(format!("{argument}: bad variable name"));
            }
            if local && self.variables.localise(name, Owner::Function) && value.is_none() {
                // A local variable without a value is empty.
                self.variables.set(name, "")?;
            }
            if let Some(value) = value {
                self.variables.set(name, value)?;
            }
            if exports {
                self.variables.export(name, !given('n'));
            }
            if protects {
                self.variables.protect(name);
            }
        }
        Ok(0)
    }

    async fn show_marked(&self, name: &str, exports: bool, protects: bool) -> i32 {
        for (variable, state) in self.variables.sorted() {
            if (exports && !state.exported) || (protects && !state.read_only) {
                continue;
            }
            let value = state.value.as_ref().map(|value| format!("={}", quote(value))).unwrap_or_default();
            self.say(&format!("{name} {variable}{value}")).await;
        }
        0
    }

    fn unset(&mut self, arguments: &[String]) -> Result<i32, String> {
        let mut functions = false;
        for argument in arguments {
            match argument.as_str() {
                "-f" => functions = true,
                "-v" => functions = false,
                name if functions => drop(std::rc::Rc::make_mut(&mut self.functions).remove(name)),
                name => self.variables.unset(name)?,
            }
        }
        Ok(0)
    }

    /// `set`: options by letter or name, then the arguments.
    pub(super) async fn set(&mut self, arguments: &[String]) -> Result<i32, String> {
        if arguments.is_empty() {
            for (name, variable) in self.variables.sorted() {
                if let Some(value) = &variable.value {
                    self.say(&format!("{name}={}", quote(value))).await;
                }
            }
            return Ok(0);
        }
        let mut rest = arguments.iter();
        let mut replaces = false;
        while let Some(argument) = rest.as_slice().first() {
            let on = argument.starts_with('-');
            let Some(letters) = argument.strip_prefix(['-', '+']).filter(|letters| !letters.is_empty())
            else {
                replaces |= argument == "-";
                if argument == "-" {
                    rest.next();
                }
                break;
            };
            rest.next();
            if argument == "--" {
                replaces = true;
                break;
            }
            for letter in letters.chars() {
                if letter == 'o' {
                    match rest.next() {
                        Some(name) if self.options.set_named(name, on) => {}
                        Some(name) => return Err(format!("illegal option -o {name}")),
                        None => self.show_options().await,
                    }
                } else if !self.options.set(letter, on) {
                    return Err(format!("illegal option -{letter}"));
                }
            }
        }
        if replaces || !rest.as_slice().is_empty() {
            self.arguments = rest.cloned().collect();
        }
        Ok(0)
    }

    async fn show_options(&self) {
        for (name, on) in self.options.list() {
            self.say(&format!("{name:<16}{}", if on { "on" } else { "off" })).await;
        }
    }

    fn shift(&mut self, arguments: &[String]) -> Result<i32, String> {
        let count = match arguments.first() {
            Some(count) => count.parse().map_err(|_| format!("Illegal number: {count}"))?,
            None => 1,
        };
        if count > self.arguments.len() {
            return Ok(1);
        }
        self.arguments.drain(..count);
        Ok(0)
    }

    /// `getopts`: parses the next option of the arguments. `OPTIND` is the index of the next argument; the position of the next
    /// letter within it is stored after a colon, which disappears when a script sets `OPTIND` to 1.
    async fn next_option(&mut self, arguments: &[String]) -> Result<i32, String> {
        let [options, variable, given @ ..] = arguments else {
            return Err("usage: getopts optstring var [arg]".to_owned());
        };
        let given = if given.is_empty() { self.arguments.clone() } else { given.to_vec() };
        let index: usize = self.variables.get("OPTIND").and_then(|index| index.parse().ok()).unwrap_or(1);
        let mut index = index.max(1);
        let known = self.variables.get("_OPTPLACE").and_then(|place| place.split_once(':'));
        let place = known.filter(|(at, _)| at.parse() == Ok(index)).and_then(|(_, place)| place.parse().ok());
        let mut place: usize = place.unwrap_or(1);
        let argument = given.get(index - 1).cloned().unwrap_or_default();
        let letter = argument.strip_prefix('-').and_then(|_| argument.chars().nth(place));
        let Some(letter) = letter.filter(|_| argument != "--") else {
            if argument == "--" {
                index += 1;
            }
            self.variables.set("OPTIND", index.to_string())?;
            self.variables.set(variable, "?")?;
            self.variables.unset("OPTARG")?;
            return Ok(1);
        };
        place += 1;
        let silent = options.starts_with(':');
        let at = options.find(letter).filter(|_| letter != ':');
        let takes = at.is_some_and(|at| {
            options.get(at + letter.len_utf8()..).is_some_and(|rest| rest.starts_with(':'))
        });
        let (mut found, mut value) = (letter.to_string(), None);
        let behind: String = argument.chars().skip(place).collect();
        if takes || behind.is_empty() {
            index += 1;
            place = 1;
        }
        if takes {
            value = if behind.is_empty() { given.get(index - 1).cloned() } else { Some(behind.clone()) };
            if behind.is_empty() {
                index += 1;
            }
        }
        let wrong = match (at, takes, &value) {
            (None, ..) => Some(("?", format!("Illegal option -{letter}"))),
            (_, true, None) => Some((if silent { ":" } else { "?" }, format!("No arg for -{letter} option"))),
            _ => None,
        };
        if let Some((sign, message)) = wrong {
            found = sign.to_owned();
            value = silent.then(|| letter.to_string());
            if !silent {
                self.complain(&message).await;
            }
        }
        self.variables.set("OPTIND", index.to_string())?;
        self.variables.set("_OPTPLACE", format!("{index}:{place}"))?;
        self.variables.set(variable, found)?;
        match value {
            Some(value) => self.variables.set("OPTARG", value)?,
            None => self.variables.unset("OPTARG")?,
        }
        Ok(0)
    }
}

/// A text with quotes, so that the shell can read it again.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
