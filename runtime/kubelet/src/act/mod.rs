//! Carries out the actions that [`crate::pod::plan`] decided, one file an action. Nothing here makes
//! decisions about a pod's lifecycle; each action reports its result as an event.

pub mod container_config;
pub mod credentials;
mod env_files;
mod hook;
pub mod image;
mod limits;
mod linux;
mod mixed;
pub mod probe;
pub mod record;
pub mod remove;
pub mod resize;
pub mod run;
pub mod runtime_class;
pub mod sandbox;
pub mod stand_in;
pub mod start;
pub mod stop;
mod synced_volumes;
mod termination_message;
pub mod volumes;
pub mod workload;
