//! The month of a data plan, and when the next one begins. Pure: the date comes in as data, and may be wrong or unknown.
//!
//! A wrong date must neither renew the allowance at each start nor withhold it for years. So a date that goes back never
//! clears the count, and a return to the month that was left restores that month's count.

use std::time::Duration;

use jiff::ToSpan as _;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::usage::{Usage, Use};

const DAY: Duration = Duration::from_secs(86_400);
/// Without a date, a month ends after so much running time.
const LONGEST_MONTH: Duration = Duration::from_secs(31 * 86_400);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Month {
    /// Its first day and the reset day that determined it; `None` until a date is known.
    begins: Option<(Date, i8)>,
    used: Usage,
    /// The bytes since the change to this month, and the running time. `used` may have taken over more.
    since_change: Usage,
    running: Duration,
    /// The month before that change.
    left: Option<(Date, Usage)>,
}

/// The reset in the calendar month of `date`. A month that is too short has it on its last day.
fn reset_in(date: Date, reset_day: i8) -> Date {
    Date::new(date.year(), date.month(), reset_day.clamp(1, date.days_in_month())).unwrap_or(date)
}

/// The first day of the month that includes `today`.
fn first_day(today: Date, reset_day: i8) -> Date {
    let reset = reset_in(today, reset_day);
    if reset <= today { reset } else { reset_in(today.saturating_sub(1.month()), reset_day) }
}

impl Month {
    pub(crate) fn used(&self) -> &Usage {
        &self.used
    }

    pub(crate) fn begins(&self) -> Option<Date> {
        self.begins.map(|(date, _)| date)
    }

    /// The first day of the next month.
    pub(crate) fn resets(&self) -> Option<Date> {
        self.begins.map(|(date, reset_day)| reset_in(date.saturating_add(1.month()), reset_day))
    }

    pub(crate) fn record(&mut self, used_by: Use, bytes: u64) {
        self.used.add(used_by, bytes);
        self.since_change.add(used_by, bytes);
    }

    /// Lets `elapsed` of running time pass. `today` is `None` while no clock can be trusted.
    pub(crate) fn advance(&mut self, elapsed: Duration, today: Option<Date>, reset_day: i8) {
        self.running = self.running.saturating_add(elapsed);
        let Some(today) = today else {
            if self.running >= LONGEST_MONTH {
                let begins = self.resets().zip(self.begins.map(|(_, day)| day));
                *self = Self { begins, ..Self::default() };
            }
            return;
        };
        let first = first_day(today, reset_day);
        match self.begins {
            Some((begins, day)) if day == reset_day && begins == first => {}
            Some((begins, day)) if day == reset_day => self.change(begins, (first, day)),
            // The month may have ended by its own day before another day was set.
            Some((begins, day)) if first_day(today, day) > begins => {
                *self = Self { begins: Some((first, reset_day)), ..Self::default() };
            }
            _ => (self.begins, self.left) = (Some((first, reset_day)), None),
        }
    }

    fn change(&mut self, from: Date, (to, reset_day): (Date, i8)) {
        let used = match self.left.take() {
            Some((left, mut used)) if left == to => {
                // After a longer time it is unknown to which month the bytes belong.
                if self.running < DAY || to < from {
                    used.add_all(&self.since_change);
                }
                used
            }
            _ if to < from => self.used.clone(),
            _ => Usage::default(),
        };
        let left = Some((from, std::mem::take(&mut self.used)));
        *self = Self { begins: Some((to, reset_day)), used, left, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn date(text: &str) -> Date {
        text.parse().unwrap()
    }

    /// Each step is a date (empty: unknown), the hours that pass before it, and the bytes that are used then. Returns the
    /// count after each.
    fn counts(steps: &[(&str, u32, u64)]) -> Vec<u64> {
        let mut month = Month::default();
        let step = |&(today, hours, bytes): &(&str, u32, u64)| {
            month.advance(DAY / 24 * hours, today.parse().ok(), 1);
            month.record(Use::Link, bytes);
            // A restart changes nothing.
            month = serde_json::from_str(&serde_json::to_string(&month).unwrap()).unwrap();
            month.used().total()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn a_month_begins_on_the_reset_day_or_on_the_last_day_of_a_shorter_month() {
        for (today, day, begins, resets) in [
            ("2027-03-14", 15, "2027-02-15", "2027-03-15"),
            ("2027-03-15", 15, "2027-03-15", "2027-04-15"),
            ("2027-01-02", 31, "2026-12-31", "2027-01-31"),
            ("2027-02-27", 31, "2027-01-31", "2027-02-28"),
            ("2027-03-30", 31, "2027-02-28", "2027-03-31"),
        ] {
            let mut month = Month::default();
            month.advance(Duration::ZERO, Some(date(today)), day);
            assert_eq!((month.begins(), month.resets()), (Some(date(begins)), Some(date(resets))), "{today}");
        }
    }

    #[test]
    fn the_count_begins_anew_with_each_month_and_keeps_what_came_before_the_first_date() {
        let steps = [("", 0, 5), ("2027-01-31", 1, 5), ("2027-02-01", 24, 1), ("2027-04-09", 0, 2)];
        assert_eq!(counts(&steps), [5, 10, 1, 2]);
    }

    #[test]
    fn a_wrong_date_neither_renews_the_allowance_for_good_nor_withholds_it() {
        // The clock jumps ahead and is corrected; the next month begins in time.
        let ahead =
            [("2027-01-10", 0, 50), ("2036-06-01", 0, 3), ("2027-01-12", 48, 0), ("2027-02-01", 480, 0)];
        assert_eq!(counts(&ahead), [50, 3, 53, 0]);
        // A board starts with a stale date at each boot.
        let stale = [("2027-05-10", 0, 50), ("2027-01-01", 0, 1), ("2027-05-10", 0, 1), ("2027-01-01", 1, 1)];
        assert_eq!(counts(&stale), [50, 51, 52, 53]);
        // The stale date is just before the reset.
        let near = [("2027-01-31", 0, 90), ("2027-02-01", 1, 5), ("2027-01-31", 0, 1), ("2027-02-01", 0, 0)];
        assert_eq!(counts(&near), [90, 5, 96, 6]);
    }

    #[test]
    fn without_a_date_a_month_ends_after_31_days_of_running() {
        let steps = [("2027-01-10", 0, 50), ("", 743, 1), ("", 1, 2), ("2027-02-11", 0, 0)];
        assert_eq!(counts(&steps), [50, 51, 2, 2]);
    }

    #[test]
    fn another_reset_day_keeps_the_count_of_a_month_that_has_not_ended() {
        for (today, begins, kept) in [("2027-01-20", "2027-01-15", 50), ("2027-02-20", "2027-02-15", 0)] {
            let mut month = Month::default();
            month.advance(Duration::ZERO, Some(date("2027-01-20")), 1);
            month.record(Use::Api, 50);
            month.advance(Duration::ZERO, Some(date(today)), 15);
            assert_eq!((month.begins(), month.used().total()), (Some(date(begins)), kept));
        }
    }
}
