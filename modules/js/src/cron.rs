//! The schedules of `sampan-cron` as scripts have them: in UTC and Unix seconds, with the durations of `humantime`.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use sampan_cron::{Parser, Syntax};

/// Timestamps end with the year 9999, and a schedule without a next time is refused. A longer `@every` is cut to this.
const MAX_PAUSE: Duration = Duration::from_hours(24 * 366 * 5000);

const PARSER: Parser = Parser {
    syntax: Syntax::Script,
    parse_duration: |text| humantime::parse_duration(text).ok()?.min(MAX_PAUSE).try_into().ok(),
    quote: |text| format!("\"{text}\""),
};

#[derive(Clone, Debug)]
pub struct Schedule(sampan_cron::Schedule);

impl Schedule {
    pub fn parse(text: &str) -> Result<Self, String> {
        PARSER.parse(text).map(Self).map_err(|error| error.to_string())
    }

    /// The first time after `after`; nothing if there is none within five years.
    pub fn next(&self, after: u64) -> Option<u64> {
        self.due(None, after)
    }

    /// See [`sampan_cron::Schedule::due`].
    pub fn due(&self, expected: Option<u64>, now: u64) -> Option<u64> {
        let timestamp = |seconds: u64| Timestamp::from_second(seconds.try_into().ok()?).ok();
        let due = self.0.due(expected.and_then(timestamp), timestamp(now)?, &TimeZone::UTC)?;
        due.as_second().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_may_be_in_words() {
        assert_eq!(Schedule::parse("@every 1 Day 2 hours 3s").unwrap().next(10), Some(93_613));
        assert!(Schedule::parse("@every 9000 years").unwrap().next(10).is_some());
    }
}
