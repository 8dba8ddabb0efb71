//! `sampan upgrade` and `sampan health`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{DataDirArgs, values};

/// `sampan upgrade`.
#[derive(Args, Debug, Clone)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Exit codes: 0 upgraded, 1 refused, 2 rolled back, 3 pending."
)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    pub command: Option<UpgradeCommand>,
    /// The new binary: a file, or an http or https URL
    #[arg(value_name = "BINARY", required = true)]
    pub binary: Option<String>,
    /// The binary's signature: a file or a URL [default: BINARY with .sig appended]
    #[arg(long, value_name = "FILE")]
    pub signature: Option<String>,
    /// The public key that belongs to the private key with which the binary was signed
    /// [default: the service's --upgrade-key, or /etc/sampan/bundle.pub]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Time limit for the new version's self-test, and for becoming healthy after its start
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = values::interval)]
    pub timeout: Duration,
    /// How long the new version must stay healthy to be confirmed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = values::duration)]
    pub settle: Duration,
    /// Accept a version that is older than the running one
    #[arg(long)]
    pub allow_downgrade: bool,
    /// Confirm an agent even if it does not connect to a server
    #[arg(long)]
    pub allow_offline: bool,
    /// Run all checks, and do not upgrade
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub data: DataDirArgs,
}

#[derive(Debug, Clone, Subcommand)]
pub enum UpgradeCommand {
    /// Print the outcome of this machine's last upgrade, and exit with that upgrade's code.
    Status,
    /// Sign a binary with a key from 'sampan bundle key': writes FILE.sig.
    Sign {
        /// The binary.
        file: PathBuf,
        /// The private key to sign the binary with
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
}

/// `sampan upgrade-trial`.
#[derive(Args, Debug, Clone)]
pub struct UpgradeTrialArgs {
    /// Compile the image with this ID instead
    #[arg(long, value_name = "ID")]
    pub compile: Option<String>,
    /// The arguments of the server or agent
    #[arg(last = true, required = true)]
    pub arguments: Vec<OsString>,
}

/// `sampan health`.
#[derive(Args, Debug, Clone)]
#[command(
    after_help = "Exit codes: 0 healthy, 1 error, 2 not running, 3 not healthy, 4 pods or a release are not ready."
)]
pub struct HealthArgs {
    /// Wait until it is healthy, for at most this time; 5m without a value
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m", value_parser = values::interval)]
    pub wait: Option<Duration>,
    /// Count an agent as healthy even without a connection to a server
    #[arg(long)]
    pub allow_offline: bool,
    /// Count the machine as healthy even if some of its pods, or the workloads of a release, are not ready
    #[arg(long)]
    pub ignore_pods: bool,
    /// Count the machine as healthy even if it has damaged files that could not be repaired
    #[arg(long)]
    pub ignore_damage: bool,
    /// Exit with 5 for any other problem too, such as a server that is away or a backup that fails
    #[arg(long)]
    pub strict: bool,
    #[command(flatten)]
    pub data: DataDirArgs,
}
