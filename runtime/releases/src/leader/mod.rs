//! The servers' side of releases. For each Release and site, a `worker` asks `plan` what to do, and has `act` do it.

mod act;
pub mod controller;
mod fleet;
mod grants;
mod plan;
pub mod restart;
pub(crate) mod restore;
#[cfg(test)]
mod simulation;
mod worker;

pub use grants::Grants;
