//! The options for named, detached and throwaway clusters of `sampan dev`, and `sampan cluster`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::values::{InvalidValue, duration, interval};

/// Options for how long a development cluster lives, and how it is found.
#[derive(Args, Debug, Clone)]
pub struct SessionArgs {
    /// Name of the cluster, which gets its own data directory, ports and addresses, so that several run side by side;
    /// 'sampan cluster list', 'sampan cluster stop' and 'sampan cluster delete' manage them
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub name: Option<String>,
    /// Remove this option, which the named cluster has kept from an earlier start; repeatable
    #[arg(long, value_name = "OPTION", requires = "name")]
    pub unset: Vec<String>,
    /// Run in the background, and return when the cluster and the applied workloads are ready; exit with 1 if they are not
    #[arg(long)]
    pub detach: bool,
    /// Also run Linux images, without root, by rootlesskit and a containerd of the cluster's own; the cluster remembers it
    #[arg(long)]
    pub linux: bool,
    /// Add the context sampan-NAME to your kubeconfig ($KUBECONFIG or ~/.kube/config) and select it; it is removed
    /// when the cluster stops
    #[arg(long)]
    pub merge_kubeconfig: bool,
    /// How long --detach and COMMAND wait for the applied workloads; 0: not at all [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = wait)]
    pub wait: Option<Duration>,
    /// After --: a command to run against a fresh cluster, with KUBECONFIG set; then the cluster is removed, and the
    /// command's exit code is returned
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["name", "detach", "merge_kubeconfig"])]
    pub command: Vec<OsString>,
    /// This process is the cluster of another `sampan dev`, which has prepared this directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub child_dir: Option<PathBuf>,
    /// This process runs in the namespaces of another `sampan dev`, which has its sockets in this directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub inside: Option<PathBuf>,
}

/// `sampan cluster`.
#[derive(Args, Debug, Clone)]
pub struct ClustersArgs {
    #[command(subcommand)]
    pub command: ClustersCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ClustersCommand {
    /// List the clusters that `sampan dev --name` or `--detach` has started.
    #[command(alias = "ls")]
    List,
    /// Stop clusters and keep their data; `sampan dev --name NAME` starts one again.
    Stop(ClusterNames),
    /// Stop clusters and delete their data.
    #[command(alias = "rm")]
    Delete(ClusterNames),
}

/// The clusters that a command acts on.
#[derive(Args, Debug, Clone)]
pub struct ClusterNames {
    /// Names of the clusters
    #[arg(value_name = "NAME", value_parser = name, required_unless_present = "all")]
    pub names: Vec<String>,
    /// All clusters in the list
    #[arg(long, conflicts_with = "names")]
    pub all: bool,
}

fn name(text: &str) -> Result<String, InvalidValue> {
    match sampan_api::names::is_dns1123_label(text).is_empty() {
        true => Ok(text.to_owned()),
        false => Err(InvalidValue::ClusterName),
    }
}

fn wait(text: &str) -> Result<Duration, InvalidValue> {
    if duration(text)?.is_zero() { Ok(Duration::ZERO) } else { interval(text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, DevArgs, parse};

    fn dev(line: &str) -> Result<DevArgs, String> {
        let words = ["sampan", "dev"].into_iter().chain(line.split(' ')).map(OsString::from);
        match parse(words.collect()).map_err(|error| error.to_string())?.command {
            Command::Dev(args) => Ok(args),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn all_after_two_dashes_belongs_to_the_command() {
        let args = dev("list stop -- sh -c exit --name x").unwrap();
        assert_eq!(args.paths, ["list", "stop"].map(PathBuf::from));
        assert_eq!(args.session.command, ["sh", "-c", "exit", "--name", "x"]);
        assert_eq!(args.session.name, None);
    }

    #[test]
    fn invalid_names_and_combinations_are_refused() {
        for line in ["--name ../a", "--name .", "--name A", "--name=", "--detach -- true", "--name a -- true"]
        {
            assert!(dev(line).is_err(), "{line}");
        }
    }
}
