//! `sampan/js`: runs a script from a ConfigMap, or a project's bundle, with handlers for MQTT messages, HTTP requests and schedules.
//! docs/scripts.md is its manual.
//!
//! Scripts run in a command with one thread, not in a handler that the node calls, so that they keep their state.

mod app;
mod broker;
mod channels;
mod cron;
mod deadline;
mod engine;
mod exports;
mod node;
mod packed;
mod settings;
mod source;
mod source_map;
mod spool;
mod trace;
mod versions;
mod zone;

use self::app::App;
use self::settings::Settings;

/// The stack for the frames below and above those that QuickJS measures.
const OWN_STACK_BYTES: usize = 96 << 10;

fn main() {
    sampan_guest::logging::init();
    // The module's own stack has a fixed size, and this one follows the memory limit.
    let run = |settings: Settings| {
        stacker::grow(settings.limits.stack_bytes + OWN_STACK_BYTES, || App::new(settings)?.run())
    };
    let code = Settings::from_env().and_then(run).unwrap_or_else(|error| {
        log::error!(target: "js", "{error}");
        1
    });
    wasip2::cli::exit::exit_with_code(code);
}
