//! A Release in the API: its object, its records, and the scope of a site.

mod by_hand;
pub(crate) mod error;
pub(crate) mod inventory;
pub(crate) mod memory;
pub(crate) mod records;
mod release;
mod scope;
mod versions;

pub use by_hand::{RequestError, accept_kept_data, forget_kept_data, release_needing, roll_back};
pub use release::needed_bundles;
pub(crate) use release::{
    COLLECTION, COMPONENT, IfMissing, Lane, Permits, Release, SiteScope, decode_text, escape, optional,
    releases, resource, site_collection, site_releases, status_of, statuses,
};
pub use versions::{DataVersion, DataVersions, ReleaseName, cluster_versions, site_versions};
