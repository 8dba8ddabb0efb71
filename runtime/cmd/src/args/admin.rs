//! Commands to a running server: tokens, members, certificates.

use clap::{Args, Subcommand, ValueEnum};

use super::DataDirArgs;
use super::values::duration;

/// `sampan token`.
#[derive(Args, Debug, Clone)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    pub(crate) data: DataDirArgs,
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum TokenCommand {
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
pub(crate) enum TokenRole {
    /// Agents, which only run pods.
    Agent,
    /// Servers, which have the database and the cluster's keys.
    Server,
}

/// `sampan member`.
#[derive(Args, Debug, Clone)]
pub(crate) struct MemberArgs {
    #[command(flatten)]
    pub(crate) data: DataDirArgs,
    #[command(subcommand)]
    pub(crate) command: MemberCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum MemberCommand {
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
pub(crate) struct NodeAdminArgs {
    #[command(flatten)]
    pub(crate) data: DataDirArgs,
    #[command(subcommand)]
    pub(crate) command: NodeCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum NodeCommand {
    /// Remove a node's machine permanently: its key is refused immediately and cannot join again.
    Remove {
        /// The node's name.
        node: String,
    },
}

/// `sampan certificate`.
#[derive(Args, Debug, Clone)]
pub(crate) struct CertificateArgs {
    #[command(flatten)]
    pub(crate) data: DataDirArgs,
    #[command(subcommand)]
    pub(crate) command: CertificateCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum CertificateCommand {
    /// Start or continue the rotation of the cluster's CAs; the cluster keeps working meanwhile.
    RotateCa,
    /// Show the state of a CA rotation.
    Status,
}
