//! `sampan dev`: starts a cluster on this machine and applies manifests, if any are given.

use std::process::ExitCode;

use sampan_images::SPIN_VARIABLE;

use crate::args::DevArgs;
use crate::error::CommandError;
use crate::server;
use crate::settings::Settings;
use crate::sources::Sources;

pub(super) fn run(args: DevArgs) -> Result<ExitCode, CommandError> {
    let mut settings = Settings::dev(args.cluster)?;
    settings.registry = crate::local_registry::LocalRegistry::new(&args.registry);
    // Manifests are read before the cluster starts, so that mistakes in them are reported immediately.
    settings.sources = Sources::with_variables(args.paths, args.watch, spin_variables())?;
    server::run(settings)
}

/// The variables of Spin applications in this process's environment.
fn spin_variables() -> Vec<(String, String)> {
    let all =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut variables: Vec<_> = all.filter(|(name, _)| name.starts_with(SPIN_VARIABLE)).collect();
    variables.sort();
    variables
}
