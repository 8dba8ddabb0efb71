//! What this process may use, and how its users share it.
//!
//! [`memory`], [`cpu_millis`] and [`limits`] read the tightest of the machine's, the cgroups' and the process's
//! limits. A [`Pool`] divides a resource among pods and services, and [`Connections`] applies a share of descriptors
//! to the clients of a server. The [`Budget`] is the pool of memory for sampan's own work. This crate does not know what a pod is.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod budget;
mod connections;
pub mod limits;
mod plan;
mod pool;
pub mod ports;
mod system;

pub use budget::{Budget, Consumer, Refusal};
pub use connections::{Connection, Connections, InFlight};
pub use plan::MemoryPlan;
pub use pool::{Lease, Pool, Share, Shares};
pub use system::{Memory, anonymous_memory, cpu_millis, memory};
