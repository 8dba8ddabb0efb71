//! Where bundles come from: a stick, an upload, a URL, or another server. Each source verifies and stores a bundle, and
//! offers it to the status of its Release.

pub mod copies;
pub(crate) mod follow;
mod inbox;
pub mod intake;
pub(crate) mod source_change;
mod system;
mod upload;

pub use inbox::{Inbox, InboxError, WaitError};
pub use upload::{UploadError, Uploads};
