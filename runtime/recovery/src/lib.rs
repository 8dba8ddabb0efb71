//! Backups with data: what a snapshot carries beside the database, so that it brings a dead machine back.
//!
//! ```text
//! claims (their nodes), bundles, images ─ save ─ parts of a backup ─ survey ─┬─ machine (a stopped server)
//!                                                                            └─ claim (one, to its node)
//! ```
//!
//! A restore reads the whole backup once before it changes anything. That verifies it, and tells what it needs of a disk.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod claim;
mod error;
pub mod machine;
mod node;
mod part;
mod reader;
mod save;
mod scheduled;
mod select;
mod shared;
mod survey;
mod versions;

pub use error::RecoveryError;
pub use part::{ClaimName, Part, SavedClaim};
pub use reader::{PartsReader, SharedFiles};
pub use save::Saver;
pub use scheduled::{Room, Scheduled};
pub use select::{Selection, bound_claims};
pub use survey::{Saved, Survey, survey};
