//! Support bundles: one archive of a machine's state, logs and events, without secrets.
//!
//! [`write()`] first learns the secrets that it can reach, then writes objects and settings through allow-lists. The
//! archive masks the learned values in every file. Objects come from the API, or else from a copy of the database or from the node's
//! mirror. A part that fails is listed in the archive with the reason, and never fails the bundle.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod archive;
mod bundle;
mod logs;
mod machine;
mod mask;
mod objects;
mod process;
mod settings;
mod sources;
mod state;
mod system;

pub use bundle::{Error, Request, write};
pub use process::{EVENT_LOG, OWN_LOG, Process, ROTATED};
