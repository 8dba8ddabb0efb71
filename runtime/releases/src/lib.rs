//! Releases: a site installs signed bundles whole or not at all, and goes back to the previous one by itself.
//!
//! ```text
//! sources: stick, upload, URL ─ offer ─ status of the Release ─ leader: plan ─ act ─┬─ the API's objects
//!                                            └────────────── changes ──────┘        └─ node: images, guard
//! ```
//!
//! A Release with a selector of sites takes no steps itself: `leader::fleet` assigns its bundles to the sites, and each site
//! takes the same steps with a status of its own. A [`Guard`] on each of its nodes goes back if the link fails meanwhile.
//!
//! Waves, the view of sites and calls to nodes know nothing of bundles, and are in [`sampan_rollout`].
//!
//! The definition of the kind `Release` is embedded in the API server, not stored. Nodes do not read Releases: the
//! leader calls them, and they download files by digest.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod api;
mod leader;
mod machine;
mod model;
mod node;
mod sources;

pub use api::{
    DataVersion, DataVersions, ReleaseName, RequestError, accept_kept_data, cluster_versions,
    forget_kept_data, needed_bundles, release_needing, roll_back, site_versions,
};
pub use leader::restore::{MAX_REPORT_SIZE, admit_node};
pub use leader::{Grants, controller, restart};
pub use machine::{Machine, recorded_reserve, store};
pub use model::spec::DEVICE_SETTINGS;
pub use model::state::{OfferError, Permission};
pub use node::{Guard, Installer, LoadLinuxImage, adopt_code, confirm_route, probe_route, stamp_route};
pub use sources::{Inbox, InboxError, UploadError, Uploads, WaitError, copies, intake};
