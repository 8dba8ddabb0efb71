//! The syntax for days that the schedule of backups accepts beyond a CronJob's.

use jiff::civil::{Date, Weekday};

use super::{Calendar, Schedule, ScheduleError, WEEKDAYS, five_fields, has, range, refuse};

/// A day that is given relative to its month.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RelativeDay {
    /// `L`: the last day.
    Last,
    /// `15W`: the day from Monday to Friday that is nearest to this one, in the same month.
    WorkdayNear(i8),
    /// `LW`: the last day from Monday to Friday.
    LastWorkday,
    /// `5#2`: the nth of each of these weekdays.
    Nth { weekdays: u64, nth: i8 },
    /// `5L` or `5#L`: the last of each of these weekdays.
    LastOf { weekdays: u64 },
}

impl RelativeDay {
    pub(super) fn is(self, date: Date) -> bool {
        let (day, last, weekday) = (date.day(), date.days_in_month(), date.weekday().to_sunday_zero_offset());
        match self {
            Self::Last => day == last,
            Self::WorkdayNear(near) => workday_near(date, near) == Some(day),
            Self::LastWorkday => workday_near(date, last) == Some(day),
            Self::Nth { weekdays, nth } => has(weekdays, weekday) && (day + 6) / 7 == nth,
            Self::LastOf { weekdays } => has(weekdays, weekday) && day + 7 > last,
        }
    }
}

fn workday_near(month: Date, day: i8) -> Option<i8> {
    Some(match month.with().day(day).build().ok()?.weekday() {
        Weekday::Saturday if day == 1 => 3,
        Weekday::Saturday => day - 1,
        Weekday::Sunday if day == month.days_in_month() => day - 2,
        Weekday::Sunday => day + 1,
        _ => day,
    })
}

impl Schedule {
    /// Like [`Self::parse`], in any case of letters. Also reads `L`, `15W` and `LW` as days of the month; `7` (Sunday),
    /// `5#2` and `5L` as days of the week; and a `+` before the days of the week, with which both kinds of day must match.
    pub fn parse_extended(text: &str) -> Result<Self, ScheduleError> {
        let text = text.to_ascii_lowercase();
        if text.starts_with('@') {
            return Self::parse(&text);
        }
        let [minutes, hours, days, months, weekdays] = five_fields(&text)?;
        let mut calendar = Calendar::parse([minutes, hours, "", months, ""])?;
        calendar.open =
            weekdays.starts_with('+') || [days, weekdays].iter().any(|field| matches!(*field, "*" | "?"));
        let parts = |field| str::split(field, ',').filter(|part| !part.is_empty());
        parts(days).try_for_each(|part| calendar.add_days(part))?;
        parts(weekdays.strip_prefix('+').unwrap_or(weekdays))
            .try_for_each(|part| calendar.add_weekdays(part))?;
        Ok(Self::Calendar(calendar))
    }
}

impl Calendar {
    fn add_days(&mut self, text: &str) -> Result<(), ScheduleError> {
        match (text, text.strip_suffix('w').map(str::parse)) {
            ("l", _) => self.relative_days.push(RelativeDay::Last),
            ("lw", _) => self.relative_days.push(RelativeDay::LastWorkday),
            (_, Some(Ok(day @ 1..=31))) => self.relative_days.push(RelativeDay::WorkdayNear(day)),
            _ => self.days |= range(text, 1, 31, &[])?.0,
        }
        Ok(())
    }

    fn add_weekdays(&mut self, text: &str) -> Result<(), ScheduleError> {
        let last = || text.strip_suffix('l').map(|days| (days, "l"));
        let (days, nth) =
            text.split_once('#').or_else(last).map_or((text, None), |(days, nth)| (days, Some(nth)));
        let (bits, _) = range(&days.replace("-sun", "-7"), 0, 7, WEEKDAYS)?;
        let weekdays = bits | bits >> 7;
        match (nth, nth.map(str::parse)) {
            (None, _) => self.weekdays |= weekdays,
            (Some("l"), _) => self.relative_weekdays.push(RelativeDay::LastOf { weekdays }),
            (_, Some(Ok(nth @ 1..=5))) => self.relative_weekdays.push(RelativeDay::Nth { weekdays, nth }),
            _ => return refuse(format!("expected 1 to 5 or L after #: {text}")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn days_are_found_relative_to_their_month() {
        // August 2026 begins on a Saturday and ends on a Monday.
        for (days, weekdays, expected) in [
            ("*", "7", "08-02 08-09 08-16"),
            ("?", "SAT-SUN", "08-01 08-02 08-08"),
            ("L", "*", "08-31 09-30 10-31"),
            ("2,L", "*", "08-02 08-31 09-02"),
            ("LW", "*", "08-31 09-30 10-30"),
            ("1W", "*", "08-03 09-01 10-01"),
            ("15W", "*", "08-14 09-15 10-15"),
            ("16w", "*", "08-17 09-16 10-16"),
            ("*", "FRI#2", "08-14 09-11 10-09"),
            ("*", "5L", "08-28 09-25 10-30"),
            ("*", "5-6#L", "08-28 08-29 09-25"),
            ("4", "mon", "08-03 08-04 08-10"),
            ("1-7", "+mon", "08-03 09-07 10-05"),
        ] {
            let schedule = Schedule::parse_extended(&format!("0 3 {days} * {weekdays}")).unwrap();
            let next = |after: &jiff::Timestamp| schedule.next(*after, &TimeZone::UTC);
            let times = std::iter::successors(next(&"2026-08-01T00:00:00Z".parse().unwrap()), next).take(3);
            let dates: Vec<_> = times.map(|time| time.strftime("%m-%d").to_string()).collect();
            assert_eq!(dates.join(" "), expected, "{days} {weekdays}");
        }
    }

    #[test]
    fn invalid_days_are_refused() {
        for days in ["32W * *", "W * *", "* * 8", "* * 5#6", "* * 5#", "* * L"] {
            assert!(Schedule::parse_extended(&format!("0 3 {days}")).is_err(), "{days}");
        }
    }
}
