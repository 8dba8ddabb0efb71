//! Commands to a running server: tokens, members, certificates.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::DataDirArgs;
use super::values::{InvalidValue, duration};

/// `sampan token`.
#[derive(Args, Debug, Clone)]
pub struct TokenArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it: it is not stored in readable form.
    Create {
        /// How long the token is valid: 30m, 24h, 7d; 0 for no expiry
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
        ttl: std::time::Duration,
        /// The role of the machines that may join with the token
        #[arg(long, value_enum, default_value_t = TokenRole::Agent)]
        role: TokenRole,
        /// A description for 'sampan token list'
        #[arg(long, value_name = "TEXT", default_value = "")]
        description: String,
        /// How many machines may join with the token [default: any number]
        #[arg(long, alias = "uses", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        max_uses: Option<u32>,
        /// Let each agent wait until 'sampan node approve' admits it
        #[arg(long, alias = "approval")]
        require_approval: bool,
        /// Let each agent append an ID of its machine to its node name
        #[arg(long)]
        with_node_id: bool,
        /// Label for the nodes that join with the token; they cannot change or remove it
        #[arg(long, alias = "label", value_name = "KEY=VALUE", value_delimiter = ',')]
        node_label: Vec<String>,
        /// The site of the nodes that join with the token
        #[arg(long, value_name = "SITE", conflicts_with_all = ["site_from_name", "site_at_approval"])]
        site: Option<String>,
        /// Take each node's site from its name, by a pattern such as '{site}-gw*' [default: the whole name]
        #[arg(long, value_name = "PATTERN", num_args = 0..=1, default_missing_value = "{site}")]
        site_from_name: Option<String>,
        /// Let each agent wait until 'sampan node approve --site' admits it to a site
        #[arg(long, conflicts_with = "site_from_name")]
        site_at_approval: bool,
    },
    /// List the tokens, without their secrets.
    List,
    /// Revoke tokens by their ids.
    #[command(alias = "delete")]
    Revoke {
        /// Ids, as 'sampan token list' shows them.
        #[arg(required = true)]
        ids: Vec<String>,
    },
}

/// The kind of machine that a token is valid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// Agents, which only run pods.
    Agent,
    /// Servers, which have the database and the cluster's keys.
    Server,
}

/// `sampan member`.
#[derive(Args, Debug, Clone)]
pub struct MemberArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    #[command(subcommand)]
    pub command: MemberCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum MemberCommand {
    /// List the servers that replicate the database.
    List,
    /// Remove a server permanently; its key cannot join again.
    Remove {
        /// The server's name or id.
        member: String,
    },
    /// Promote a learner to a voter.
    Promote {
        /// The server's name or id.
        member: String,
    },
}

/// `sampan node`.
#[derive(Args, Debug, Clone)]
pub struct NodeAdminArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    #[command(subcommand)]
    pub command: NodeCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum NodeCommand {
    /// List the machines that wait for approval.
    Pending,
    /// Let waiting machines join.
    Approve {
        /// Names or keys, as 'sampan node pending' shows them.
        #[arg(required_unless_present = "all")]
        machines: Vec<String>,
        /// Approve all machines that wait now
        #[arg(long, conflicts_with = "machines")]
        all: bool,
        /// The site of the machines, in place of one that their token or names give
        #[arg(long, value_name = "SITE")]
        site: Option<String>,
    },
    /// Refuse waiting machines.
    Deny {
        /// Names or keys, as 'sampan node pending' shows them.
        #[arg(required = true)]
        machines: Vec<String>,
    },
    /// Remove a node's machine permanently: its key is refused immediately and cannot join again.
    Remove {
        /// The node's name.
        node: String,
    },
    /// Put a machine in the place of a dead one: at its site, with its claims. The old machine is removed. No data is
    /// deleted or copied.
    Replace {
        /// The name of the dead node.
        old: String,
        /// The name of its successor: a node, or a machine that waits for approval.
        new: String,
    },
}

/// `sampan certificate`.
#[derive(Args, Debug, Clone)]
pub struct CertificateArgs {
    #[command(flatten)]
    pub data: DataDirArgs,
    #[command(subcommand)]
    pub command: CertificateCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum CertificateCommand {
    /// List the certificates of users, the administrator's too.
    List,
    /// Revoke users' certificates on all servers, and close their connections. A revoked administrator gets a new key.
    Revoke(RevokeArgs),
    /// Start or continue the rotation of the cluster's CAs; the cluster keeps working meanwhile.
    RotateCa,
    /// Show the state of a CA rotation.
    Status,
}

/// `sampan certificate revoke`.
#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("which").required(true).multiple(true)))]
pub struct RevokeArgs {
    /// IDs, as 'sampan certificate list' shows them.
    #[arg(group = "which", conflicts_with_all = ["file", "user", "issued_before"])]
    pub ids: Vec<String>,
    /// Revoke this cluster's certificates in a kubeconfig or a PEM file
    #[arg(long, value_name = "FILE", group = "which", conflicts_with_all = ["user", "issued_before"])]
    pub file: Option<PathBuf>,
    /// Revoke all certificates that this user has now, listed or not; the administrator is kubernetes-admin
    #[arg(long, value_name = "NAME", group = "which", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// Revoke the certificates of all users, or of --user, that were issued before a time: now, 2026-03-01 or
    /// 2026-03-01T12:00:00Z. One that states no time of issue counts as older than any time
    #[arg(long, value_name = "TIME", group = "which", value_parser = issued_before)]
    pub issued_before: Option<IssuedBefore>,
}

/// The value of `--issued-before`.
#[derive(Clone, Copy, Debug)]
pub enum IssuedBefore {
    Now,
    Time(jiff::Timestamp),
}

fn issued_before(text: &str) -> Result<IssuedBefore, InvalidValue> {
    if text == "now" {
        return Ok(IssuedBefore::Now);
    }
    let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse());
    time.map(IssuedBefore::Time).map_err(|_| InvalidValue::Time)
}
