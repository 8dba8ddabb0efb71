//! The schedules of `sampan-cron` as scripts have them: in a time zone and in Unix seconds, with the durations of
//! `humantime`.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use sampan_cron::{Parser, Syntax};

use crate::zone::Zones;

/// Timestamps end with the year 9999, and a schedule without a next time is refused. A longer `@every` is cut to this.
const MAX_PAUSE: Duration = Duration::from_hours(24 * 366 * 5000);

const PARSER: Parser = Parser {
    syntax: Syntax::Script,
    parse_duration: |text| humantime::parse_duration(text).ok()?.min(MAX_PAUSE).try_into().ok(),
    quote: |text| format!("\"{text}\""),
};

#[derive(Clone, Debug)]
pub struct Schedule {
    times: sampan_cron::Schedule,
    zone: TimeZone,
    /// Whether it names times of day, each of which comes once, also on a day on which the clocks change.
    has_fixed_times: bool,
}

impl Schedule {
    /// Reads an expression, which may begin with `CRON_TZ=ZONE` or `TZ=ZONE`.
    pub fn parse(text: &str, zones: &Zones) -> Result<Self, String> {
        let text = text.trim();
        let (name, expression) = match text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) {
            Some(rest) => {
                let (name, expression) = rest.split_once([' ', '\t']).unwrap_or((rest, ""));
                (Some(name), expression.trim())
            }
            None => (None, text),
        };
        let times = PARSER.parse(expression).map_err(|error| error.to_string())?;
        let expression = expression.to_ascii_lowercase();
        // An interval is the same in each zone, so it also works with an invalid `TZ`.
        let is_interval = name.is_none() && expression.starts_with("@every");
        let zone = if is_interval { TimeZone::UTC } else { zones.get(name)? };
        Ok(Self { times, zone, has_fixed_times: has_fixed_times(&expression) })
    }

    /// The first time after `after`; nothing if there is none within five years.
    pub fn next(&self, after: u64) -> Option<u64> {
        let after = Timestamp::from_second(after.try_into().ok()?).ok()?;
        let next = if self.has_fixed_times {
            self.next_fixed_time(after)
        } else {
            self.times.next(after, &self.zone)
        };
        next?.as_second().try_into().ok()
    }

    /// See [`sampan_cron::Schedule::due`].
    pub fn due(&self, expected: Option<u64>, now: u64) -> Option<u64> {
        expected.into_iter().chain(self.next(now)).min()
    }

    /// Searches the local calendar, in which no time is left out or repeated, as if it were that of UTC.
    fn next_fixed_time(&self, after: Timestamp) -> Option<Timestamp> {
        let mut local = Offset::UTC.to_timestamp(self.zone.to_datetime(after)).ok()?;
        loop {
            local = self.times.next(local, &TimeZone::UTC)?;
            let time = self.first_occurrence(Offset::UTC.to_datetime(local))?;
            // In an hour that is repeated, the first occurrence may be over.
            if time > after {
                return Some(time);
            }
        }
    }

    /// When the clocks first show a time, or jump past it.
    fn first_occurrence(&self, mut time: DateTime) -> Option<Timestamp> {
        loop {
            match self.zone.to_ambiguous_timestamp(time).offset() {
                AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
                    return offset.to_timestamp(time).ok();
                }
                AmbiguousOffset::Gap { .. } => {
                    let to_next_minute = SignedDuration::from_secs(60 - i64::from(time.second()));
                    let next = Offset::UTC.to_timestamp(time).ok()?.checked_add(to_next_minute).ok()?;
                    time = Offset::UTC.to_datetime(next);
                }
            }
        }
    }
}

/// The rule of Unix's cron: neither the minutes nor the hours begin with a wildcard. `expression` is valid, in lower case.
fn has_fixed_times(expression: &str) -> bool {
    if expression.starts_with('@') {
        return expression != "@hourly" && !expression.starts_with("@every");
    }
    let fields = expression.split_whitespace();
    let has_seconds = fields.clone().count() > 5;
    fields.skip(has_seconds.into()).take(2).all(|field| !field.starts_with(['*', '?']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, zone: &str) -> Result<Schedule, String> {
        Schedule::parse(text, &Zones::new(Some(zone)))
    }

    #[test]
    fn a_duration_may_be_in_words() {
        assert_eq!(parse("@every 1 Day 2 hours 3s", "UTC").unwrap().next(10), Some(93_613));
        assert!(parse("@every 9000 years", "UTC").unwrap().next(10).is_some());
    }

    #[test]
    fn a_time_of_day_comes_once_when_the_clocks_change_and_a_wildcard_follows_them() {
        // Berlin's clocks change at 01:00 UTC on 29 March and 25 October.
        for (text, after, expected) in [
            ("0 0 6 * * *", "03-28T00:00", "28T05:00 29T04:00 30T04:00"),
            ("30 2 * * *", "03-28T00:00", "28T01:30 29T01:00 30T00:30"),
            ("0,30 2,3 * * *", "03-29T00:00", "29T01:00 29T01:30 30T00:00"),
            ("30 2 * * *", "10-24T00:00", "24T00:30 25T00:30 26T01:30"),
            ("30 2 * * *", "10-25T01:10", "26T01:30 27T01:30 28T01:30"),
            ("0 30 * * * *", "10-25T00:00", "25T00:30 25T01:30 25T02:30"),
            ("*/30 2 * * *", "10-25T00:10", "25T00:30 25T01:00 25T01:30"),
            ("@hourly", "10-24T23:30", "25T00:00 25T01:00 25T02:00"),
            ("@daily", "10-24T00:00", "24T22:00 25T23:00 26T23:00"),
            ("CRON_TZ=Asia/Kolkata 0 6 * * *", "10-24T00:00", "24T00:30 25T00:30 26T00:30"),
            ("TZ=UTC @daily", "10-24T00:00", "25T00:00 26T00:00 27T00:00"),
        ] {
            let schedule = parse(text, "Europe/Berlin").unwrap();
            let after = format!("2026-{after}Z").parse::<Timestamp>().unwrap().as_second() as u64;
            let times = std::iter::successors(schedule.next(after), |time| schedule.next(*time));
            let show = |time| Timestamp::from_second(time as i64).unwrap().strftime("%dT%H:%M").to_string();
            assert_eq!(times.take(3).map(show).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
    }

    #[test]
    fn an_unknown_zone_is_refused_where_it_matters() {
        assert!(parse("@daily", "Mars").unwrap_err().starts_with("invalid TZ \"Mars\""));
        assert!(parse("TZ=Mars @daily", "UTC").unwrap_err().starts_with("unknown time zone \"Mars\""));
        assert!(parse("@every 1m", "Mars").is_ok());
    }
}
