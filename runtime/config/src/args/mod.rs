//! The command line: names and defaults are those of k3s where it has the same options.
#![expect(
    missing_docs,
    reason = "clap turns doc comments into the help, so adding one changes what users see"
)]

mod admin;
mod bundle;
mod bundle_apply;
mod cluster;
mod clusters;
mod dashboard;
mod diagnosis;
#[cfg(test)]
mod flags;
mod help;
mod install;
mod kubectl;
mod new;
mod oidc;
mod pods;
mod registry;
mod release;
mod snapshot;
mod upgrade;
mod values;
mod volume;

pub use admin::{
    CertificateArgs, CertificateCommand, IssuedBefore, MemberArgs, MemberCommand, NodeAdminArgs, NodeCommand,
    RevokeArgs, TokenArgs, TokenCommand, TokenRole,
};
pub use bundle::{BundleArgs, BundleCommand, KeyArgs, MakeArgs, PushArgs};
pub use bundle_apply::ApplyOptions;
pub use cluster::{
    AgentArgs, ClusterArgs, DevArgs, JoinArgs, LinkArg, NodeArgs, ReplicationArgs, ServerArgs,
};
pub use clusters::{ClusterNames, ClustersArgs, ClustersCommand, SessionArgs};
pub use dashboard::{DashboardArgs, DashboardCommand, DashboardRole};
pub use diagnosis::{OtlpArgs, SupportBundleArgs};
pub use install::{FactoryResetArgs, InstallArgs, ServiceRole, UninstallArgs};
pub use kubectl::{ConnectionArgs, KubectlArgs};
pub use new::{Language, NewArgs, SdkArgs, Template};
pub use oidc::OidcArgs;
pub use pods::{LogStorageArg, PodArgs};
pub use registry::RegistryArgs;
pub use release::{ReleaseArgs, ReleaseCommand};
pub use snapshot::{
    BucketLookupType, ChecksumType, OnExistingData, OnOtherKeys, RestoreDataArgs, S3Args, SaveDataArgs,
    SnapshotArgs, SnapshotCommand, SnapshotTargetArgs,
};
pub use upgrade::{HealthArgs, UpgradeArgs, UpgradeCommand, UpgradeTrialArgs};
pub use volume::{VolumeArgs, VolumeCommand};

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::config_file;
use sampan_base::error::CommandError;

/// A WebAssembly edge micro-orchestrator that speaks the Kubernetes API.
#[derive(Debug, Parser)]
#[command(name = "sampan", version, args_override_self = true, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a cluster on this machine, without root, for development, and apply manifests to it.
    Dev(DevArgs),
    /// List, stop and delete the clusters that `sampan dev --name` or `--detach` has started.
    Cluster(ClustersArgs),
    /// Create a small project that `sampan dev` builds and runs.
    New(NewArgs),
    /// Write a project's support code into `support/` of the current directory, as its `build.sh` does.
    Sdk(SdkArgs),
    /// Run a server: the control plane and, unless disabled, this machine's node.
    Server(ServerArgs),
    /// Run this machine as a node of a cluster whose servers are elsewhere.
    Agent(AgentArgs),
    /// Print objects of a cluster, as kubectl does.
    Get(KubectlArgs<sampan_kubectl::GetArgs>),
    /// Print the details and the events of objects.
    Describe(KubectlArgs<sampan_kubectl::DescribeArgs>),
    /// Print the logs of containers, as kubectl does.
    Logs(KubectlArgs<sampan_kubectl::LogsArgs>),
    /// Run a command in a container, as kubectl does.
    Exec(KubectlArgs<sampan_kubectl::ExecArgs>),
    /// Forward local ports to a pod, as kubectl does.
    PortForward(KubectlArgs<sampan_kubectl::PortForwardArgs>),
    /// Create or update the objects of manifests, as kubectl does.
    Apply(KubectlArgs<sampan_kubectl::ApplyArgs>),
    /// Delete objects of a cluster, as kubectl does.
    Delete(KubectlArgs<sampan_kubectl::DeleteArgs>),
    /// Install a service that runs a server or an agent, now and whenever this machine boots.
    Install(InstallArgs),
    /// Remove the service that `sampan install` created, and keep its data.
    Uninstall(UninstallArgs),
    /// Delete this machine's data and keys, so that it starts as it came from the factory.
    FactoryReset(FactoryResetArgs),
    /// Replace the binary of this machine's server or agent, and go back to the old one if the new one fails.
    Upgrade(UpgradeArgs),
    /// Checks that this binary can run a server or agent; an upgrade runs this before it stops anything.
    #[command(name = sampan_upgrade::TRIAL_COMMAND, hide = true)]
    UpgradeTrial(UpgradeTrialArgs),
    /// Tell by the exit code whether this machine's server or agent is healthy.
    Health(HealthArgs),
    /// Manage the tokens with which machines join.
    Token(TokenArgs),
    /// Manage the servers that replicate the database.
    Member(MemberArgs),
    /// Manage the machines that have joined as nodes.
    Node(NodeAdminArgs),
    /// Manage the cluster's certificates.
    Certificate(CertificateArgs),
    /// Print a kubeconfig for the administrator, or for another user.
    Kubeconfig(KubeconfigArgs),
    /// Open a dashboard in a browser, with the cluster and the permissions of `sampan get`.
    Dashboard(DashboardArgs),
    /// Manage the images of this machine's node.
    Image(ImageArgs),
    /// Create and apply bundles: signed files with images and manifests, for machines without a network.
    Bundle(BundleArgs),
    /// Roll back an update by hand, or accept the data that a rollback has moved aside.
    Release(ReleaseArgs),
    /// Save, inspect and restore snapshots of the database.
    Snapshot(SnapshotArgs),
    /// Inspect the data of persistent volumes on the nodes' disks.
    Volume(VolumeArgs),
    /// Check what works on this machine, and why something does not.
    Check(CheckArgs),
    /// Write an archive of this machine's state, logs, events and checks, without secrets.
    SupportBundle(SupportBundleArgs),
    /// Print a completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Compiles one module; the node runs this in a process of its own.
    #[command(hide = true)]
    Compile {
        /// Arguments of the compiler process.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

/// The option by which a command selects a cluster on this machine.
#[derive(Args, Debug, Clone)]
pub struct DataDirArgs {
    /// Data directory of the cluster [default: $SAMPAN_DATA_DIR, that of $KUBECONFIG's cluster, or that of the only
    /// cluster on this machine]
    #[arg(short = 'd', long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
    /// Use the cluster with this name in 'sampan cluster list'
    #[arg(long, global = true, value_name = "NAME", conflicts_with = "data_dir")]
    pub cluster: Option<String>,
}

/// The option for the data directory in which a server or an agent runs.
#[derive(Args, Debug, Clone)]
pub struct NodeDataDirArgs {
    /// Data directory, which holds all state [default: ~/.local/share/sampan for dev, else /var/lib/sampan]
    #[arg(short = 'd', long, env = "SAMPAN_DATA_DIR", value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
}

/// `sampan kubeconfig`.
#[derive(Args, Debug, Clone)]
pub struct KubeconfigArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    /// The API's address in the kubeconfig [default: as the running server wrote it]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// Issue a certificate for this user, who has the permissions that RBAC grants [default: the administrator]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// A group of the user; may be given several times
    #[arg(long, value_name = "NAME", requires = "user")]
    pub group: Vec<String>,
    /// How long the user's certificate is valid, unless 'sampan certificate revoke' ends it
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = values::interval, requires = "user")]
    pub ttl: std::time::Duration,
}

/// `sampan image`.
#[derive(Args, Debug, Clone)]
pub struct ImageArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    #[command(subcommand)]
    pub command: ImageCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ImageCommand {
    /// Import a module or an OCI image from a file under a name.
    Import {
        /// The image's name for pods: my/app:v1.
        name: String,
        /// A .wasm file, an OCI image layout directory, an OCI archive, or a spin.toml or its directory.
        file: PathBuf,
        /// A directory whose content containers get read-only at /app; FILE is then a .wasm file, or sampan/js for the built-in engine.
        #[arg(long, value_name = "DIR", conflicts_with = "volume")]
        files: Option<PathBuf>,
        /// Import the files for pods that mount the image as a volume; FILE may be any image, archive or file.
        #[arg(long)]
        volume: bool,
    },
    /// Pull images from their registries.
    Pull {
        /// The images' names, as in pods.
        #[arg(required = true)]
        names: Vec<String>,
        /// File with mirrors, credentials and CA certificates of image registries
        /// [default: registries.yaml in the data directory]
        #[arg(long, value_name = "FILE")]
        private_registry: Option<PathBuf>,
    },
    /// Compile the built-in images now, instead of when their first pods start.
    Compile {
        /// Append the code to this program instead, for its processor. It must be built from the same sources.
        #[arg(long, value_name = "FILE")]
        into: Option<PathBuf>,
    },
    /// List the images.
    Ls,
    /// Remove images by name or id.
    Rm {
        /// Names or ids.
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// `sampan check`.
#[derive(Args, Debug, Clone)]
pub struct CheckArgs {
    #[command(flatten)]
    pub data: NodeDataDirArgs,
    /// Port on which the API would listen [default: that of the installed service, or 6443]
    #[arg(long, value_name = "PORT")]
    pub https_listen_port: Option<u16>,
}

/// Parses the command line; the options of a configuration file, if one is named, come before its own.
pub fn parse(arguments: Vec<OsString>) -> Result<Cli, CommandError> {
    parse_with(command(), arguments)
}

/// The same with a [`command`] that the caller has completed, for example with the text of `--version`.
pub fn parse_with(command: clap::Command, arguments: Vec<OsString>) -> Result<Cli, CommandError> {
    let arguments = config_file::expand(arguments, &command)?;
    Cli::from_arg_matches(&matches(command, arguments)?).map_err(|error| one_line(&error))
}

/// Parses the command line without a configuration file. If the user requested help, prints it and ends the process.
pub fn matches(command: clap::Command, arguments: Vec<OsString>) -> Result<clap::ArgMatches, CommandError> {
    match command.try_get_matches_from(arguments) {
        Ok(matches) => Ok(matches),
        Err(error) if !error.use_stderr() => error.exit(),
        Err(error) => Err(one_line(&error)),
    }
}

/// The command as clap knows it, for completions.
pub fn command() -> clap::Command {
    Cli::command().mut_subcommand("dev", help::arrange)
}

/// Shortens clap's error message to the line that says what is wrong.
fn one_line(error: &clap::Error) -> CommandError {
    use clap::error::ErrorKind;
    let text = error.to_string();
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return CommandError::new("a command is missing; 'sampan --help' lists them");
    }
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let first =
        lines.next().unwrap_or("the command line is invalid").trim_start_matches("error: ").to_owned();
    // After "the following arguments were not provided:" the next line has the arguments.
    let rest = if first.ends_with(':') { lines.next().map(|line| format!(" {line}")) } else { None };
    let mut parts = vec![format!("{first}{}", rest.unwrap_or_default())];
    parts.extend(lines.filter_map(hint));
    CommandError::new(format!("{}; see 'sampan --help'", parts.join("; ")))
}

/// The hint in a further line of clap's error message. The advice to pass an unknown option as a value is none.
fn hint(line: &str) -> Option<String> {
    let values = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
    let tip = line.strip_prefix("tip: ").filter(|tip| !tip.starts_with("to pass"));
    values.or(tip).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Cli, String> {
        parse(line.split(' ').map(OsString::from).collect()).map_err(|e| e.to_string())
    }

    #[test]
    fn errors_are_one_line() {
        for (line, part) in [
            ("sampan server --wrong", "--wrong"),
            ("sampan server --https-listen-port x", "invalid value 'x'"),
            ("sampan server --cluster-cidr 10.0.0.0/99", "10.0.0.0/99"),
            ("sampan nothing", "nothing"),
            ("sampan dashbord", "'dashboard'"),
            ("sampan dev --wacth", "'--watch'"),
            ("sampan new app --lang pyhton", "a similar value exists: 'python'"),
            ("sampan image import a", "<FILE>"),
            ("sampan dev --write-kubeconfig-mode 999", "octal"),
            ("sampan server --etcd-watch-progress-notify-interval 5s", "--etcd-listen"),
        ] {
            let text = parsed(line).unwrap_err();
            assert!(text.contains(part) && !text.contains('\n'), "{line}: {text}");
        }
    }

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
        let cli = parsed("sampan server --node-label a=b,c=d --node-label e=f -d /x").unwrap();
        let Command::Server(args) = cli.command else { unreachable!() };
        assert_eq!(args.cluster.node.node_label, ["a=b", "c=d", "e=f"]);
        assert_eq!(args.cluster.node.data.data_dir, Some(PathBuf::from("/x")));
    }
}
