//! Why a container is not created or started. The runtime turns these errors into the kubelet's `RuntimeError`, with
//! the chain of their sources as the message.

use std::io;
use std::path::PathBuf;

use tokio::task::JoinError;

use super::application::ApplicationError;
use super::triggers::TriggerError;
use crate::fs::PlanError;
use crate::guest::mismatch::ForeignHandler;
use crate::handler::HandlerError;

/// Why a container that was created cannot run.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error("the module {0}")]
    ForeignHandler(ForeignHandler),
    #[error("the pod has no IP address")]
    NoAddress,
    /// Its command names no program.
    #[error("{0}")]
    Command(String),
    /// Its files cannot be created, or a port is not available.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error(transparent)]
    Handler(#[from] HandlerError),
    #[error(transparent)]
    Application(#[from] ApplicationError),
    #[error(transparent)]
    Trigger(#[from] TriggerError),
}

/// Why a container's mounts cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum MountError {
    #[error("mount source {} is neither a directory nor a regular file", .0.display())]
    SpecialFile(PathBuf),
    #[error("mount source {}", path.display())]
    Inaccessible { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Plan(#[from] PlanError),
}
