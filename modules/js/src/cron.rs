//! Schedules in the syntax of the node's `SAMPAN_CRON`, in UTC and Unix seconds. The node's parser
//! (`control/api/src/cron`) needs a library of time zones, which is too large for this module.

const DAY: u64 = 86_400;
/// How far ahead a match is looked for: `0 0 30 2 *` never comes.
const HORIZON_DAYS: u64 = 5 * 366;
const MONTHS: &[&str] =
    &["", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

#[derive(Clone, Debug)]
pub enum Schedule {
    Every(u64),
    Calendar(Calendar),
}

/// The numbers have a bit for each value that matches.
#[derive(Clone, Debug)]
pub struct Calendar {
    seconds: u64,
    minutes: u64,
    hours: u64,
    months: u64,
    days: Vec<Day>,
    weekdays: Vec<Day>,
    /// Whether a day of the month and one of the week must match, or only one of them.
    needs_both: bool,
}

#[derive(Clone, Copy, Debug)]
enum Day {
    OfMonth(u64),
    /// `L`.
    Last,
    /// `15W`, or `LW` without a number.
    WorkdayNear(Option<u64>),
    OfWeek(u64),
    /// `5#2`.
    Nth(u64, u64),
    /// `5L`.
    LastOf(u64),
}

struct Date {
    month: u64,
    day: u64,
    /// 0 is Sunday.
    weekday: u64,
    days_in_month: u64,
}

impl Schedule {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        if let Some(pause) = text.strip_prefix("@every ") {
            let pause =
                humantime::parse_duration(pause).map_err(|_| format!("invalid duration \"{pause}\""))?;
            return Ok(Self::Every(pause.as_secs().max(1)));
        }
        let text = match text.as_str() {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            other => other,
        };
        let (fields, needs_both) = match *text.split_ascii_whitespace().collect::<Vec<_>>() {
            [m, h, days, months, weekdays] => {
                let is_open =
                    weekdays.starts_with('+') || [days, weekdays].iter().any(|day| matches!(*day, "*" | "?"));
                (["0", m, h, days, months, weekdays], is_open)
            }
            [s, m, h, days, months, weekdays] | [s, m, h, days, months, weekdays, "*"] => {
                ([s, m, h, days, months, weekdays], true)
            }
            _ => return Err("expected 5 or 6 fields, @hourly or @every DURATION".into()),
        };
        let [seconds, minutes, hours, days, months, weekdays] = fields;
        Ok(Self::Calendar(Calendar {
            seconds: field(seconds, 0, 59, &[])?,
            minutes: field(minutes, 0, 59, &[])?,
            hours: field(hours, 0, 23, &[])?,
            months: field(months, 1, 12, MONTHS)?,
            days: parse_days(days, parse_day)?,
            weekdays: parse_days(weekdays.trim_start_matches('+'), parse_weekday)?,
            needs_both,
        }))
    }

    /// The first time after `after`; nothing if there is none within five years.
    pub fn next(&self, after: u64) -> Option<u64> {
        match self {
            Self::Every(pause) => after.checked_add(*pause),
            Self::Calendar(calendar) => calendar.next(after),
        }
    }

    /// The time of the next call, given the one that was expected so far. After the clock was set back, the schedule's
    /// next time comes before that.
    pub fn due(&self, expected: Option<u64>, now: u64) -> Option<u64> {
        expected.into_iter().chain(self.next(now)).min()
    }
}

impl Calendar {
    fn next(&self, after: u64) -> Option<u64> {
        let mut at = after + 1;
        while at < after + HORIZON_DAYS * DAY {
            let step = if !self.has_date(&Date::new(at / DAY)) {
                DAY
            } else if !has(self.hours, at / 3600 % 24) {
                3600
            } else if !has(self.minutes, at / 60 % 60) {
                60
            } else if !has(self.seconds, at % 60) {
                1
            } else {
                return Some(at);
            };
            at += step - at % step;
        }
        None
    }

    fn has_date(&self, date: &Date) -> bool {
        let [day, weekday] = [&self.days, &self.weekdays].map(|days| days.iter().any(|day| day.is(date)));
        has(self.months, date.month) && if self.needs_both { day && weekday } else { day || weekday }
    }
}

impl Day {
    fn is(self, date: &Date) -> bool {
        let Date { day, weekday, days_in_month: last, .. } = *date;
        match self {
            Self::OfMonth(days) => has(days, day),
            Self::Last => day == last,
            Self::WorkdayNear(near) => {
                let near = near.unwrap_or(last);
                let workday = match (weekday + 35 + near - day) % 7 {
                    6 if near == 1 => 3,
                    6 => near - 1,
                    0 if near == last => near - 2,
                    0 => near + 1,
                    _ => near,
                };
                near <= last && day == workday
            }
            Self::OfWeek(weekdays) => has(weekdays, weekday),
            Self::Nth(weekdays, nth) => has(weekdays, weekday) && day.div_ceil(7) == nth,
            Self::LastOf(weekdays) => has(weekdays, weekday) && day + 7 > last,
        }
    }
}

impl Date {
    fn new(days_since_1970: u64) -> Self {
        // The Gregorian calendar repeats after 400 years.
        let (mut rest, mut year, mut month) = (days_since_1970 % 146_097, 1970, 1);
        loop {
            let leap_day = u64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0));
            let days_in_month = if month == 2 { 28 + leap_day } else { 30 + (month + month / 8) % 2 };
            if month == 1 && rest >= 365 + leap_day {
                (rest, year) = (rest - 365 - leap_day, year + 1);
            } else if rest >= days_in_month {
                (rest, month) = (rest - days_in_month, month + 1);
            } else {
                return Self { month, day: rest + 1, weekday: (days_since_1970 + 4) % 7, days_in_month };
            }
        }
    }
}

fn has(bits: u64, value: u64) -> bool {
    bits >> value & 1 == 1
}

fn parse_days(text: &str, parse: fn(&str) -> Result<Day, String>) -> Result<Vec<Day>, String> {
    text.split(',').filter(|part| !part.is_empty()).map(parse).collect()
}

fn parse_day(text: &str) -> Result<Day, String> {
    Ok(match (text, text.strip_suffix('w').map(str::parse)) {
        ("l", _) => Day::Last,
        ("lw", _) => Day::WorkdayNear(None),
        (_, Some(Ok(day @ 1..=31))) => Day::WorkdayNear(Some(day)),
        _ => Day::OfMonth(field(text, 1, 31, &[])?),
    })
}

fn parse_weekday(text: &str) -> Result<Day, String> {
    let last = || text.strip_suffix('l').map(|days| (days, "l"));
    let (days, nth) =
        text.split_once('#').or_else(last).map_or((text, None), |(days, nth)| (days, Some(nth)));
    let bits = field(&days.replace("-sun", "-7"), 0, 7, WEEKDAYS)?;
    let weekdays = bits | bits >> 7;
    match (nth, nth.map(str::parse)) {
        (None, _) => Ok(Day::OfWeek(weekdays)),
        (Some("l"), _) => Ok(Day::LastOf(weekdays)),
        (_, Some(Ok(nth @ 1..=5))) => Ok(Day::Nth(weekdays, nth)),
        _ => Err(format!("invalid day \"{text}\": expected 1 to 5 or L after #")),
    }
}

/// A list of `5`, `1-5`, `*/2`, `3-20/5`, or `7/10`, which goes on to the end.
fn field(text: &str, low: u64, high: u64, names: &[&str]) -> Result<u64, String> {
    let number = |text: &str| match names.iter().position(|name| *name == text) {
        Some(at) => Some(at as u64),
        None => text.parse().ok(),
    };
    let range = |part: &str| {
        let (span, step) = part.split_once('/').map_or((part, None), |(span, step)| (span, Some(step)));
        let (from, to) = match span.split_once('-') {
            _ if matches!(span, "*" | "?") => (low, high),
            Some((from, to)) => (number(from)?, number(to)?),
            None => (number(span)?, if step.is_some() { high } else { number(span)? }),
        };
        let step = step.unwrap_or("1").parse().ok().filter(|step| *step > 0)?;
        let is_valid = low <= from && from <= to && to <= high;
        is_valid.then(|| (from..=to).step_by(step).fold(0, |bits, value| bits | 1_u64 << value))
    };
    let bits =
        text.split(',').filter(|part| !part.is_empty()).try_fold(0, |bits, part| Some(bits | range(part)?));
    bits.filter(|bits| *bits != 0)
        .ok_or_else(|| format!("invalid field \"{text}\": expected values from {low} to {high}"))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn at(time: &str) -> u64 {
        humantime::parse_rfc3339_weak(time).unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs()
    }

    #[test]
    fn the_next_time_is_the_one_that_the_node_finds() {
        for (schedule, after, expected) in [
            ("1/2 * * * * *", "2026-07-09 14:45:59", "2026-07-09 14:46:01"),
            ("0,30 5 * * * * *", "2026-07-09 14:05:30", "2026-07-09 15:05:00"),
            ("0 0 0 13 * FRI", "2026-07-09 14:45:00", "2026-11-13 00:00:00"),
            ("0 0 1 * fri", "2026-02-10 00:00:00", "2026-02-13 00:00:00"),
            ("20-35/15 * * * *", "2026-07-09 14:45:00", "2026-07-09 15:20:00"),
            ("0 0 * Feb Mon", "2026-07-09 23:35:00", "2027-02-01 00:00:00"),
            ("0 0 29 2 *", "2026-07-09 23:35:00", "2028-02-29 00:00:00"),
            ("@yearly", "2026-12-31 23:59:59", "2027-01-01 00:00:00"),
            ("@every 1h30m", "2026-02-10 00:00:01", "2026-02-10 01:30:01"),
        ] {
            assert_eq!(Schedule::parse(schedule).unwrap().next(at(after)), Some(at(expected)), "{schedule}");
        }
        assert_eq!(Schedule::parse("0 0 30 2 *").unwrap().next(0), None);
    }

    #[test]
    fn days_are_found_relative_to_their_month() {
        for (days, expected) in [
            ("* * 7", "08-02 08-09 08-16"),
            ("? * SAT-SUN", "08-01 08-02 08-08"),
            ("2,L * *", "08-02 08-31 09-02"),
            ("LW * *", "08-31 09-30 10-30"),
            ("1W * *", "08-03 09-01 10-01"),
            ("15W * *", "08-14 09-15 10-15"),
            ("16w * *", "08-17 09-16 10-16"),
            ("* * FRI#2", "08-14 09-11 10-09"),
            ("* * 5-6#L", "08-28 08-29 09-25"),
            ("1-7 * +mon", "08-03 09-07 10-05"),
        ] {
            let schedule = Schedule::parse(&format!("0 3 {days}")).unwrap();
            let times = std::iter::successors(Some(at("2026-08-01 00:00:00")), |after| schedule.next(*after));
            let date = |time| {
                humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(time)).to_string()[5..10]
                    .to_owned()
            };
            assert_eq!(times.skip(1).take(3).map(date).collect::<Vec<_>>().join(" "), expected, "{days}");
        }
    }

    #[test]
    fn invalid_expressions_are_refused() {
        for text in [
            "",
            "* * *",
            "60 * * * * *",
            "* * * * * * 2030",
            "*/0 * * * *",
            "0 3 32W * *",
            "0 3 * * 5#6",
            "@every day",
        ] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_schedule_follows_a_clock_that_is_set() {
        let hourly = Schedule::parse("@hourly").unwrap();
        assert_eq!(
            [100, 7300, 90_000].map(|now| hourly.due(Some(10_800), now)),
            [3600, 10_800, 10_800].map(Some)
        );
    }
}
