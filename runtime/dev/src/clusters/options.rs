//! The options that a named cluster keeps from one start to the next.

use std::ffi::OsString;

use super::catalog::Entry;
use sampan_base::error::CommandError;
use sampan_base::output::print_notice;
use sampan_config::args::{self, DevArgs};
use sampan_config::kept_options::{self, Given, Options};

/// The options that are about one start, or that the cluster remembers in another way.
const NOT_KEPT: [&str; 12] = [
    "name",
    "unset",
    "detach",
    "linux",
    "merge-kubeconfig",
    "wait",
    "child-dir",
    "inside",
    "watch",
    "no-logs",
    "data-dir",
    "log-level",
];

/// Completes the arguments of this process with the options that its cluster has kept. Also returns all that it is to keep.
pub fn complete(args: DevArgs) -> Result<(DevArgs, Vec<String>), CommandError> {
    let Some(name) = &args.session.name else { return Ok((args, Vec::new())) };
    let options = Options::of("dev");
    let mut words: Vec<OsString> = std::env::args_os().collect();
    let given = options.parse(&Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned())));
    let given = given.into_iter().filter(|option| !NOT_KEPT.contains(&option.name.as_str()));
    let given: Vec<Given> = given.map(|option| options.with_absolute_path(option)).collect();
    let record = Entry::new(name)?.record();
    let former = record.as_ref().map(|record| options.parse(&record.options)).unwrap_or_default();
    let kept = options.kept(&former, &given, &args.session.unset)?;
    let present = [kept.as_slice(), &given].concat();

    let is_first_process = args.session.child_dir.is_none() && args.session.inside.is_none();
    if record.is_some() && is_first_process {
        kept_options::describe_changes("the cluster", &former, &present, &kept)
            .lines()
            .for_each(print_notice);
    }
    let present = present.iter().map(Given::word).collect();
    if kept.is_empty() {
        return Ok((args, present));
    }
    // A named cluster has no command after `--`.
    words.extend(kept.iter().map(|option| OsString::from(option.word())));
    match args::parse(words)?.command {
        args::Command::Dev(completed) => Ok((completed, present)),
        _ => Ok((args, present)),
    }
}
