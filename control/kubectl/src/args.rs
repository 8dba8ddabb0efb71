//! The commands' arguments, under kubectl's names.

use std::path::PathBuf;

use clap::{ArgAction, Args, ValueEnum};
use sampan_api::duration::{self, InvalidDuration};

/// The namespace of a command.
#[derive(Args, Debug, Clone)]
pub(crate) struct NamespaceArgs {
    /// The namespace [default: that of the kubeconfig's context]
    #[arg(short = 'n', long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

/// Files with objects.
#[derive(Args, Debug, Clone)]
pub(crate) struct FileArgs {
    /// A file or directory of manifests, or - for standard input; may be given several times
    #[arg(short = 'f', long, value_name = "PATH", value_delimiter = ',')]
    pub(crate) filename: Vec<PathBuf>,
    /// Also read the subdirectories of directories
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
}

/// The objects of `get`, `describe` and `delete`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ObjectArgs {
    /// TYPE, TYPE NAME... or TYPE/NAME...; a TYPE is, for example, pods, deploy, jobs.batch, pods,services or all
    #[arg(value_name = "RESOURCE")]
    pub(crate) resources: Vec<String>,
    #[command(flatten)]
    pub(crate) files: FileArgs,
    /// Select objects in all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Select objects by their labels: app=web,tier!=test
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<String>,
    /// Select objects by their fields: status.phase=Running
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) field_selector: Option<String>,
    /// Treat a missing object as success
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) ignore_not_found: bool,
}

/// The arguments of `get`.
#[derive(Args, Debug, Clone)]
pub struct GetArgs {
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// The output format: wide, yaml, json, name or jsonpath=TEMPLATE [default: a table]
    #[arg(short = 'o', long, value_name = "FORMAT")]
    pub(crate) output: Option<String>,
    /// After the objects, print each change
    #[arg(short = 'w', long)]
    pub(crate) watch: bool,
    /// Leave out the headers of tables
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) no_headers: bool,
    /// Add a column with the labels
    #[arg(long)]
    pub(crate) show_labels: bool,
    /// Sort lists by a field: .metadata.creationTimestamp
    #[arg(long, value_name = "JSONPATH", conflicts_with = "watch")]
    pub(crate) sort_by: Option<String>,
}

/// The arguments of `describe`.
#[derive(Args, Debug, Clone)]
pub struct DescribeArgs {
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// Print each object's events
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) show_events: bool,
}

/// The arguments of `exec`.
#[derive(Args, Debug, Clone)]
pub struct ExecArgs {
    /// A pod's name, or TYPE/NAME for one pod of a workload or a Service: deploy/web
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// A command without `--` before it, which is refused with advice.
    #[arg(hide = true)]
    pub(crate) misplaced: Vec<String>,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    pub(crate) program: Vec<String>,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// The container [default: the pod's default container, or its first]
    #[arg(short = 'c', long, value_name = "NAME")]
    pub(crate) container: Option<String>,
    /// Pass standard input to the command
    #[arg(short = 'i', long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) stdin: bool,
    /// With --stdin, give the command a terminal
    #[arg(short = 't', long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) tty: bool,
    /// Leave out notices about the container and the terminal
    #[arg(short = 'q', long)]
    pub(crate) quiet: bool,
}

/// The arguments of `port-forward`.
#[derive(Args, Debug, Clone)]
pub struct PortForwardArgs {
    /// A pod's name, or TYPE/NAME for one pod of a workload or a Service: svc/web
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// LOCAL:REMOTE, REMOTE for the same local port, or :REMOTE for a free one; REMOTE is a number or a port's name
    #[arg(value_name = "PORT", required = true)]
    pub(crate) ports: Vec<String>,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// The IP addresses to listen on, or localhost for the loopback addresses
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', default_value = "localhost")]
    pub(crate) address: Vec<String>,
}

/// The arguments of `logs`.
#[derive(Args, Debug, Clone)]
pub struct LogsArgs {
    /// A pod's name, or TYPE/NAME for one pod of a workload or a Service: deploy/web
    #[arg(value_name = "POD")]
    pub(crate) pod: Option<String>,
    /// The same as --container
    #[arg(value_name = "CONTAINER")]
    pub(crate) inline_container: Option<String>,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// Print the logs of all pods with these labels
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<String>,
    /// The container [default: the pod's default container, or its first]
    #[arg(short = 'c', long, value_name = "NAME")]
    pub(crate) container: Option<String>,
    /// Print the logs of all containers of the pod
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) all_containers: bool,
    /// Print new lines until the container ends
    #[arg(short = 'f', long)]
    pub(crate) follow: bool,
    /// Print the log of the container's previous run
    #[arg(short = 'p', long)]
    pub(crate) previous: bool,
    /// How many of the last lines to print; -1 for all [default: 10 with --selector, else all]
    #[arg(long, value_name = "LINES", allow_negative_numbers = true)]
    pub(crate) tail: Option<i64>,
    /// Print only lines that are newer than this: 30s, 5m, 1h30m
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) since: Option<u64>,
    /// Begin each line with its timestamp
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) timestamps: bool,
}

/// The arguments of `apply`.
#[derive(Args, Debug, Clone)]
pub struct ApplyArgs {
    #[command(flatten)]
    pub(crate) files: FileArgs,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// Change nothing, and print what would happen; with server, the server also validates the objects
    #[arg(long, value_name = "MODE", value_enum, default_value_t = DryRunArg::None)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    pub(crate) dry_run: DryRunArg,
}

/// The values of `--dry-run`.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DryRunArg {
    None,
    Client,
    Server,
}

/// The arguments of `delete`.
#[derive(Args, Debug, Clone)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) scope: NamespaceArgs,
    /// Delete all objects of the types
    #[arg(long)]
    pub(crate) all: bool,
    /// Wait until the objects are gone
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) wait: bool,
    /// How long a pod may take to stop; negative for the pod's own setting
    #[arg(long, value_name = "DURATION", default_value_t = -1, value_parser = grace_period, allow_negative_numbers = true)]
    pub(crate) grace_period: i64,
    /// Remove pods from the API at once, without waiting for their containers to stop
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = false)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) force: bool,
}

/// Parses a duration in Go's notation, and rounds it up to seconds.
fn seconds(text: &str) -> Result<u64, InvalidDuration> {
    duration::parse(text).map(duration::ceil_seconds)
}

/// Parses a number of seconds, which may be negative, or a duration.
fn grace_period(text: &str) -> Result<i64, InvalidDuration> {
    text.parse().or_else(|_| i64::try_from(seconds(text)?).map_err(|_| InvalidDuration))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_up_to_seconds() {
        for (text, expected) in [("0", 0), ("30s", 30), ("1h30m", 5400), ("1.5h", 5400), ("100ms", 1)] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in ["", "5", "-5s", "soon"] {
            assert!(seconds(text).is_err(), "{text}");
        }
        assert_eq!(["-1", "30", "1m30s"].map(grace_period), [Ok(-1), Ok(30), Ok(90)]);
    }
}
