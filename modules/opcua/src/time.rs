//! OPC UA's times, which count 100 ns since the year 1601, and the layouts in which Telegraf writes them. Pure.

use std::time::Duration;

use chrono::{Datelike as _, NaiveDateTime, Timelike as _};
use opcua_types::DateTime;

const TICKS_BEFORE_1970: i64 = 11_644_473_600 * 10_000_000;
const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
/// The parts of Go's layouts, each before its own beginnings.
const PARTS: [&str; 29] = [
    "January", "Jan", "Monday", "Mon", "MST", "2006", "002", "01", "02", "03", "04", "05", "06", "15",
    "_2006", "_2", "1", "2", "3", "4", "5", "PM", "pm", "-07:00", "-0700", "-07", "Z07:00", "Z0700", "Z07",
];

/// The time since 1970. Servers send the smallest or the largest time when they have none.
pub fn unix(ticks: i64) -> Option<Duration> {
    if ticks >= DateTime::endtimes_ticks() {
        return None;
    }
    let ticks = u64::try_from(ticks.checked_sub(TICKS_BEFORE_1970)?).ok()?;
    Some(Duration::new(ticks / 10_000_000, (ticks % 10_000_000) as u32 * 100))
}

/// Writes a time by a layout of Go, such as `2006-01-02 15:04:05.000`.
pub fn format(ticks: i64, mut layout: &str) -> String {
    let time = DateTime::from(ticks.clamp(0, DateTime::endtimes_ticks())).as_chrono();
    let mut text = String::new();
    while !layout.is_empty() {
        if let Some((part, rest)) = PARTS.iter().find_map(|part| Some((part, layout.strip_prefix(part)?))) {
            text.push_str(&expand(part, &time.naive_utc()));
            layout = rest;
        } else if let Some((rest, digits)) = fraction(layout, time.timestamp_subsec_nanos()) {
            text.push_str(&digits);
            layout = rest;
        } else {
            let mut characters = layout.chars();
            text.extend(characters.next());
            layout = characters.as_str();
        }
    }
    text
}

/// What a part of a layout stands for. All times are in UTC.
fn expand(part: &str, time: &NaiveDateTime) -> String {
    let name = |names: &[&str], index: u32| {
        let name = names.get(index as usize).copied().unwrap_or_default();
        // The short forms have three letters.
        name.get(..if part.len() == 3 { 3 } else { name.len() }).unwrap_or(name).to_owned()
    };
    let (is_afternoon, hour) = time.hour12();
    let number = match part {
        "January" | "Jan" => return name(&MONTHS, time.month0()),
        "Monday" | "Mon" => return name(&WEEKDAYS, time.weekday().num_days_from_monday()),
        "MST" => return "UTC".into(),
        "PM" => return if is_afternoon { "PM" } else { "AM" }.into(),
        "pm" => return if is_afternoon { "pm" } else { "am" }.into(),
        "-07:00" | "-0700" | "-07" => return part.replace("-07", "+00"),
        "_2006" => return format!("_{}", time.year()),
        "_2" => return format!("{:2}", time.day()),
        "2006" => time.year() as u32,
        "06" => time.year() as u32 % 100,
        "01" | "1" => time.month(),
        "02" | "2" => time.day(),
        "002" => time.ordinal(),
        "15" => time.hour(),
        "03" | "3" => hour,
        "04" | "4" => time.minute(),
        "05" | "5" => time.second(),
        _ => return "Z".into(),
    };
    format!("{number:0width$}", width = part.len())
}

/// If the layout begins with a fraction such as `.000` or `.999`: the rest of it, and that fraction of the second.
fn fraction(layout: &str, nanoseconds: u32) -> Option<(&str, String)> {
    let separator = layout.chars().next().filter(|first| ".,".contains(*first))?;
    let pattern = layout.strip_prefix(separator)?;
    let digit = pattern.chars().next().filter(|digit| "09".contains(*digit))?;
    let rest = pattern.trim_start_matches(digit);
    if rest.starts_with(|next: char| next.is_ascii_digit()) {
        return None;
    }
    let mut text = format!("{separator}{nanoseconds:09}");
    text.truncate(1 + pattern.len() - rest.len());
    if digit == '9' {
        text.truncate(text.trim_end_matches('0').trim_end_matches(separator).len());
    }
    Some((rest, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_by_gos_layouts() {
        let ticks = DateTime::ymd_hms_nano(2026, 3, 7, 14, 5, 9, 120_000_000).ticks();
        for (layout, expected) in [
            ("2006-01-02T15:04:05.999999999Z07:00", "2026-03-07T14:05:09.12Z"),
            ("02.01.2006 15:04:05,000 -0700", "07.03.2026 14:05:09,120 +0000"),
            ("Mon Jan _2 3:04PM MST %", "Sat Mar  7 2:05PM UTC %"),
        ] {
            assert_eq!(format(ticks, layout), expected);
        }
        assert_eq!(format(i64::MIN, "2006 05.999"), "1601 00");
        assert_eq!(format(i64::MAX, "2006"), "9999");
    }

    #[test]
    fn the_extremes_are_no_times() {
        assert_eq!([0, i64::MIN, i64::MAX].map(unix), [None; 3]);
        assert_eq!(unix(TICKS_BEFORE_1970 + 15_000_000), Some(Duration::from_millis(1500)));
    }
}
