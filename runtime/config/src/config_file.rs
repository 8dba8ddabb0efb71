//! `--config FILE`: options in YAML with the names of the command line. The file's options are put
//! before those of the command line; an option on the command line replaces the file's.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use sampan_util::bounded;
use serde_json::Value;

use crate::config_text;
use sampan_base::error::{CommandError, WithContext};

/// The default file of `sampan server` and `sampan agent`; it may be missing.
pub const CONFIG_FILE: &str = "/etc/sampan/config.yaml";

/// Inserts the options of the configuration file, if there is one, after the subcommand.
pub(crate) fn expand(
    mut arguments: Vec<OsString>,
    command: &clap::Command,
) -> Result<Vec<OsString>, CommandError> {
    let Some((at, subcommand)) = subcommand(&arguments, command) else { return Ok(arguments) };
    if subcommand.get_arguments().all(|arg| arg.get_long() != Some("config")) {
        return Ok(arguments);
    }
    // What follows `--` is another program's command line.
    let own = arguments.iter().skip(at + 1).take_while(|word| *word != "--").cloned().collect::<Vec<_>>();
    let Some(file) = named_file(&own, subcommand.get_name()) else {
        return Ok(arguments);
    };
    let text = sampan_util::text::read(&file)
        .with_context(|| format!("the configuration file {} cannot be read", file.display()))?;
    let given: Vec<OsString> = arguments.split_off(at + 1);
    let (options, others) = options(&text, &file, (command, subcommand), &own)?;
    for (option, of) in others {
        let text =
            format!("{option} in {} is an option of 'sampan {of}'; it is ignored here", file.display());
        CommandError::new(text).print();
    }
    arguments.extend(options);
    arguments.extend(given);
    Ok(arguments)
}

fn subcommand<'a>(arguments: &[OsString], command: &'a clap::Command) -> Option<(usize, &'a clap::Command)> {
    let at = arguments.iter().skip(1).position(|a| !a.to_string_lossy().starts_with('-'))? + 1;
    Some((at, command.find_subcommand(arguments.get(at)?)?))
}

/// The file in `--config` or in the environment.
pub fn named_file(given: &[OsString], subcommand: &str) -> Option<PathBuf> {
    let mut arguments = given.iter();
    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy();
        if text == "--config" || text == "-c" {
            return arguments.next().map(PathBuf::from);
        }
        if let Some(file) = ["--config=", "-c=", "-c"].iter().find_map(|option| text.strip_prefix(option)) {
            return Some(PathBuf::from(file));
        }
    }
    if let Some(file) = std::env::var_os("SAMPAN_CONFIG_FILE") {
        return Some(PathBuf::from(file));
    }
    (["server", "agent"].contains(&subcommand) && Path::new(CONFIG_FILE).exists())
        .then(|| PathBuf::from(CONFIG_FILE))
}

/// An option of another command, and that command's name.
type ForeignOption = (String, String);

/// Converts the file's options to arguments, except those that the command line also sets. Options that only another
/// command has are returned separately, with that command's name, because servers and agents can share a file.
fn options(
    text: &str,
    file: &Path,
    (all, command): (&clap::Command, &clap::Command),
    given: &[OsString],
) -> Result<(Vec<OsString>, Vec<ForeignOption>), CommandError> {
    let wrong = |what: String| CommandError::new(format!("configuration file {}: {what}", file.display()));
    let content = config_text::parse(text).map_err(wrong)?;
    let content = match content {
        Value::Object(content) => content,
        Value::Null => return Ok(Default::default()),
        _ => return Err(wrong("must be a mapping of option names to values".to_owned())),
    };
    let (mut options, mut others) = (Vec::new(), Vec::new());
    for (key, value) in content {
        let known = command.get_arguments().find(|arg| arg.get_long() == Some(&key));
        let Some(argument) = known.filter(|_| key != "config") else {
            if let Some(of) = other_command_with(all, &key) {
                others.push((key, of));
                continue;
            }
            return Err(wrong(format!(
                "unknown option {key:?}; 'sampan {} --help' lists them",
                command.get_name()
            )));
        };
        if given.iter().any(|word| is_option(word, argument)) {
            continue;
        }
        let takes_value = argument.get_action().takes_values();
        let values = match value {
            Value::Array(values) => values,
            single => vec![single],
        };
        for value in values {
            match (takes_value, value) {
                (true, Value::String(text)) => {
                    options.push(format!("--{key}={}", config_text::value_for(argument, text)).into());
                }
                (true, _) => {
                    return Err(wrong(format!("{key}: must be a string or a number, or a list of them")));
                }
                (false, value) => match value.as_str().and_then(config_text::boolean) {
                    Some(true) => options.push(format!("--{key}").into()),
                    Some(false) => {}
                    None => return Err(wrong(format!("{key}: must be true or false"))),
                },
            }
        }
    }
    Ok((options, others))
}

/// Which of `server` and `agent`, the commands that share such files, has this option.
fn other_command_with(all: &clap::Command, key: &str) -> Option<String> {
    let commands = ["server", "agent"].into_iter().filter_map(|name| all.find_subcommand(name));
    let mut having =
        commands.filter(|command| command.get_arguments().any(|arg| arg.get_long() == Some(key)));
    having.next().filter(|_| key != "config").map(|command| command.get_name().to_owned())
}

/// Whether a word of the command line is this option.
fn is_option(word: &OsStr, argument: &clap::Arg) -> bool {
    let word = word.to_string_lossy();
    let long = argument.get_long().map(|name| format!("--{name}"));
    let short = argument.get_short().map(|name| format!("-{name}"));
    let name = word.split('=').next().unwrap_or_default();
    long.as_deref() == Some(name)
        || short.is_some_and(|short| word.starts_with(&short) && !word.starts_with("--"))
}

/// Reads a configuration file with one document.
pub fn load_one(file: &std::path::Path) -> Result<serde_json::Value, CommandError> {
    let bytes = bounded::read_small(file).with_context(|| format!("{} cannot be read", file.display()))?;
    let document = sampan_util::text::decode(&bytes)
        .map_err(|error| error.to_string())
        .and_then(|text| sampan_manifests::read_one(&text));
    document.map_err(|what| CommandError::new(format!("{}: {what}", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(yaml: &str, given: &[&str]) -> Result<Vec<String>, String> {
        expanded_for("server", yaml, given).map(|(options, _)| options)
    }

    fn expanded_for(
        name: &str,
        yaml: &str,
        given: &[&str],
    ) -> Result<(Vec<String>, Vec<ForeignOption>), String> {
        let command = crate::args::command();
        let subcommand = command.find_subcommand(name).unwrap();
        let given: Vec<OsString> = given.iter().map(OsString::from).collect();
        options(yaml, Path::new("f.yaml"), (&command, subcommand), &given)
            .map(|(all, others)| (all.into_iter().map(|o| o.into_string().unwrap()).collect(), others))
            .map_err(|e| e.to_string())
    }

    #[test]
    fn the_manuals_example_does_for_servers_and_agents() {
        let manual = include_str!("../../../docs/commands.md");
        let example = manual.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
        let (options, others) = expanded_for("server", example, &[]).unwrap();
        assert!(options.iter().any(|o| o == "--https-listen-port=6443") && others.is_empty());
        let (options, others) = expanded_for("agent", example, &[]).unwrap();
        assert_eq!(options, ["--node-label=site=harbour", "--node-label=tier=edge"]);
        let mut others = others;
        others.sort();
        let of_servers = |name: &str| (name.to_owned(), "server".to_owned());
        assert_eq!(others, [of_servers("disable-agent"), of_servers("https-listen-port")]);
    }

    #[test]
    fn the_file_gives_options_by_their_names() {
        let yaml = "https-listen-port: 7443\nnode-label: [a=b, c=d]\ndisable-agent: true\n";
        let options = expanded(yaml, &[]).unwrap();
        for wanted in ["--https-listen-port=7443", "--node-label=a=b", "--node-label=c=d", "--disable-agent"]
        {
            assert!(options.iter().any(|o| o == wanted), "{wanted}: {options:?}");
        }
        assert_eq!(expanded("", &[]).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn every_option_gets_its_value_as_it_is_written() {
        let command = crate::args::command();
        for name in ["server", "agent", "dev"] {
            for option in command.find_subcommand(name).unwrap().get_arguments() {
                let Some(key) = option.get_long().filter(|key| !["config", "help"].contains(key)) else {
                    continue;
                };
                let of = |value: &str| expanded_for(name, &format!("{key}: {value}"), &[]).unwrap().0;
                if !option.get_action().takes_values() {
                    assert_eq!((of("true"), of("false")), (vec![format!("--{key}")], vec![]));
                    continue;
                }
                for value in ["007", "0640", "1.10", "false", "true"] {
                    assert_eq!(of(value), [format!("--{key}={value}")]);
                }
            }
        }
    }

    #[test]
    fn a_value_has_its_meaning_in_yaml_only_if_its_option_refuses_the_text() {
        for (yaml, expected) in [
            ("stand-ins: no", "--stand-ins=false"),
            ("node-name: no", "--node-name=no"),
            ("max-pods: 1_000", "--max-pods=1000"),
            ("token: 1_000", "--token=1_000"),
            ("tls-san: [1.10]", "--tls-san=1.10"),
            ("write-kubeconfig-mode: 0o640", "--write-kubeconfig-mode=0o640"),
        ] {
            assert_eq!(expanded(yaml, &[]).unwrap(), [expected]);
        }
    }

    #[test]
    fn the_command_line_replaces_the_file() {
        let yaml = "https-listen-port: 7443\ndata-dir: /a\nnode-label: [a=b]\n";
        assert_eq!(expanded(yaml, &["--https-listen-port", "1", "-d", "/b"]).unwrap(), ["--node-label=a=b"]);
    }

    #[test]
    fn errors_name_the_file_and_the_option() {
        for (yaml, part) in [
            ("wrong: 1", "unknown option \"wrong\""),
            ("disable-agent: 5", "must be true or false"),
            ("node-name: {a: b}", "must be a string or a number"),
            ("- a", "must be a mapping"),
            ("a: [", "not YAML"),
        ] {
            let text = expanded(yaml, &[]).unwrap_err();
            assert!(text.contains(part) && text.contains("f.yaml"), "{yaml}: {text}");
        }
    }
}
