//! EndpointSlices: where the pods behind each service are, and what they can do at the moment.

pub(crate) mod affected;
mod controller;
mod hints;
pub(crate) mod members;
pub mod mirror;
pub(crate) mod pack;
pub mod plan;
#[cfg(test)]
mod tests;

pub(crate) use controller::run;
pub use members::selects;
pub use pack::Action;
pub use plan::{Observed, plan};
