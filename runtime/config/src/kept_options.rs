//! Options that stay until they are changed: those of the installed service, and those of a named development cluster. Pure.

use clap::{Arg, Command, ValueHint};

use sampan_base::error::CommandError;

/// An option as it was given once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// Its long name.
    pub name: String,
    value: Option<String>,
}

impl Given {
    /// `--NAME` or `--NAME=VALUE`.
    #[must_use]
    pub fn word(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={value}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

/// The options of one command.
pub struct Options(Command);

impl Options {
    /// Those of the subcommand with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let mut command = crate::args::command().find_subcommand(name).cloned().unwrap_or_default();
        command.build();
        Self(command)
    }

    fn find(&self, name: &str) -> Option<&Arg> {
        self.0.get_arguments().find(|argument| argument.get_long() == Some(name))
    }

    /// The environment variable that stands for an option.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.find(name)?.get_env()?.to_str()
    }

    /// The options among the words of a command line. Other words are left out.
    #[must_use]
    pub fn parse(&self, words: &[String]) -> Vec<Given> {
        let mut options = Vec::new();
        let mut words = words.iter().take_while(|word| *word != "--");
        while let Some(word) = words.next() {
            let (argument, attached) = if let Some(long) = word.strip_prefix("--") {
                let (name, value) =
                    long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
                let is_named = |argument: &&Arg| {
                    argument.get_long() == Some(name)
                        || argument.get_all_aliases().is_some_and(|all| all.contains(&name))
                };
                (self.0.get_arguments().find(is_named), value)
            } else if let Some(short) = word.strip_prefix('-') {
                let mut letters = short.chars();
                let Some(letter) = letters.next() else { continue };
                let rest = letters.as_str().trim_start_matches('=');
                (
                    self.0.get_arguments().find(|argument| argument.get_short() == Some(letter)),
                    (!rest.is_empty()).then_some(rest),
                )
            } else {
                continue;
            };
            let Some((argument, name)) = argument.and_then(|argument| Some((argument, argument.get_long()?)))
            else {
                continue;
            };
            let takes_next = argument.get_action().takes_values() && !argument.is_require_equals_set();
            let value = match attached {
                None if takes_next => words.next().cloned(),
                attached => attached.map(str::to_owned),
            };
            options.push(Given { name: name.to_owned(), value });
        }
        options
    }

    /// The same option for a process with another working directory.
    #[must_use]
    pub fn with_absolute_path(&self, mut option: Given) -> Given {
        let hint = self.find(&option.name).map(Arg::get_value_hint);
        if matches!(hint, Some(ValueHint::AnyPath | ValueHint::FilePath | ValueHint::DirPath))
            && let Some(Ok(path)) = option.value.as_ref().map(std::path::absolute)
        {
            option.value = Some(path.to_string_lossy().into_owned());
        }
        option
    }

    /// The `former` options that stay beside the `given` ones: all that are not given again, named in `unset`, or in conflict with one.
    ///
    /// # Errors
    /// When `unset` has a name that is no option.
    pub fn kept(
        &self,
        former: &[Given],
        given: &[Given],
        unset: &[String],
    ) -> Result<Vec<Given>, CommandError> {
        let unset: Vec<&str> = unset.iter().map(|name| name.trim_start_matches('-')).collect();
        if let Some(unknown) = unset.iter().find(|name| self.find(name).is_none()) {
            return Err(CommandError::new(format!(
                "--unset: 'sampan {}' has no option --{unknown}",
                self.0.get_name()
            )));
        }
        let excludes = |one: &Given, other: &Given| {
            let conflicts = self
                .find(&one.name)
                .map(|argument| self.0.get_arg_conflicts_with(argument))
                .unwrap_or_default();
            conflicts.iter().any(|argument| argument.get_long() == Some(&other.name))
        };
        let is_replaced = |old: &Given| {
            given.iter().any(|new| new.name == old.name || excludes(new, old) || excludes(old, new))
        };
        Ok(former
            .iter()
            .filter(|old| !is_replaced(old) && !unset.contains(&old.name.as_str()))
            .cloned()
            .collect())
    }
}

/// Lines that say what has become of the `former` options of a `subject`, which now has the `present` ones. `kept` were not given again.
#[must_use]
pub fn describe_changes(subject: &str, former: &[Given], present: &[Given], kept: &[Given]) -> String {
    let line = |verb: &str, options: Vec<&Given>, advice: &str| {
        // The values of these are secrets.
        let show = |option: &&Given| {
            let is_secret =
                option.name == "token" || option.name.ends_with("-key") || option.name.ends_with("-headers");
            if is_secret { format!("--{}=…", option.name) } else { option.word() }
        };
        let words: Vec<String> = options.iter().map(show).collect();
        if words.is_empty() {
            String::new()
        } else {
            format!("{subject} {verb} {}{advice}.\n", words.join(" "))
        }
    };
    line("now has", present.iter().filter(|option| !former.contains(option)).collect(), "")
        + &line("no longer has", former.iter().filter(|option| !present.contains(option)).collect(), "")
        + &line("keeps", kept.iter().collect(), "; --unset OPTION removes one")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_stays_unless_it_is_given_again_unset_or_excluded() {
        let options = Options::of("server");
        let parse = |line: &str| options.parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let former = parse(
            "--node-label a=1 --node-label=b=2 --snapshot-schedule @daily --ui -t secret --snapshot-with-data",
        );
        for (given, unset, expected) in [
            (
                "--mdns",
                "ui",
                "--node-label=a=1 --node-label=b=2 --snapshot-schedule=@daily --token=secret --snapshot-with-data",
            ),
            ("--node-label c=3 --token-file=/t --snapshot-without-data", "--snapshot-schedule", "--ui"),
        ] {
            let kept = options.kept(&former, &parse(given), &[unset.to_owned()]).unwrap();
            assert_eq!(Vec::from_iter(kept.iter().map(Given::word)).join(" "), expected);
        }
        assert!(options.kept(&former, &[], &["snapshot-shedule".to_owned()]).is_err());
        assert_eq!(
            describe_changes("It", &parse("--ui -tsecret"), &parse("--ui --mdns"), &parse("--ui")),
            "It now has --mdns.\nIt no longer has --token=….\nIt keeps --ui; --unset OPTION removes one.\n"
        );
    }
}
