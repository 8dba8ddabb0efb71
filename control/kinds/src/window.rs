//! Maintenance windows, with the fields of the `window` of k3s' upgrade plans. Pure.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

const DAYS: [&str; 7] = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// The times at which an update may begin. The default is open at all times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Window {
    /// The days on which it opens: `monday`, `mon` or `mo`. Empty: every day.
    pub days: Vec<String>,
    /// When it opens: `22:00`, `22:00:30` or `10pm`. Empty: at midnight.
    pub start_time: String,
    /// When it closes; on the next day if that is not after the start. Empty: at midnight.
    pub end_time: String,
    /// The name of a time zone in the IANA database. Empty: UTC.
    pub time_zone: String,
}

/// A field of a window has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid window.{field} {value:?}: expected {expected}")]
pub struct WindowError {
    /// The field's name.
    pub field: &'static str,
    /// Its value.
    pub value: String,
    /// What a valid value looks like.
    pub expected: &'static str,
}

impl Window {
    /// The window at a site with this time zone. One that is always open needs none.
    #[must_use]
    pub fn in_zone(&self, zone: Option<&str>) -> Self {
        let is_limited = !(self.days.is_empty() && self.start_time.is_empty() && self.end_time.is_empty());
        let time_zone = zone.filter(|_| is_limited).unwrap_or(&self.time_zone).to_owned();
        Self { time_zone, ..self.clone() }
    }

    /// When the window opens next; `None` if it is open at `now`.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn next_opening(&self, now: Timestamp) -> Result<Option<Timestamp>, WindowError> {
        let invalid = |field, value: &str, expected| WindowError { field, value: value.to_owned(), expected };
        let zone = match self.time_zone.as_str() {
            "" => TimeZone::UTC,
            name => sampan_api::cron::time_zone(name)
                .ok_or_else(|| invalid("timeZone", name, "a name such as Europe/Vienna"))?,
        };
        let time =
            |field, text: &str| time_of_day(text).ok_or_else(|| invalid(field, text, "a time such as 22:00"));
        let (start, end) = (time("startTime", &self.start_time)?, time("endTime", &self.end_time)?);
        let mut days = Vec::new();
        for day in &self.days {
            days.push(weekday(day).ok_or_else(|| invalid("days", day, "a day such as monday"))?);
        }
        let at = |date: Date, time: Time| zone.to_timestamp(date.to_datetime(time)).ok();
        let span = |date: Date| {
            let last = if end > start { date } else { date.tomorrow().ok()? };
            Some((at(date, start)?, at(last, end)?))
        };
        // Yesterday's window may still be open. A change of the clocks may swallow a whole window.
        let dates =
            std::iter::successors(zone.to_datetime(now).date().yesterday().ok(), |date| date.tomorrow().ok());
        let next = dates
            .take(16)
            .filter(|date| days.is_empty() || days.contains(&date.weekday().to_sunday_zero_offset()))
            .filter_map(span)
            .find(|(opens, closes)| opens < closes && now < *closes);
        Ok(next.map(|(opens, _)| opens).filter(|opens| now < *opens))
    }

    /// How long to sleep before looking at the clock again. It may be set in the meantime.
    #[must_use]
    pub fn pause(now: Timestamp, opens: Timestamp) -> Duration {
        now.duration_until(opens).unsigned_abs().min(Duration::from_secs(60))
    }
}

/// The number of a day, from 0 for Sunday.
fn weekday(text: &str) -> Option<i8> {
    let text = text.to_ascii_lowercase();
    DAYS.iter().position(|day| text.len() >= 2 && day.starts_with(&text))?.try_into().ok()
}

fn time_of_day(text: &str) -> Option<Time> {
    let text = text.trim().to_ascii_lowercase();
    if text.is_empty() || text == "24:00" {
        return Some(Time::midnight());
    }
    let (digits, half) = match (text.strip_suffix("am"), text.strip_suffix("pm")) {
        (Some(digits), _) => (digits, Some(0)),
        (_, Some(digits)) => (digits, Some(12)),
        _ => (text.as_str(), None),
    };
    let parts: Vec<i8> = digits.trim().split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let (hour, minute, second) = match *parts.as_slice() {
        [hour] => (hour, 0, 0),
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let hour = match half {
        Some(half) if (1..=12).contains(&hour) => hour % 12 + half,
        Some(_) => return None,
        None => hour,
    };
    Time::new(hour, minute, second, 0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(days: &[&str], start: &str, end: &str, zone: &str) -> Window {
        let days = days.iter().map(ToString::to_string).collect();
        Window { days, start_time: start.into(), end_time: end.into(), time_zone: zone.into() }
    }

    #[test]
    fn a_window_is_open_or_names_its_next_opening() {
        // 1 June 2026 is a Monday.
        for (window, now, opens) in [
            (Window::default(), "06-01T00:00", None),
            (window(&[], "02:00", "04:00", ""), "06-01T01:59", Some("06-01T02:00")),
            (window(&[], "02:00", "04:00", ""), "06-01T02:00", None),
            (window(&[], "02:00", "04:00", ""), "06-01T04:00", Some("06-02T02:00")),
            (window(&["Sun"], "10pm", "2am", ""), "06-01T01:00", None),
            (window(&["su"], "22:00", "02:00", ""), "06-01T23:00", Some("06-07T22:00")),
            (window(&["tuesday"], "", "", "Europe/Vienna"), "06-01T12:00", Some("06-01T22:00")),
            // Vienna's clocks skip this hour on 29 March.
            (window(&["sun"], "02:00", "03:00", "Europe/Vienna"), "03-28T12:00", Some("04-05T00:00")),
        ] {
            let at = |text: &str| format!("2026-{text}:00Z").parse::<Timestamp>().unwrap();
            assert_eq!(window.next_opening(at(now)), Ok(opens.map(at)), "{window:?} at {now}");
        }
    }

    #[test]
    fn an_invalid_field_is_named() {
        for (window, field) in [
            (window(&["s"], "", "", ""), "days"),
            (window(&[], "25:00", "", ""), "startTime"),
            (window(&[], "", "13pm", ""), "endTime"),
            (window(&[], "", "", "Mars/Olympus"), "timeZone"),
        ] {
            assert_eq!(window.next_opening(Timestamp::UNIX_EPOCH).unwrap_err().field, field);
        }
    }
}
