//! Development clusters that have a name, run in the background, or live for one command.
//!
//! [`session`] is the part in the cluster's process. For `--detach` and `-- COMMAND`, `sampan dev` starts itself again as
//! that process ([`process`]), and [`detached`] or [`throwaway`] waits for it. A plain `sampan dev` uses none of this.
//!
//! Other commands find their cluster, of these or any other, with [`target`], by the rule in [`select`].

pub mod catalog;
pub mod detached;
pub mod options;
mod process;
pub mod select;
mod session;
mod slot;
pub mod target;
pub mod throwaway;
mod user_kubeconfig;

use std::path::{Path, PathBuf};

use sampan_kubelet::paths::{Paths, remove_tree};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::ClusterArgs;
pub use session::{Session, has_linux};

/// The environment variable with the default of `--data-dir`.
const DATA_DIR_VARIABLE: &str = "SAMPAN_DATA_DIR";

/// The value of `--data-dir`, unless it comes from the environment, where it names the user's usual cluster.
fn explicit_data_dir(args: &ClusterArgs) -> Option<PathBuf> {
    let inherited = std::env::var_os(DATA_DIR_VARIABLE).map(PathBuf::from);
    args.node.data.data_dir.clone().filter(|given| Some(given) != inherited.as_ref())
}

/// Removes the data directory of a cluster that does not run, with its Linux pods and its volumes in memory.
fn remove_data(data_dir: &Path) -> Result<(), CommandError> {
    if crate::rootless::is_enabled(data_dir) {
        // Its pods have ended with its namespaces.
        crate::rootless::reclaim_files(data_dir)?;
    } else {
        sampan_node::linux::remove_pods(data_dir)?;
    }
    let removed = Paths::new(&data_dir.join("kubelet")).remove_memory().and_then(|()| remove_tree(data_dir));
    removed.with_context(|| format!("failed to remove the cluster's data in {}", data_dir.display()))
}
