//! `get`, `logs`, `apply` and `delete`, with the arguments, the output and the exit codes of kubectl.
//!
//! The server computes the tables, and `sampan-manifests` applies objects. The caller finds the cluster.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod apply;
mod args;
mod command;
mod delete;
mod discovery;
mod error;
mod files;
mod get;
mod logs;
mod output;
mod print;
mod query;
mod session;

pub use args::{ApplyArgs, DeleteArgs, GetArgs, LogsArgs};
pub use command::Command;
