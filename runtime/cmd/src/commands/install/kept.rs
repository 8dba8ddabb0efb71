//! The variables that a second `sampan install` keeps: all of the service's environment file, also those added by hand.
//! A variable changes only if it is set again, if it is set to nothing, or if an option takes its place.

use std::ffi::OsString;

use clap::parser::ValueSource;

use sampan_config::args::{self, ServiceRole};
use sampan_config::installed::assignment;

/// How the first line of the environment file begins.
pub(super) const VARIABLES_HEAD: &str = "# Written by 'sampan install'";
const TOKEN: &str = "SAMPAN_TOKEN";
/// The service always has this variable, so it cannot be removed.
const DATA_DIR: &str = "SAMPAN_DATA_DIR";

/// The environment file of an earlier installation; empty if there is none.
#[derive(Default)]
pub(super) struct Installed(pub(super) String);

/// An option that has a variable.
pub(super) struct Restored {
    variable: String,
    /// `--OPTION=VALUE`.
    pub(super) argument: String,
}

/// The command of a role.
pub(super) fn role_name(role: ServiceRole) -> &'static str {
    match role {
        ServiceRole::Server => "server",
        ServiceRole::Agent => "agent",
    }
}

/// Whether this process has a variable that is set to nothing. Those of proxies may be in lower case.
fn is_emptied(name: &str) -> bool {
    let is_empty = |name: String| std::env::var(name).is_ok_and(|value| value.trim().is_empty());
    name != DATA_DIR && [name.to_owned(), name.to_ascii_lowercase()].into_iter().any(is_empty)
}

/// The command line, in which a role's options ignore the variables that are set to nothing.
pub(super) fn command(role: ServiceRole) -> clap::Command {
    let without_emptied = |argument: clap::Arg| {
        let is_removed = argument.get_env().and_then(|name| name.to_str()).is_some_and(is_emptied);
        if is_removed { argument.env(None::<&'static str>) } else { argument }
    };
    args::command().mut_subcommand(role_name(role), |command| command.mut_args(without_emptied))
}

/// The options of a role that have a variable: its name, and the option's ID and long name.
fn options_with_variables(role: ServiceRole) -> Vec<(String, String, String)> {
    let command = args::command();
    let arguments =
        command.find_subcommand(role_name(role)).into_iter().flat_map(clap::Command::get_arguments);
    let names = |argument: &clap::Arg| {
        Some((
            argument.get_env()?.to_str()?.to_owned(),
            argument.get_id().to_string(),
            argument.get_long()?.to_owned(),
        ))
    };
    arguments.filter_map(names).collect()
}

impl Installed {
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.0.lines().rev().filter_map(assignment).find(|(held, _)| *held == name).map(|(_, value)| value)
    }

    /// The options that the file's variables set, unless `given` or the environment has them, or they conflict with those.
    /// A token stays only with a server, which the configuration file may name (`is_configured`).
    pub(super) fn restore(
        &self,
        role: ServiceRole,
        given: &[OsString],
        is_configured: impl Fn(&str) -> bool,
    ) -> Vec<Restored> {
        let mut words: Vec<OsString> = ["sampan", role_name(role)].map(OsString::from).into();
        words.extend_from_slice(given);
        // Whether an option is set; `None` if the words are invalid.
        let has = |words: &[OsString], id: &str| {
            let matches = command(role).try_get_matches_from(words).ok()?;
            let source = matches.subcommand()?.1.value_source(id);
            Some(matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)))
        };
        let mut restored = Vec::new();
        for (variable, id, long) in options_with_variables(role) {
            let value = self.value(&variable).filter(|_| !is_emptied(&variable));
            let Some(value) = value.filter(|_| has(&words, &id) == Some(false)) else {
                continue;
            };
            let argument = format!("--{long}={value}");
            words.push(argument.clone().into());
            let has_server = || has(&words, "server") == Some(true) || is_configured("server");
            if has(&words, &id).is_some() && (variable != TOKEN || has_server()) {
                restored.push(Restored { variable, argument });
            } else {
                words.pop();
            }
        }
        restored
    }

    /// The lines that stay beside the new `variables`.
    pub(super) fn kept_lines(
        &self,
        role: ServiceRole,
        restored: &[Restored],
        variables: &[(String, String)],
    ) -> Vec<String> {
        let of_options = options_with_variables(role);
        let is_replaced = |name: &str| {
            variables.iter().any(|(set, _)| set == name)
                || is_emptied(name)
                || (of_options.iter().any(|(variable, ..)| variable == name)
                    && restored.iter().all(|kept| kept.variable != name))
        };
        let lines = self.0.lines().filter(|line| !line.starts_with(VARIABLES_HEAD));
        let kept = lines.filter(|line| assignment(line).is_none_or(|(name, _)| !is_replaced(name)));
        kept.map(str::to_owned).collect()
    }

    /// A sentence that names the variables which the `new` file lacks, if there are any.
    pub(super) fn removed(&self, new: &Self) -> String {
        let names = self.0.lines().filter_map(assignment).map(|(name, _)| name);
        let names: Vec<&str> = names.filter(|name| new.value(name).is_none()).collect();
        if names.is_empty() {
            return String::new();
        }
        format!("The service no longer has {}; its other variables stay.\n", names.join(", "))
    }
}
