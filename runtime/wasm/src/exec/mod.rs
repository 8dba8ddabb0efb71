//! Commands in containers: finds the program and handles its terminal. The module
//! [`crate::runtime`] runs it.

pub(crate) mod commands;
pub(crate) mod file;
pub(crate) mod terminal;

use crate::command_line::program_name;
use crate::program::Program;
use sampan_cri::ContainerConfig;

/// A path's last part.
#[must_use]
pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Whether `name` is the container's own program, by its name in the image or in the pod.
#[must_use]
pub(crate) fn is_own(name: &str, config: &ContainerConfig, program: &Program) -> bool {
    let entrypoint = program.config.entrypoint.first().or(config.command.first());
    entrypoint.is_some_and(|own| own == name || base_name(own) == name) || program_name(&config.image) == name
}

/// Whether a command is a shell that reads from a terminal.
#[must_use]
pub(crate) fn is_interactive_shell(command: &[String]) -> bool {
    let Some((shell, options)) = command.split_first() else { return false };
    let reads =
        |option: &String| option.starts_with("--") || option.starts_with('-') && !option.contains('c');
    matches!(base_name(shell), "sh" | "ash" | "bash" | "dash" | "ksh" | "zsh") && options.iter().all(reads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_is_interactive_unless_it_has_something_to_run() {
        for (command, expected) in [
            ("sh", true),
            ("/bin/bash --login -i", true),
            ("sh -c cat", false),
            ("sh -ec cat", false),
            ("sh script", false),
            ("cat", false),
            ("", false),
        ] {
            let command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
            assert_eq!(is_interactive_shell(&command), expected, "{command:?}");
        }
    }
}
