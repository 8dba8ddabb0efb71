//! The values that the fields of an expression allow, and the search for the next time that has them all.

use jiff::civil::{Date, Weekday};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

const MINUTE: SignedDuration = SignedDuration::from_mins(1);
/// How far ahead a match is looked for: `0 0 30 2 *` never comes.
const HORIZON: SignedDuration = SignedDuration::from_hours(24 * 366 * 5);

/// The numbers have a bit for each value that matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Calendar {
    pub seconds: u64,
    pub minutes: u64,
    pub hours: u64,
    pub days: u64,
    pub months: u64,
    pub weekdays: u64,
    pub relative_days: Vec<RelativeDay>,
    pub relative_weekdays: Vec<RelativeDay>,
    /// Whether both a day of the month and a day of the week must match, or only one of them.
    pub needs_both_days: bool,
}

/// A day that is given relative to its month.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelativeDay {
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

impl Calendar {
    pub(crate) fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let end = after.checked_add(HORIZON).ok()?;
        let next_minute = Timestamp::from_second((after.as_second().div_euclid(60) + 1) * 60).ok()?;
        let mut seconds = (0..60).filter(|second| has(self.seconds, *second));
        let first_second = seconds.clone().next()?;

        // The minute that contains `after` may have a second left.
        if let Some(second) = seconds.find(|second| i64::from(*second) > after.as_second().rem_euclid(60))
            && let Ok(this_minute) = next_minute.checked_sub(MINUTE)
            && self.first_minute(this_minute, next_minute, zone).is_some()
        {
            return this_minute.checked_add(SignedDuration::from_secs(second.into())).ok();
        }
        let minute = self.first_minute(next_minute, end, zone)?;
        minute.checked_add(SignedDuration::from_secs(first_second.into())).ok()
    }

    /// The first minute that matches, from `at` on and before `end`.
    fn first_minute(&self, mut at: Timestamp, end: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        if self.minutes == 0 {
            // The field `,` is valid and has no value. The loop would try every minute of five years.
            return None;
        }
        let midnight = |date: Date| zone.to_timestamp(date.at(0, 0, 0, 0)).ok();
        while at < end {
            let local = zone.to_datetime(at);
            let date = local.date();
            let next_minute = at.checked_add(MINUTE).ok()?;
            // Where the clock is set back over midnight, tomorrow may have begun once already: hence the `max`.
            at = if !has(self.months, local.month()) {
                midnight(date.last_of_month().tomorrow().ok()?)?.max(next_minute)
            } else if !self.has_day(date) {
                midnight(date.tomorrow().ok()?)?.max(next_minute)
            } else if !has(self.hours, local.hour()) {
                at.checked_add(SignedDuration::from_mins(60 - i64::from(local.minute()))).ok()?
            } else if !has(self.minutes, local.minute()) {
                next_minute
            } else {
                return Some(at);
            };
        }
        None
    }

    fn has_day(&self, date: Date) -> bool {
        let is_any = |days: &[RelativeDay]| days.iter().any(|day| day.is(date));
        let day = has(self.days, date.day()) || is_any(&self.relative_days);
        let weekday = has_weekday(self.weekdays, date) || is_any(&self.relative_weekdays);
        if self.needs_both_days { day && weekday } else { day || weekday }
    }
}

impl RelativeDay {
    fn is(self, date: Date) -> bool {
        let day = date.day();
        let last = date.days_in_month();
        match self {
            Self::Last => day == last,
            Self::WorkdayNear(near) => workday_near(date, near) == Some(day),
            Self::LastWorkday => workday_near(date, last) == Some(day),
            Self::Nth { weekdays, nth } => has_weekday(weekdays, date) && (day + 6) / 7 == nth,
            Self::LastOf { weekdays } => has_weekday(weekdays, date) && day + 7 > last,
        }
    }
}

fn workday_near(month: Date, day: i8) -> Option<i8> {
    Some(match Date::new(month.year(), month.month(), day).ok()?.weekday() {
        Weekday::Saturday if day == 1 => 3,
        Weekday::Saturday => day - 1,
        Weekday::Sunday if day == month.days_in_month() => day - 2,
        Weekday::Sunday => day + 1,
        _ => day,
    })
}

fn has_weekday(bits: u64, date: Date) -> bool {
    has(bits, date.weekday().to_sunday_zero_offset())
}

/// `value` is a part of a date or a time, so it is from 0 to 59.
fn has(bits: u64, value: i8) -> bool {
    bits >> value & 1 == 1
}
