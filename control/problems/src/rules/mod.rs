//! The rules, a module for each family of kinds. Each reads one object, and reports to the inspection. Pure.
//!
//! No message has anything that changes with time alone, so that a site whose trouble lasts causes no writes.

pub(crate) mod backups;
pub(crate) mod claims;
pub(crate) mod credentials;
pub(crate) mod fields;
pub(crate) mod nodes;
pub(crate) mod pods;
pub(crate) mod releases;
pub(crate) mod schedules;
pub(crate) mod services;
