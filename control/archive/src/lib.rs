//! Copies of a directory as it was at one moment, although programs go on writing to it. Everything here blocks.
//!
//! ```text
//! directory ─ capture ─┬─ Encoder ─ bytes ─ Parser ─┐
//!                      └────────────────────────────┴─ Staging ─ directory
//! ```
//!
//! Writers are held only for the list of names and for the files that are changing. All other files are read before
//! that. So a file's content and its names are separate records, which a tar archive could not express.
//!
//! The directory belongs to a pod, and a stream may come from anywhere. So no link is ever followed, and every name is
//! opened or created relative to its open parent.
//!
//! [`sync_volumes`] makes such directories durable in place.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files"))]

mod capture;
mod contents;
pub mod encrypted;
pub mod frame;
mod record;
mod revisions;
mod staging;
mod stream;
mod sync;
mod system;
#[cfg(test)]
mod tests;
mod walk;

pub use capture::{Capture, Hold, HoldWrites};
pub use contents::{Pruned, Unused};
pub use record::{ContentId, Entry, Record, Report, Sink, Size};
pub use revisions::Revisions;
pub use staging::{MIN_RESERVE, Staging, check_room, replace, supports_reflinks};
pub use stream::{Encoder, Parser};
pub use sync::sync_volumes;
pub use walk::{fingerprint, has_entries, measure};
