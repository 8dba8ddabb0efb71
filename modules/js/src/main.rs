//! `sampan/js`: runs a script from a ConfigMap, with handlers for MQTT messages, HTTP requests and schedules.
//! docs/scripts.md is its manual.
//!
//! Scripts run in a command with one thread, not in a handler that the node calls, so that they keep their state.

mod app;
mod broker;
mod cron;
mod deadline;
mod engine;
mod exports;
mod http;
mod node;
mod packed;
mod settings;
mod source;
mod spool;
mod versions;
mod zone;

use std::process::ExitCode;

fn main() -> ExitCode {
    sampan_guest::logging::init();
    match settings::Settings::from_env().and_then(app::App::new).and_then(app::App::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error!(target: "js", "{error}");
            ExitCode::FAILURE
        }
    }
}
