//! Logging to standard error, one line for each message, with a copy for support bundles and the OTLP export.

use std::io;

use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, fmt};

use crate::diagnosis;
use sampan_base::error::{CommandError, WithContext};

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
    let filter = EnvFilter::try_new(&filter).with_context(|| format!("log level {filter:?} is invalid"))?;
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
}
