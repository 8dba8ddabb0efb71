//! `sampan get`, `logs`, `apply` and `delete`: runs the command of `sampan-kubectl` on the selected cluster.

use std::process::ExitCode;

use sampan_kubectl::Command;

use crate::api_client::Retry;
use crate::args::ConnectionArgs;
use crate::clusters::select::Access;
use crate::clusters::target::Target;
use crate::error::{CommandError, Doing};

pub(super) fn run(command: &Command, args: ConnectionArgs) -> Result<ExitCode, CommandError> {
    let access = Access::change_if(matches!(command, Command::Apply(_) | Command::Delete(_)));
    let target = Target::select(access, args)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "failed to start the async runtime".to_owned())?;
    runtime.block_on(async {
        // An aggregated API that is down would delay every command.
        let client = target.client(Retry::Never)?;
        Ok(command.run(client, target.server(), &|| target.announce()).await)
    })
}
