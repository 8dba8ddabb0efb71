//! The node agent: runs the pods that are bound to its node and reports their status.
//!
//! Flow: watch → [`manager`] → pure lifecycle ([`pod`]) → actions ([`act`]) → runtime, volumes →
//! events back → status ([`status`]) → API. The agent reads the objects that its pods refer to ([`objects`])
//! and no others; it drives containers through [`sampan_cri`] and does not depend on a specific runtime.
//! Only [`status`] writes pods' statuses.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod act;
mod api_error;
pub mod claim_data;
mod claim_usage;
pub mod config;
pub mod context;
pub mod devices;
pub mod disk;
pub mod env;
pub mod eviction;
pub mod image_collection;
mod interrupted;
mod isolated;
mod kubelet;
pub mod manager;
pub mod node;
pub mod objects;
pub mod orphans;
pub mod paths;
pub mod pod;
pub mod runs;
pub mod server;
pub mod services;
pub mod standby;
pub mod static_pods;
pub mod status;
mod system;
mod timers;
mod turns;
pub mod unsent_logs;
pub mod volumes;

pub use api_error::ApiError;
pub use config::{
    Capacity, ClockSkew, Config, ImageCollection, LeaseDelegate, LinkTraffic, LogStorage, Periods,
};
pub use kubelet::{Kubelet, KubeletError};
pub use node::reserved::Reserved;
