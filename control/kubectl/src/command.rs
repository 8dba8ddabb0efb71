//! Runs one of the commands, and turns its errors into messages and an exit code.

use std::process::ExitCode;

use crate::args::{ApplyArgs, DeleteArgs, GetArgs, LogsArgs};
use crate::error::Error;
use crate::session::Session;
use crate::{apply, delete, get, logs, output};

/// A command with its arguments.
#[derive(Debug, Clone)]
pub enum Command {
    /// Prints objects.
    Get(GetArgs),
    /// Prints the logs of containers.
    Logs(LogsArgs),
    /// Creates or updates the objects of files.
    Apply(ApplyArgs),
    /// Deletes objects.
    Delete(DeleteArgs),
}

impl Command {
    /// Runs the command on the process's standard streams. `server` is the client's address, for error messages.
    /// `announce` is called before the command changes the cluster.
    pub async fn run(&self, client: kube::Client, server: String, announce: &dyn Fn()) -> ExitCode {
        let namespace = match self {
            Self::Get(args) => &args.scope,
            Self::Logs(args) => &args.scope,
            Self::Apply(args) => &args.scope,
            Self::Delete(args) => &args.scope,
        };
        let session = Session::new(client, server, namespace.namespace.clone());
        let result = match self {
            Self::Get(args) => Box::pin(get::run(&session, args)).await,
            Self::Logs(args) => Box::pin(logs::run(&session, args)).await,
            Self::Apply(args) => Box::pin(apply::run(&session, args, announce)).await,
            Self::Delete(args) => Box::pin(delete::run(&session, args, announce)).await,
        };
        match result {
            Ok(()) | Err(Error::OutputClosed) if !session.has_failed() => ExitCode::SUCCESS,
            Ok(()) | Err(Error::OutputClosed) => ExitCode::FAILURE,
            Err(error) => {
                output::notice(&error.to_string());
                ExitCode::FAILURE
            }
        }
    }
}
