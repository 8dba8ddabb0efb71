//! The Kubernetes API with the pod's service account: requests, watches, leader election. Objects are JSON values.
//!
//! ```no_run
//! let api = sampan_guest::api::Client::new()?;
//! let pods = api.get(&api.path("v1", "pods"))?;
//! # Ok::<(), sampan_guest::api::Error>(())
//! ```

mod client;
mod election;
mod http;
mod watch;

pub use client::{Client, Error};
pub use election::Election;
pub use serde_json::{Value, json};
pub use watch::{Change, Watch};
