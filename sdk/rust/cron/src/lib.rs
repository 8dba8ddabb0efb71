//! Cron schedules without I/O, for the node and for the script engine: a [`Parser`] reads them, and a [`Schedule`] finds
//! its times. The caller supplies the clock and the time zone, so that a guest needs no time zone database.
//!
//! Other crates for cron accept more than Kubernetes (`L`, `W`, `#`, seconds) and less (`@every`), which would make
//! CronJobs that work here fail elsewhere.

mod calendar;
mod parser;
mod schedule;

pub use parser::{Parser, ScheduleError, Syntax};
pub use schedule::Schedule;
