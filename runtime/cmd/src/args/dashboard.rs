//! `sampan dashboard`.

use std::path::PathBuf;

use clap::Args;

/// `sampan dashboard`.
#[derive(Args, Debug, Clone)]
pub(crate) struct DashboardArgs {
    /// The kubeconfig whose permissions the dashboard has [default: kubectl's, or that of the cluster on this
    /// machine]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// The context of the kubeconfig to use [default: the current one]
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Loopback port on which the dashboard is served; 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    pub(crate) port: u16,
    /// Print the dashboard's address without opening a browser
    #[arg(long)]
    pub(crate) no_browser: bool,
}
