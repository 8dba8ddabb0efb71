//! The health of this process's server or agent. It is computed for each request; nothing runs in between.

mod parts;
mod report;
mod socket;

pub use parts::{Health, Server, WarningSource};
pub use report::Reporter;
pub use socket::ControlSocket;
