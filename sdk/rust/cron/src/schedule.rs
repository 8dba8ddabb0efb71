//! The times of a schedule: the next, the latest, and the one that is due.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::calendar::Calendar;

/// When something is to happen, again and again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(pub(crate) Rule);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Calendar(Calendar),
    /// So long after the time before: whole seconds, and at least one.
    Every(SignedDuration),
}

impl Schedule {
    /// The first time after `after`; nothing if the fields match none within five years.
    ///
    /// A time that a change of the zone's offset leaves out is left out, and one that comes twice counts twice.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match &self.0 {
            Rule::Calendar(calendar) => calendar.next(after, zone),
            Rule::Every(pause) => Timestamp::from_second(after.as_second()).ok()?.checked_add(*pause).ok(),
        }
    }

    /// The time of the next call, given the one that was `expected` so far. After the clock was set back, the schedule's
    /// next time comes before that.
    pub fn due(&self, expected: Option<Timestamp>, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        expected.into_iter().chain(self.next(now, zone)).min()
    }

    /// The last time that is after `after` and not after `until`.
    pub fn latest(&self, after: Timestamp, until: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let next = |after| self.next(after, zone).filter(|next| *next <= until);
        let mut latest = next(after)?;
        if let Rule::Every(pause) = self.0 {
            let times = until.duration_since(latest).as_secs() / pause.as_secs();
            let ahead = pause.checked_mul(i32::try_from(times).ok()?)?;
            return latest.checked_add(ahead).ok();
        }
        // Looking back further and further finds the last one soon, however many there are before it.
        let mut back = SignedDuration::from_mins(1);
        let mut from = until;
        while from > latest {
            from = until.checked_sub(back).ok()?.max(latest);
            back = back.checked_mul(4)?;
            if let Some(found) = next(from) {
                latest = found;
                break;
            }
        }
        std::iter::successors(Some(latest), |time| next(*time)).last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Parser, Syntax};

    fn parse(syntax: Syntax, text: &str) -> Schedule {
        let parser = Parser { syntax, parse_duration: |text| text.parse().ok(), quote: str::to_owned };
        parser.parse(text).unwrap()
    }

    fn at(time: &str) -> Timestamp {
        format!("{time}Z").parse().unwrap()
    }

    #[test]
    fn the_next_time_is_found_by_clock_and_calendar() {
        for (text, after, expected) in [
            ("*/15 * * * *", "2026-07-09T14:45:00", "2026-07-09T15:00:00"),
            ("*/15 * * * *", "2026-07-09T14:59:59", "2026-07-09T15:00:00"),
            ("20-35/15 * * * *", "2026-07-09T14:45:00", "2026-07-09T15:20:00"),
            ("7/20 * * * *", "2026-07-09T14:45:00", "2026-07-09T14:47:00"),
            ("0 0 * Feb Mon", "2026-07-09T23:35:00", "2027-02-01T00:00:00"),
            ("0 0 29 2 *", "2026-07-09T23:35:00", "2028-02-29T00:00:00"),
            // Either day will do where both are given, and both must match where one is left open.
            ("0 0 13 * fri", "2026-02-10T00:00:00", "2026-02-13T00:00:00"),
            ("0 0 1 * fri", "2026-02-10T00:00:00", "2026-02-13T00:00:00"),
            ("0 0 */2 * sun", "2026-02-10T00:00:00", "2026-02-11T00:00:00"),
            ("@monthly", "2026-02-10T00:00:00", "2026-03-01T00:00:00"),
            ("@yearly", "2026-12-31T23:59:59", "2027-01-01T00:00:00"),
            ("@every 1h30m", "2026-02-10T00:00:01.5", "2026-02-10T01:30:01"),
        ] {
            for syntax in [Syntax::Kubernetes, Syntax::Extended, Syntax::Seconds, Syntax::Script] {
                let next = parse(syntax, text).next(at(after), &TimeZone::UTC);
                assert_eq!(next, Some(at(expected)), "{text} in {syntax:?}");
            }
        }
        for text in ["0 0 30 2 *", ", * * * *", ", * * * * *"] {
            assert_eq!(
                parse(Syntax::Seconds, text).next(Timestamp::UNIX_EPOCH, &TimeZone::UTC),
                None,
                "{text}"
            );
        }
    }

    #[test]
    fn the_next_time_is_found_to_the_second() {
        for (text, after, expected) in [
            ("1/2 * * * * *", "2026-07-09T14:45:00.5", "2026-07-09T14:45:01"),
            ("1/2 * * * * *", "2026-07-09T14:45:59", "2026-07-09T14:46:01"),
            ("0,30 5 * * * * *", "2026-07-09T14:05:00", "2026-07-09T14:05:30"),
            ("0,30 5 * * * *", "2026-07-09T14:05:30", "2026-07-09T15:05:00"),
            ("0 0 0 13 * FRI", "2026-07-09T14:45:00", "2026-11-13T00:00:00"),
        ] {
            assert_eq!(
                parse(Syntax::Seconds, text).next(at(after), &TimeZone::UTC),
                Some(at(expected)),
                "{text}"
            );
        }
    }

    #[test]
    fn days_are_found_relative_to_their_month() {
        // August 2026 begins on a Saturday and ends on a Monday.
        for (days, expected) in [
            ("* * 7", "08-02 08-09 08-16"),
            ("? * SAT-SUN", "08-01 08-02 08-08"),
            ("L * *", "08-31 09-30 10-31"),
            ("2,L * *", "08-02 08-31 09-02"),
            ("LW * *", "08-31 09-30 10-30"),
            ("1W * *", "08-03 09-01 10-01"),
            ("15W * *", "08-14 09-15 10-15"),
            ("16w * *", "08-17 09-16 10-16"),
            ("* * FRI#2", "08-14 09-11 10-09"),
            ("* * 5L", "08-28 09-25 10-30"),
            ("* * 5-6#L", "08-28 08-29 09-25"),
            ("4 * mon", "08-03 08-04 08-10"),
            ("1-7 * +mon", "08-03 09-07 10-05"),
        ] {
            let schedule = parse(Syntax::Extended, &format!("0 3 {days}"));
            let next = |after: &Timestamp| schedule.next(*after, &TimeZone::UTC);
            let times = std::iter::successors(next(&at("2026-08-01T00:00:00")), next).take(3);
            let dates: Vec<_> = times.map(|time| time.strftime("%m-%d").to_string()).collect();
            assert_eq!(dates.join(" "), expected, "{days}");
        }
    }

    #[test]
    fn the_latest_time_is_found_after_a_long_pause() {
        for (text, expected) in [
            ("* * * * *", Some("2026-07-09T10:10:00")),
            ("*/5 3 * * *", Some("2026-07-09T03:55:00")),
            ("0 0 * * 0", Some("2026-07-05T00:00:00")),
            ("0 0 1 1 *", None),
            ("@every 7m", Some("2026-07-09T10:07:00")),
        ] {
            let schedule = parse(Syntax::Kubernetes, text);
            let latest =
                schedule.latest(at("2026-07-02T10:00:00"), at("2026-07-09T10:10:30"), &TimeZone::UTC);
            assert_eq!(latest, expected.map(at), "{text}");
        }
    }

    #[test]
    fn a_schedule_follows_a_clock_that_is_set() {
        let hourly = parse(Syntax::Kubernetes, "@hourly");
        let today = |time| at(&format!("2026-01-01T{time}"));
        for (now, expected) in [("00:01", "01:00"), ("02:01", "03:00"), ("23:00", "03:00")] {
            assert_eq!(
                hourly.due(Some(today("03:00")), today(now), &TimeZone::UTC),
                Some(today(expected)),
                "{now}"
            );
        }
    }
}
