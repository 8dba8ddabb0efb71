//! Exports pods' logs, sampan's own log, events, metrics and spans by OTLP over HTTP.
//!
//! Producers put records into a bounded inbox ([`Telemetry`]). One thread ([`Exporter`]) takes them from there and from
//! the pods' log files, and sends them within a daily budget. What cannot be sent goes to a spool on disk, except lines
//! that can wait in their log file, and spans. Delivery is at least once.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod budget;
mod config;
mod events;
mod exporter;
mod inbox;
mod metrics;
mod otlp;
mod pace;
mod pod_logs;
mod sender;
mod spool;
#[cfg(test)]
mod tests;
mod traces;

pub use config::{Config, ConfigError, VARIABLES};
pub use exporter::{Exporter, Options};
pub use inbox::Telemetry;
pub use pace::Pace;
