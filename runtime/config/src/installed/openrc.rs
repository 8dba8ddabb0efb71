//! Reads the service's script for OpenRC. It runs no shell, and so understands only assignments of literal values and
//! the sourcing of files with variables.

use std::path::Path;

use super::SCRIPT;
use super::definition::{Definition, Files};
use super::words::{self, Quoting};

/// OpenRC reads this file before the script.
const SETTINGS: &str = "/etc/conf.d/sampan";

/// `None` if there is no script.
pub(super) fn read(files: &Files<'_>) -> Option<Definition> {
    let script = files.read(Path::new(SCRIPT)).ok()?;
    let settings = files.read(Path::new(SETTINGS)).unwrap_or_default();
    let mut definition = Definition { file: Some(SCRIPT.into()), ..Definition::default() };
    let mut arguments = Vec::new();
    for line in settings.lines().chain(script.lines()) {
        match words::split(line, Quoting::Shell).as_slice() {
            [command, file] if command == "." => definition.read_variables(files, Path::new(file)),
            [command, assignment] if command == "export" => {
                if let Some((name, value)) = assignment.split_once('=') {
                    definition.variables.insert(name.to_owned(), value.to_owned());
                }
            }
            [assignment] => match assignment.split_once('=') {
                Some(("command", program)) => definition.command = vec![program.to_owned()],
                // A shell reads the arguments a second time when it starts the program.
                Some(("command_args", line)) => arguments = words::split(line, Quoting::Shell),
                Some(("command_user", owner)) => definition.user = owner.split(':').next().map(str::to_owned),
                Some(("directory", path)) => definition.working_directory = path.into(),
                _ => {}
            },
            _ => {}
        }
    }
    definition.command.extend(arguments);
    Some(definition)
}
