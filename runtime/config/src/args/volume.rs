//! `sampan volume`.

use clap::{Args, Subcommand};

use super::ConnectionArgs;

#[derive(Args, Debug, Clone)]
pub struct VolumeArgs {
    #[command(flatten)]
    pub connection: ConnectionArgs,
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum VolumeCommand {
    /// List the directories that the nodes keep for claims, also those that no volume names any more, copies, what
    /// rollbacks and restores have replaced, and messages that workloads have left.
    #[command(visible_alias = "list")]
    Ls,
    /// Delete a directory of that list for good, unless a volume names it.
    #[command(visible_alias = "remove")]
    Rm {
        /// The node.
        node: String,
        /// The directory's path there, as it is listed.
        path: String,
        /// Do not ask before deleting a copy that a rollback may still need
        #[arg(long)]
        force: bool,
    },
    /// Begin with an empty directory for a claim that has lost its own, and whose pods wait for it.
    Recreate {
        /// The claim.
        #[arg(value_name = "NAMESPACE/NAME")]
        claim: String,
    },
}
