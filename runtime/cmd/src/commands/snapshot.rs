//! `sampan snapshot`: saves the running server's state, inspects snapshots, and restores them.

use std::path::PathBuf;
use std::process::ExitCode;

use sampan_recovery::{ClaimName, RecoveryError, claim};

use crate::operations::snapshot::data::{client, label};
use crate::operations::snapshot::{Outcome, SnapshotRef, passphrase, restore, runtime, save, status};
use crate::owner;
use sampan_base::error::CommandError;
use sampan_base::output::{print, print_notice, warn};
use sampan_config::args::{OnExistingData, RestoreDataArgs, SnapshotArgs, SnapshotCommand};
use sampan_dev::clusters::select::{Access, ClusterAccess};
use sampan_dev::clusters::target;
use sampan_dev::selected_dir;
use sampan_roles::server::staged_restore::explain;

/// The exit code of a snapshot that is not sound.
const UNSOUND: u8 = 3;

pub(super) fn run(args: SnapshotArgs) -> Result<ExitCode, CommandError> {
    let outcome = match args.command {
        SnapshotCommand::Save { destination, force, passphrase_file, without_keys, contents, s3, data } => {
            let one = SnapshotRef::new(&destination, &s3, passphrase_file)?;
            runtime()?.block_on(async {
                let server = super::admin::server_client(Access::Read, data.data_dir, "snapshots")?;
                save(&one, force, !without_keys, &contents, server, &print_notice).await
            })?
        }
        SnapshotCommand::Passphrase { data } => {
            let (passphrase, warning) =
                runtime()?.block_on(passphrase(&selected_dir::existing(data.data_dir)?))?;
            Outcome {
                description: format!("{}\n", passphrase.reveal()),
                warnings: Vec::from_iter(warning),
                shortfall: None,
            }
        }
        SnapshotCommand::Status { source, passphrase_file, s3, data } => {
            let mut one = SnapshotRef::new(&source, &s3, passphrase_file)?.open()?;
            runtime()?.block_on(async {
                one.unlock(selected_dir::existing(data.data_dir).ok().as_deref()).await;
                status(&one).await
            })?
        }
        SnapshotCommand::Restore { source, passphrase_file, on_other_keys, contents, s3, data } => {
            let mut one = SnapshotRef::new(&source, &s3, passphrase_file)?.open()?;
            let own_dir = selected_dir::existing(data.data_dir.clone()).ok();
            if let Some(claim) = &contents.claim {
                return runtime()?.block_on(async {
                    one.unlock(own_dir.as_deref()).await;
                    restore_claim(&one, claim, &contents, data.data_dir).await
                });
            }
            let selected = target::data_dir(ClusterAccess::DataDir, Access::Change, data.data_dir.clone())?;
            if selected.is_some() {
                owner::become_owner(&selected_dir::selected_or_default(Access::Change, data.data_dir)?)?;
            }
            runtime()?.block_on(async {
                one.unlock(own_dir.as_deref()).await;
                restore(&one, on_other_keys, &contents, selected, &target::announce).await
            })?
        }
    };
    print(&outcome.description);
    outcome.warnings.iter().chain(&outcome.shortfall).for_each(|text| warn(text));
    Ok(if outcome.shortfall.is_some() { ExitCode::from(UNSOUND) } else { ExitCode::SUCCESS })
}

/// `sampan snapshot restore --claim`
async fn restore_claim(
    one: &SnapshotRef,
    name: &str,
    args: &RestoreDataArgs,
    data_dir: Option<PathBuf>,
) -> Result<ExitCode, CommandError> {
    let name: ClaimName = name.parse().map_err(CommandError::new)?;
    let into = args.into.as_deref().map(str::parse).transpose().map_err(CommandError::new)?;
    let into = into.unwrap_or_else(|| name.clone());
    let failed = |error| explain(&format!("the claim {name} was not restored"), error);
    let survey = one.survey().await?;
    let (saved, _) = claim::find(&survey, &name).map_err(failed)?;
    let mut exit_code = ExitCode::SUCCESS;
    if let Some(doubt) = &saved.doubt {
        warn(&format!("the saved claim {name} may not work: {doubt}"));
        exit_code = ExitCode::from(UNSOUND);
    }
    if let Some(output) = &args.output {
        claim::extract(&survey, saved, one.parts().await?, output).await.map_err(failed)?;
        print(&format!("claim {name} is in {}\n", output.display()));
        return Ok(exit_code);
    }
    let restore = claim::Restore {
        client: &client(Access::Change, data_dir)?,
        into: &into,
        node: args.node.as_deref(),
        may_replace: args.on_existing_data == Some(OnExistingData::Replace),
        label: &label(),
        report: &|line| print(&format!("{line}\n")),
    };
    match Box::pin(restore.run(&survey, &name, one.parts().await?)).await {
        Err(RecoveryError::HasData(_)) if args.on_existing_data.is_some() => {
            print(&format!("claim {into} keeps the data that it has\n"));
        }
        restored => restored.map_err(failed)?,
    }
    Ok(exit_code)
}
