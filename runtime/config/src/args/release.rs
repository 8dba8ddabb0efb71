//! `sampan release`.

use clap::{Args, Subcommand};

use super::ConnectionArgs;

#[derive(Args, Debug, Clone)]
pub struct ReleaseArgs {
    #[command(flatten)]
    pub connection: ConnectionArgs,
    #[command(subcommand)]
    pub command: ReleaseCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ReleaseCommand {
    /// Go back to the previous version and its data, while the new one is on trial or on probation.
    Rollback {
        /// The Release.
        name: String,
        /// The site, for a Release that runs at sites
        #[arg(long, value_name = "SITE")]
        site: Option<String>,
    },
    /// Take the data that rollbacks have moved aside off the list of problems; it stays on the nodes.
    Accept {
        /// The Release.
        name: String,
        /// One of its sites [default: all]
        #[arg(long, value_name = "SITE")]
        site: Option<String>,
    },
}
