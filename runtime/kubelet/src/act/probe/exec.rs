//! Exec probes: a command inside the container, if its runtime can run one.

use std::time::Duration;

use k8s_openapi::api::core::v1::ExecAction;
use sampan_cri::RuntimeError;
use sampan_util::error::chain;

use super::{ProbeResult, Target};
use crate::context::Context;

/// How much of a command's output a message contains, in bytes.
const MAX_OUTPUT_BYTES: usize = 10 << 10;
/// The exit code of a command that was killed.
const KILLED: i32 = 137;

pub(super) async fn run(
    context: &Context,
    target: Target<'_>,
    action: &ExecAction,
    limit: Duration,
) -> ProbeResult {
    // As in Kubernetes, only the values that the pod states itself are known here.
    let lookup = |name: &str| {
        let variable = target.container.env.iter().flatten().rfind(|variable| variable.name == name)?;
        Some(variable.value.clone().unwrap_or_default())
    };
    let mut room = crate::env::MAX_BYTES;
    let words = action.command.iter().flatten().map(|word| crate::env::expand(word, &mut room, lookup));
    let command: Vec<String> = match words.collect() {
        Ok(command) => command,
        Err(error) => return ProbeResult::Failure(error.to_string()),
    };
    let shown = command.join(" ");
    let runtime = &context.config.runtime;
    let mut result = runtime.exec_sync(target.id, command.clone(), limit).await;
    if result.as_ref().is_ok_and(|ended| ended.code == KILLED) {
        // A container that ends kills its commands, and the runtime reports their end first. Counted as a failure, that
        // would run a Job again that has just succeeded. In such a container a second command cannot start.
        result = runtime.exec_sync(target.id, command, limit).await;
    }
    match result {
        Ok(ended) if ended.code == 0 => ProbeResult::Success,
        Ok(ended) => {
            let output = ended.output.get(..MAX_OUTPUT_BYTES).unwrap_or(&ended.output);
            ProbeResult::Failure(String::from_utf8_lossy(output).into_owned())
        }
        Err(RuntimeError::TimedOut { .. }) => ProbeResult::Failure(format!("command \"{shown}\" timed out")),
        Err(error) => ProbeResult::Unknown(chain(&error)),
    }
}
