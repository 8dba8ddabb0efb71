//! Notices readings that become one sample of Prometheus, whose times are milliseconds. It keeps one, often without an error. Pure.

use std::time::Duration;

use sampan_guest::problems::{Cause, Problem};

use crate::format::prometheus::{self, Naming};
use crate::reading::Reading;
use crate::rejected::SHOWN;

const MILLISECOND: i64 = 1_000_000;

#[derive(Default)]
pub struct Collisions {
    /// The fingerprint of the last reading's first series, and its time. The readings of a burst follow each other.
    last: Option<(u64, i64)>,
    /// The name of the last series that has lost a reading, and when.
    found: Option<(String, Duration)>,
}

impl Collisions {
    pub fn observe(&mut self, reading: &Reading, naming: Naming, now: Duration) {
        let Some((name, series)) = prometheus::first_series(reading, naming) else { return };
        let Some((last_series, last_time)) = self.last.replace((series, reading.time)) else { return };
        let is_same_sample = last_time.div_euclid(MILLISECOND) == reading.time.div_euclid(MILLISECOND);
        // With the very same time, it is one reading that has arrived twice.
        if last_series == series && is_same_sample && last_time != reading.time {
            self.found = Some((name, now));
        }
    }

    pub fn problem(&self, now: Duration) -> Option<Problem> {
        let (name, _) = self.found.as_ref().filter(|(_, time)| now < *time + SHOWN)?;
        let message = format!(
            "{name} has several readings in one millisecond, of which Prometheus keeps one; for OPC UA, remove timestamp \
             from the input, or set prometheus_string_as_label to tell alarms apart"
        );
        Some(Problem::new("MessagesDropped", Cause::Other, message))
    }
}
