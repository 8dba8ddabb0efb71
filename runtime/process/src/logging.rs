//! Logging to standard error, one line for each message, with a copy for support bundles and the OTLP export.

use std::io;

use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, fmt};

use crate::diagnosis;
use sampan_base::error::{CommandError, WithContext};

/// The paths under which the modules of the crate `sampan` of version 0.4 are now.
const MOVED_TARGETS: [&str; 7] = [
    "sampan_base",
    "sampan_config",
    "sampan_process",
    "sampan_node",
    "sampan_roles",
    "sampan_roles::server",
    "sampan_dev",
];

/// Takes each formatted message in one write.
struct LogFileWriter;

impl io::Write for LogFileWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        diagnosis::record_log(&String::from_utf8_lossy(message));
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Logs messages of `level`, or those that `RUST_LOG` selects, to standard error.
pub fn init(level: &str) -> Result<(), CommandError> {
    let given = std::env::var("RUST_LOG").ok().filter(|filter| !filter.is_empty());
    let filter = directives(given.as_deref().unwrap_or(level));
    let filter = EnvFilter::try_new(with_moved_targets(&filter))
        .with_context(|| format!("log level {filter:?} is invalid"))?;
    let is_terminal = io::IsTerminal::is_terminal(&io::stderr());
    tracing_subscriber::registry()
        .with(filter)
        .with(fmt::layer().with_ansi(false).with_writer(|| LogFileWriter))
        .with(fmt::layer().with_ansi(is_terminal).with_writer(io::stderr))
        .try_init()
        .map_err(|error| CommandError::new(format!("logging cannot start: {error}")))
}

/// The filter for a level or for directives. A simple level leaves out openraft's details, and the span that wasmtime would
/// format for each call of preview 1, which takes many times as long as the call.
fn directives(given: &str) -> String {
    if ["error", "warn", "info", "debug"].contains(&given) {
        format!("{given},openraft=error,wasmtime_wasi::p1=error")
    } else {
        given.to_owned()
    }
}

/// Repeats each directive for `sampan::MODULE` for the crates of the layers, so that filters which were written for
/// version 0.4 select the same messages. `sampan` alone needs nothing: a target matches by its prefix.
fn with_moved_targets(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        if let Some(rest) = directive.strip_prefix("sampan::") {
            let rest = rest
                .replace("commands::enrollment", "agent::enrollment")
                .replace("commands::agent", "agent")
                .replace("cluster_facts", "cluster_cidrs");
            directives.extend(MOVED_TARGETS.map(|path| format!("{path}::{rest}")));
        }
        // In earlier versions, the engine was a part of the host's crate.
        if let Some(rest) = directive.strip_prefix("sampan_wasm") {
            directives.push(format!("sampan_engine{rest}"));
        }
        directives.push(directive.to_owned());
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn a_simple_level_records_no_calls_of_guests() {
        let targets: Targets = directives("info").parse().unwrap();
        assert!(!targets.would_enable("wasmtime_wasi::p1", &Level::INFO));
        assert!(targets.would_enable("sampan_wasm", &Level::INFO));
    }

    #[test]
    fn a_filter_of_an_earlier_version_selects_a_module_that_has_moved() {
        for (filter, target, is_selected) in [
            ("sampan=debug", "sampan_roles::server::setup", true),
            ("warn,sampan::server=debug", "sampan_roles::server::setup", true),
            ("warn,sampan::server=debug", "sampan_node::linux", false),
            ("sampan::linux=debug", "sampan_node::linux", true),
            ("sampan::auto_restore=debug", "sampan_roles::server::auto_restore", true),
            ("sampan::data_dir=debug", "sampan_base::data_dir", true),
            ("sampan::cluster_facts=debug", "sampan_roles::cluster_cidrs", true),
            ("sampan::commands::agent=debug", "sampan_roles::agent", true),
            ("sampan::commands::dashboard=debug", "sampan::commands::dashboard", true),
            ("debug,sampan::mounts=warn", "sampan_process::mounts", false),
            ("sampan_wasm=debug", "sampan_engine::artifact::cache", true),
            ("sampan_wasm::artifact=debug", "sampan_engine::artifact::cache", true),
        ] {
            let targets: Targets = with_moved_targets(filter).parse().unwrap();
            assert_eq!(targets.would_enable(target, &Level::DEBUG), is_selected, "{filter}: {target}");
        }
    }
}
