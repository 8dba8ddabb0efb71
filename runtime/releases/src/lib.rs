//! Releases: a site installs signed bundles whole or not at all, and goes back to the previous one by itself.
//!
//! ```text
//! sampan bundle apply ─ inbox ─ intake (every server) ─┐
//!                                                      ├─ status of the Release (state) ─ steps (leader) ─ installer (nodes)
//! registry or web server ─ follow (leader) ────────────┘
//! ```
//!
//! A Release with a selector of sites takes no steps itself: `fleet` assigns its bundles to the sites, and each site takes
//! the same steps with a status of its own. A [`Guard`] on each of its nodes goes back if the link fails meanwhile.
//!
//! [`Window`], [`waves`], [`sites`] and [`node_call`] know nothing of bundles, and serve other kinds of updates too.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod api;
pub mod confirm;
pub mod controller;
mod error;
mod fleet;
mod follow;
mod grants;
mod guard;
mod health;
mod inbox;
mod installer;
pub mod intake;
mod machine;
mod memory;
mod mirror;
pub mod node_call;
mod package;
mod records;
pub mod restore;
mod scope;
pub mod sites;
mod source_change;
mod spec;
mod state;
mod steps;
mod system;
pub mod waves;
mod workloads;

pub use grants::Grants;
pub use guard::Guard;
pub use inbox::{Inbox, InboxError, WaitError};
pub use installer::{Installer, LoadLinuxImage};
pub use machine::{Machine, store};
pub use mirror::{Mirrored, mirror};
pub use sampan_kinds::window::{Window, WindowError};
pub use spec::{SpecDuration, duration};
pub use state::{OfferError, Permission};
pub use steps::holds::holders_of_node;
