//! The command line, the configuration file, and the validated settings that are made of them. Nothing here runs: see
//! `sampan-process` for running services.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod args;
pub mod config_file;
mod config_text;
pub mod installed;
pub mod kept_options;
pub mod local_service;
pub mod node_name;
pub mod pod_settings;
pub mod registries;
pub mod settings;
pub mod snapshot_text;
