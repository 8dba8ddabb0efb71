//! Commands: guests that run once, as a task. One is a container's own program, or is started in a running container:
//! from one of its [files](mod@file), or from the [`toolbox`].

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use sampan_cri::ContainerConfig;

use crate::account::{self, CpuMetered, InstanceAccount, Priority};
use crate::container::command_line::program_name;
use crate::container::commands::MAIN;
use crate::container::exit::{ABORTED, classify};
use crate::container::{Container, Launch, Termination};
use crate::guest::HostState;
use crate::guest::instance::{InstanceContext, execute};
use crate::guest::program::{CommandPre, Program};
use crate::stdio::Stdio;

pub(crate) mod file;
pub(crate) mod toolbox;

/// Runs a container's command to its end.
pub(crate) async fn run(
    container: &Arc<Container>,
    host: Option<Arc<HostState>>,
    pre: &CommandPre,
    notices_stop: bool,
    launch: Arc<Launch>,
) -> Termination {
    let stdin = container.stdin.clone();
    tokio::select! {
        biased;
        ended = call(container, host, pre, &launch, container.streams(stdin.clone())) => ended,
        ended = container.must_end(|| notices_stop || stdin.awaited()) => ended,
    }
}

/// Runs any command within a container's limits.
pub(crate) async fn call(
    container: &Arc<Container>,
    host: Option<Arc<HostState>>,
    pre: &CommandPre,
    launch: &Arc<Launch>,
    streams: Stdio,
) -> Termination {
    let guest = {
        let (container, pre, launch) = (container.clone(), pre.clone(), launch.clone());
        Box::pin(async move {
            let account = InstanceAccount::command(&container.account, launch.descriptors())?;
            execute(&pre, InstanceContext::new(&container, host, &launch, account, streams)).await
        })
    };
    let has_tasks = matches!(pre, CommandPre::P3(_));
    let call =
        async { if has_tasks { guest.await } else { account::visiting(guest, &container.account).await } };
    // A panic of the host must end the container, not leave it in the running state.
    let call = AssertUnwindSafe(call).catch_unwind();
    // A command beside the container's own program may be a probe.
    let priority = if launch.number == MAIN { Priority::Normal } else { Priority::Urgent };
    match CpuMetered::with_priority(call, &container.account, priority).await {
        Ok(result) => classify(result),
        Err(panic) => Termination::Trap(ABORTED, crate::guest::host_panic(&*panic)),
    }
}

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
