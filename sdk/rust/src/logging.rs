//! Sends the records of the `log` crate to the container's log. The node drops those below the configuration's
//! `LOG_LEVEL` (`info` without it), and follows a change of it within a second.

use crate::host::{
    self,
    wasi::logging::logging::{self, Level},
};

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let level = match record.level() {
            log::Level::Error => Level::Error,
            log::Level::Warn => Level::Warn,
            log::Level::Info => Level::Info,
            log::Level::Debug => Level::Debug,
            log::Level::Trace => Level::Trace,
        };
        if host::PRESENT {
            logging::log(level, record.target(), &record.args().to_string());
        } else {
            eprintln!("{} {}: {}", record.level(), record.target(), record.args());
        }
    }

    fn flush(&self) {}
}

/// Installs the logger, unless the program has one.
pub fn init() {
    if log::set_logger(&Logger).is_ok() {
        log::set_max_level(log::LevelFilter::Trace);
    }
}
