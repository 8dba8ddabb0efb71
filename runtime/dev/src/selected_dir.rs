//! The data directory of the cluster that a command acts on, by the rule in [`crate::clusters::select`].

use std::path::{Path, PathBuf};

use crate::clusters::select::{Access, ClusterAccess};
use crate::clusters::target;
use sampan_base::data_dir::{choose, prepare, readable};
use sampan_base::error::CommandError;
use sampan_base::mode::Mode;
use sampan_config::installed::InstalledService;

/// The data directory of the selected cluster, which must exist. `given` is the value of `--data-dir`.
pub fn existing(given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    readable(target::data_dir(ClusterAccess::DataDir, Access::Read, given)?)
}

/// The same for a command that changes the cluster.
pub fn to_change(given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    readable(target::data_dir(ClusterAccess::DataDir, Access::Change, given)?)
}

/// The same for commands about this machine rather than a cluster: see [`ClusterAccess::Machine`].
pub fn of_machine(given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    readable(target::data_dir(ClusterAccess::Machine, Access::Read, given)?)
}

/// The data directory of the selected cluster, or the user's default one if there is no cluster. It may be missing.
///
/// For a change, it refuses that of the machine's service while the service would not use it as it is.
pub fn selected_or_default(access: Access, given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    let is_given = given.is_some();
    let selected = target::data_dir(ClusterAccess::DataDir, access, given)?;
    let path = match (selected, sampan_base::system::default_mode()) {
        (None, Mode::Server) => InstalledService::of_this_machine().data_dir,
        (selected, mode) => choose(mode, selected)?,
    };
    if access == Access::Change {
        check_mounted(&path)?;
        if path.join(sampan_base::data_dir::RESET_FILE).exists() {
            return Err(CommandError::new(format!(
                "the factory reset of {} is not finished, and would delete this too; run 'sampan factory-reset' again, or start sampan",
                path.display()
            )));
        }
        if !is_given {
            check_certain(&path)?;
        }
    }
    Ok(path)
}

/// The same for a command that stores something there: it is created if it is missing.
pub fn existing_or_new(given: Option<PathBuf>) -> Result<PathBuf, CommandError> {
    let path = selected_or_default(Access::Change, given)?;
    prepare(&path)?;
    Ok(path)
}

/// Refuses the service's directory if its disk is missing, or if a new one would not be its user's.
fn check_mounted(path: &Path) -> Result<(), CommandError> {
    let Some(service) = InstalledService::with_data_dir(path) else { return Ok(()) };
    sampan_process::mounts::require_mounted(path)?;
    if service.user.is_some() && is_missing(path) {
        return Err(missing(path));
    }
    Ok(())
}

/// Refuses the service's directory if only the user can know that it is the right place.
fn check_certain(path: &Path) -> Result<(), CommandError> {
    let Some(service) = InstalledService::with_data_dir(path) else { return Ok(()) };
    if let Some(error) = service.config_error {
        return Err(CommandError::caused(
            "the service's data directory is unknown; name it with --data-dir",
            error,
        ));
    }
    if service.definition.is_some() && is_missing(path) {
        return Err(missing(path));
    }
    Ok(())
}

fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

fn missing(path: &Path) -> CommandError {
    CommandError::new(format!(
        "the service's data directory {} is missing; mount its disk, or create it with 'sampan install'",
        path.display()
    ))
}
