//! Generates `docs/flags.md` from the definition of the command line.

use std::collections::HashMap;
use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/flags.md");
const HEAD: &str = "# Flags

Every command with its arguments, as `sampan COMMAND --help` prints them. [Commands](commands.md) has an overview and
the configuration file. This page is generated; [CONTRIBUTING](../CONTRIBUTING.md) says how.
";

fn usage(arg: &Arg) -> String {
    let name = arg.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
    let value =
        arg.get_action().takes_values().then(|| name.unwrap_or_else(|| arg.get_id().as_str().to_uppercase()));
    let flags =
        [arg.get_short().map(|short| format!("-{short},")), arg.get_long().map(|long| format!("--{long}"))];
    format!("`{}`", flags.into_iter().chain([value]).flatten().collect::<Vec<_>>().join(" "))
}

fn description(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut add = |name: &str, values: Vec<String>| {
        if !values.is_empty() {
            write!(text, " [{name}: `{}`]", values.join("`, `")).unwrap();
        }
    };
    if arg.get_action().takes_values() {
        add("values", arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect());
        add("default", arg.get_default_values().iter().map(|value| value.display().to_string()).collect());
    }
    add("variable", arg.get_env().iter().map(|name| name.display().to_string()).collect());
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|").replace('<', "&lt;")
}

/// Appends a command and its subcommands. A flag is described once; `described` has the command that describes each.
fn section(page: &mut String, name: &str, command: &Command, described: &mut HashMap<String, String>) {
    let about = command.get_long_about().or(command.get_about()).unwrap();
    write!(page, "\n{} {name}\n\n{about}\n", "#".repeat(name.split(' ').count())).unwrap();
    let (mut rows, mut shared) = (String::new(), Vec::<(String, String)>::new());
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_id() != "help") {
        let row = format!("| {} | {} |\n", usage(arg), description(arg));
        match (described.get(&row), arg.get_long()) {
            (Some(by), Some(long)) => match shared.iter_mut().find(|(of, _)| of == by) {
                Some((_, flags)) => write!(flags, ", `--{long}`").unwrap(),
                None => shared.push((by.clone(), format!("`--{long}`"))),
            },
            _ => {
                rows += &row;
                described.insert(row, name.to_owned());
            }
        }
    }
    if !rows.is_empty() {
        write!(page, "\n| argument | description |\n|---|---|\n{rows}").unwrap();
    }
    for (by, flags) in shared {
        write!(page, "\nAs for [`{by}`](#{}): {flags}.\n", by.replace(' ', "-")).unwrap();
    }
    subcommands(page, name, command, described);
}

fn subcommands(page: &mut String, name: &str, command: &Command, described: &mut HashMap<String, String>) {
    let is_shown = |command: &&Command| !command.is_hide_set() && command.get_name() != "help";
    let mut commands: Vec<_> = command.get_subcommands().filter(is_shown).collect();
    // People look for a server's options under the server, although `dev` has them too.
    commands.sort_by_key(|command| command.get_name() != "server");
    for command in commands {
        section(page, &format!("{name} {}", command.get_name()), command, described);
    }
}

#[test]
fn the_reference_of_flags_is_current() {
    let (mut page, mut command) = (HEAD.to_owned(), super::Cli::command());
    command.build();
    subcommands(&mut page, "sampan", &command, &mut HashMap::new());
    if std::env::var_os("SAMPAN_UPDATE_DOCS").is_some() {
        std::fs::write(FILE, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(FILE).unwrap() == page;
    assert!(is_current, "docs/flags.md is stale: run this test with SAMPAN_UPDATE_DOCS=1");
}
