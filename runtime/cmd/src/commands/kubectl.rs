//! `sampan get`, `logs`, `apply` and `delete`: finds the cluster, and runs the command of `sampan-kubectl`.

use std::path::PathBuf;
use std::process::ExitCode;

use sampan_kubectl::Command;

use super::connection::{self, Source};
use crate::args::ConnectionArgs;
use crate::data_dir;
use crate::error::{CommandError, Doing};

pub(super) fn run(command: &Command, args: ConnectionArgs) -> Result<ExitCode, CommandError> {
    let source = source(&args)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "failed to start the async runtime".to_owned())?;
    runtime.block_on(async {
        let mut config = source.config(args.context).await?;
        // An aggregated API that is down would delay every command.
        config.default_retry = false;
        let server = config.cluster_url.authority().map(ToString::to_string).unwrap_or_default();
        Ok(command.run(connection::client(config)?, server).await)
    })
}

/// Flags come first, then variables, then the cluster on this machine, and then kubectl's default file.
fn source(args: &ConnectionArgs) -> Result<Source, CommandError> {
    if let Some(file) = &args.kubeconfig {
        return Ok(Source::File(file.clone()));
    }
    if let Some(directory) = &args.data_dir {
        return Source::of_data_dir(directory);
    }
    // Only the user's own file has contexts to choose from.
    if connection::has_variable() || (args.context.is_some() && connection::has_user_file()) {
        return Ok(Source::Kubectl);
    }
    if let Some(directory) = std::env::var_os("SAMPAN_DATA_DIR").filter(|directory| !directory.is_empty()) {
        return Source::of_data_dir(&PathBuf::from(directory));
    }
    if connection::has_selected_cluster() {
        return Ok(Source::Kubectl);
    }
    match Source::of_this_machine() {
        Some(source) => Ok(source),
        None if connection::has_user_file() => Ok(Source::Kubectl),
        None => data_dir::existing(None)
            .and_then(|directory| Source::of_data_dir(&directory))
            .doing(|| "no cluster was found; start one with 'sampan dev', or pass --kubeconfig".to_owned()),
    }
}
