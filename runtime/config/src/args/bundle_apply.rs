//! The options of `sampan bundle apply`.

use clap::Args;

/// How a bundle is applied.
#[derive(Args, Debug, Clone)]
pub struct ApplyOptions {
    /// Accept a bundle whose version is not higher than the running one
    #[arg(long)]
    pub allow_downgrade: bool,
    /// Accept any signed bundle, also one that has failed here before
    #[arg(long)]
    pub force: bool,
    /// Wait until the release is ready, and fail unless this version runs. Only a server can succeed
    #[arg(long)]
    pub wait: bool,
}
