//! What a program in a pod needs and WASI does not give. All calls block; none needs threads or an async runtime.
//!
//! ```no_run
//! use std::time::Duration;
//! use sampan_guest::{Store, config, logging, readiness, shutdown};
//!
//! logging::init();
//! log::info!("start number {}", Store::open("default")?.increment("starts", 1)?);
//! readiness::set(true);
//! while !shutdown::within(Duration::from_secs(5)) {
//!     log::info!("{}", config::get("greeting")?.as_deref().unwrap_or("Hello"));
//! }
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! The library is for `wasm32-wasip2`; a module imports only the interfaces that it calls. It also compiles for
//! other targets, so that tests can run on the development machine. There, [`mqtt`], [`modbus`], [`net`] and
//! [`Config`] work, no stop is ever requested, and what needs a node fails with `ErrorKind::Unsupported`.

pub mod api;
pub mod config;
pub mod device;
mod host;
pub mod lan;
pub mod logging;
pub mod messaging;
pub mod mirrored;
pub mod modbus;
pub mod mqtt;
pub mod net;
pub mod problems;
pub mod readiness;
mod reuse;
pub mod shutdown;
pub mod sqlite;
mod store;
pub mod updates;

pub use config::Config;
pub use store::Store;
