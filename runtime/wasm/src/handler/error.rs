//! Why the HTTP server of a container cannot be set up.

use super::pattern::PatternError;
use super::{REUSE_ANNOTATION, TIMEOUT_ANNOTATION};
use crate::guest::mismatch::ForeignHandler;

/// An annotation is invalid, or a route names a component that cannot serve it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandlerError {
    #[error(
        "annotation {TIMEOUT_ANNOTATION}: invalid value {0:?}: expected a positive duration such as 1m30s"
    )]
    InvalidTimeout(String),
    #[error("annotation {REUSE_ANNOTATION}: invalid value {0:?}: expected true or false")]
    InvalidReuse(String),
    #[error("the image has no component")]
    NoComponent,
    #[error("a static response has an invalid status or header")]
    InvalidStaticResponse,
    #[error("invalid route {pattern:?}")]
    InvalidRoute { pattern: String, source: PatternError },
    #[error("a route names an unknown component")]
    UnknownComponent,
    #[error("the component {component:?} {handler}")]
    ForeignHandler { component: String, handler: ForeignHandler },
    #[error(
        "the component {0:?} has a route, but exports no HTTP handler; a command needs the WAGI executor"
    )]
    NotAHandler(String),
    #[error("the component {0:?} has the WAGI executor, but is not a command")]
    NotACommand(String),
}
