//! `sampan install` and `sampan uninstall`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// What a machine does in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ServiceRole {
    /// Run `sampan server`.
    Server,
    /// Run `sampan agent`.
    Agent,
}

/// `sampan install`.
#[derive(Args, Debug, Clone)]
pub struct InstallArgs {
    /// Install into this directory, which is or will be another machine's root file system; starts nothing
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Do not start the service, and do not enable it at boot
    #[arg(long)]
    pub no_start: bool,
    /// Run the service as this user, who is created if missing, instead of root; it then runs no Linux containers
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Remove this option, which an earlier `install` has given the service; repeatable
    #[arg(long, value_name = "OPTION")]
    pub unset: Vec<String>,
    /// Whether this machine runs `sampan server` or `sampan agent`
    #[arg(value_enum)]
    pub role: ServiceRole,
    /// The options of `sampan server` or `sampan agent`; those of an earlier `install` stay unless they are given again
    #[arg(value_name = "OPTION", trailing_var_arg = true, allow_hyphen_values = true)]
    pub options: Vec<OsString>,
}

/// `sampan uninstall`.
#[derive(Args, Debug, Clone)]
pub struct UninstallArgs {
    /// Uninstall from this directory, which is another machine's root file system
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Delete the data and the configuration as well
    #[arg(long)]
    pub purge: bool,
}

/// `sampan factory-reset`.
#[derive(Args, Debug, Clone)]
pub struct FactoryResetArgs {
    /// Confirm that all objects, the data of all claims, the images, the local snapshots and the keys are deleted
    #[arg(long)]
    pub delete_all_data: bool,
    /// Data directory of a server or agent that is stopped [default: that of the installed service, which is stopped and
    /// started again]
    #[arg(short = 'd', long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Its directory of claims [default: that of the installed service, or storage in the data directory]
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    pub default_local_storage_path: Option<PathBuf>,
}
