//! A node's side of releases: it answers the leader's calls, and goes back alone.

mod checks;
mod guard;
mod installer;
mod logs;
mod stamps;

pub use checks::{confirm_route, probe_route};
pub use guard::Guard;
pub use installer::{Installer, LoadLinuxImage, adopt_code};
pub use stamps::stamp_route;
