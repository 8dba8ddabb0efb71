//! A WebAssembly edge orchestrator that speaks the Kubernetes API.
//!
//! [`Cluster`] runs a server or an agent inside another program; [`main`] is the `sampan` command.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

#[cfg(not(panic = "unwind"))]
compile_error!(
    "sampan needs `panic = \"unwind\"`: otherwise a panic in a guest's call ends the whole program"
);

k8s_openapi::k8s_if_le_1_34! {
    compile_error!("sampan needs the feature `v1_35` of k8s-openapi, or a later one");
}

mod bundle;
mod commands;
mod embedded;
mod operations;
mod owner;
mod standalone;

use std::process::ExitCode;

use sampan_process::start_record;

pub use embedded::{
    Builder, Cluster, DeleteAllData, Error, ErrorKind, Handle, Problem, Update, UpdatePhase, UpdateRule,
    run_child_process,
};
pub use sampan_problems::Severity;
#[doc(hidden)]
pub use sampan_process::allocator::Allocator;
pub use sampan_wasm::{Caller, Charge, CountingAllocator, Interface};
#[doc(hidden)]
pub use standalone::standalone_main;
/// The version of wasmtime with which an [`Interface`] is written.
pub use wasmtime;
/// The types of the requests and responses of [`Builder::service`] and [`Handle::request`].
pub use {bytes, http};
/// The versions of the client library and of the API's types that [`Cluster::client`] uses.
pub use {k8s_openapi, kube};

/// Parses a command line, and finds the data directory of a cluster that it names.
fn parse(
    command: clap::Command,
    arguments: Vec<std::ffi::OsString>,
) -> Result<sampan_config::args::Cli, sampan_base::error::CommandError> {
    let cli = sampan_config::args::parse_with(command, arguments.clone())?;
    match sampan_dev::clusters::target::resolve_name(&arguments)? {
        Some(resolved) => sampan_config::args::parse(resolved),
        None => Ok(cli),
    }
}

/// Runs the `sampan` command with this process's arguments; returns its exit code.
pub fn main() -> ExitCode {
    if let Some(code) = run_child_process() {
        return code;
    }
    sampan_process::allocator::configure();
    // The commit is added here, so that a new commit compiles only this crate again.
    let command = sampan_config::args::command().version(env!("SAMPAN_VERSION_TEXT"));
    let arguments: Vec<_> = std::env::args_os().collect();
    let words = arguments.get(1..).unwrap_or_default();
    if let Some(data_dir) = standalone::service_data_dir(words) {
        start_record::keep_for(data_dir);
    }
    let known = commands::kubectl_advice::refuse_missing_command(words);
    match known.and_then(|()| parse(command, arguments)).and_then(commands::run) {
        Ok(code) => {
            start_record::end_wait();
            code
        }
        Err(error) => {
            start_record::failed(&error);
            error.print();
            ExitCode::FAILURE
        }
    }
}
