//! An image registry for a developer's cluster: the OCI distribution specification over plain HTTP, on loopback only and
//! without authentication.
//!
//! A [`Registry`] does not touch its directory before the first request, and has no timer while nobody pushes.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod api;
mod error;
mod manifest;
mod repository;
mod request;
mod server;
mod store;
#[cfg(test)]
mod tests;

pub use server::Registry;
pub use store::Limits;
