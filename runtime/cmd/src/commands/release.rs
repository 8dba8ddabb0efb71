//! `sampan release`: rollbacks by hand, and the data that rollbacks have kept.

use std::process::ExitCode;

use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print;
use sampan_config::args::{ReleaseArgs, ReleaseCommand};
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target::Target;

pub(super) fn run(args: ReleaseArgs) -> Result<ExitCode, CommandError> {
    let target = Target::select(Access::Change, args.connection)?;
    sampan_base::runtime::current_thread()?.block_on(Box::pin(carry_out(&target, args.command)))?;
    Ok(ExitCode::SUCCESS)
}

async fn carry_out(target: &Target, command: ReleaseCommand) -> Result<(), CommandError> {
    let client = target.client(Retry::WhenBusy)?;
    let mut say = |line: &str| print(&format!("{line}\n"));
    match command {
        ReleaseCommand::Rollback { name, site } => {
            let result = sampan_releases::roll_back(&client, &name, site.as_deref(), &mut say).await;
            result.with_context(|| format!("release {name}"))
        }
        ReleaseCommand::Accept { name, site } => {
            let accepted = sampan_releases::accept_kept_data(&client, &name, site.as_deref()).await;
            let accepted = accepted.with_context(|| format!("release {name}"))?;
            if accepted.is_empty() {
                say(&format!("The release {name} lists no kept data."));
            }
            for sentence in &accepted {
                say(sentence);
            }
            Ok(())
        }
    }
}
