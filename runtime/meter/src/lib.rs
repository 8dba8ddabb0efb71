//! A node's data plan.
//!
//! The [`Meter`] counts the bytes of a month by their [`Use`]. Whatever can wait asks it before it sends or receives, and
//! waits at the cap. [`Retries`] keeps back-offs across restarts of the process. Nothing here opens a connection or knows
//! the API.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod meter;
mod month;
mod plan;
mod retries;
mod stored;
mod usage;

pub use meter::{Meter, Options, Report, Wait};
pub use plan::{Cap, Level, Plan};
pub use retries::{Policy, Retries};
pub use usage::{Megabytes, Usage, Use};
