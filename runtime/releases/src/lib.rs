//! Releases.

pub mod node_call;
mod window;

pub use window::{Window, WindowError};
