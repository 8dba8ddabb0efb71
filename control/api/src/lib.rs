//! Kubernetes vocabulary, without I/O: what a resource is, how objects are decoded, checked,
//! patched and selected, and how refusals are worded.
//!
//! Everything above the store imports this crate; it imports nothing of the project.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod apply;
pub mod autonomy;
pub mod cause;
pub mod codec;
pub mod cron;
pub mod custom;
pub mod defaults;
pub mod duration;
pub mod field;
pub mod from_zero;
pub mod gateway;
pub mod images;
pub mod indexes;
pub mod ingress;
pub mod intern;
pub mod meta;
pub mod names;
pub mod next_images;
pub mod openapi;
pub mod patch;
pub mod phases;
pub mod problems;
pub mod quantity;
pub mod quota;
pub mod refs;
pub mod rules;
pub mod schema;
pub mod scheme;
pub mod selector;
pub mod sites;
pub mod status;
pub mod strict;
pub mod structural;
pub mod time;
pub mod version;
