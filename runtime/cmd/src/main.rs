//! The `sampan` binary: parses the command line, configures, runs, and stops in order.

mod args;
mod bring_up;
mod bundle;
mod cluster_facts;
mod cluster_keys;
mod code_pages;
mod commands;
mod components;
mod config_file;
mod data_dir;
mod error;
mod kubeconfig_file;
mod leading;
mod linux;
mod listen;
mod logging;
mod machine;
mod manifests;
mod node;
mod node_name;
mod pod_settings;
mod registries;
mod resolver;
mod server;
mod services;
mod settings;
mod snapshot_text;
mod sources;
mod static_pods;
mod store;
mod supervisor;
mod ui;

use std::process::ExitCode;

fn main() -> ExitCode {
    if let Some(program) =
        std::env::args_os().next().filter(|program| sampan_network::cni::is_plugin(program))
    {
        return linux::plugin(&program);
    }
    match args::parse(std::env::args_os().collect()).and_then(commands::run) {
        Ok(code) => code,
        Err(error) => {
            error.print();
            ExitCode::FAILURE
        }
    }
}
