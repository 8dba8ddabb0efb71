//! Keeps a server that was restored from an older backup from taking sites back to older versions.
//!
//! ```text
//! leader ─ stamp ─┬─ ledger (in the database, so a restore forgets it)
//!                 └─ the site's nodes (on their disks) ─ report at each connection ─ gate (every server)
//! ```
//!
//! Before a site gets the objects of another version, the leader puts a new stamp into the site's `ledger`, and then
//! gives it to the site's nodes. So a node can have a stamp that the ledger lacks only after a restore. If that
//! stamp's version is higher than the ledger's, the site is *ahead*: the `gate` notes that on the site's namespace, and
//! refuses its nodes, which go on as if they had no link. `plan::catch_up` ends this.

mod gate;
mod ledger;

pub use self::gate::{MAX_REPORT_SIZE, admit_node};
pub(crate) use self::ledger::stamp_version;
