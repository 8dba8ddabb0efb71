//! The one list of what is wrong. `sampan health`, the rows of sites, the dashboard, support bundles and the metric
//! `sampan_problems` show it, and have no rules of their own.
//!
//! ```text
//! objects of the API ─┐
//!                     ├─ Inspection (pure) ─ problems
//! a Machine ──────────┘
//! ```
//!
//! Each object speaks for itself, by its status. So a part that knows of trouble reports it in a status, and gets a rule in
//! `rules`. What only a process knows of itself enters as a [`Machine`].

mod collect;
mod inspection;
mod machine;
mod problem;
mod rules;
#[cfg(test)]
mod tests;

pub use collect::{Coverage, PATH, collect};
pub use inspection::{Inspection, problems};
pub use machine::{Machine, Trouble};
pub use problem::{ObjectName, Problem, Severity};
pub use rules::backups::PASSPHRASE_FETCHED;
pub use rules::credentials::{ACME_ERROR, TLS_SECRETS};
