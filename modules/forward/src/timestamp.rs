//! Telegraf's `timestamp_format`: a number since 1970, or a layout of Go in a time zone. Pure.

use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use sampan_telegraf::layout;

/// A line for each zone, with its name and its POSIX rule.
const ZONES: &str = include_str!(concat!(env!("OUT_DIR"), "/zones"));
const SECOND: i128 = 1_000_000_000;
const UNITS: [(&str, i128); 4] =
    [("unix", SECOND), ("unix_ms", 1_000_000), ("unix_us", 1_000), ("unix_ns", 1)];
const NAMED_LAYOUTS: [(&str, &str); 6] = [
    ("RFC3339", "2006-01-02T15:04:05Z07:00"),
    ("RFC3339Nano", "2006-01-02T15:04:05Z07:00"),
    ("RFC1123Z", "Mon, 02 Jan 2006 15:04:05 -0700"),
    ("RFC822Z", "02 Jan 06 15:04 -0700"),
    ("RubyDate", "Mon Jan 02 15:04:05 -0700 2006"),
    ("ANSIC", "Mon Jan _2 15:04:05 2006"),
];

pub enum Format {
    /// With the nanoseconds in its unit.
    Unix(i128),
    /// The zone is that of a timestamp without an offset.
    Layout { pattern: String, zone: TimeZone },
}

impl Format {
    /// The format with this name or layout, if it is supported.
    pub fn new(format: &str, zone: TimeZone) -> Option<Self> {
        if let Some((_, unit)) = UNITS.iter().find(|(name, _)| *name == format) {
            return Some(Self::Unix(*unit));
        }
        let named = NAMED_LAYOUTS.iter().find(|(name, _)| name.eq_ignore_ascii_case(format));
        let pattern = layout::pattern(named.map_or(format, |(_, layout)| layout))?;
        Some(Self::Layout { pattern, zone })
    }

    /// The nanoseconds since 1970.
    pub fn parse(&self, text: &str) -> Option<i64> {
        let time = match self {
            Self::Unix(unit) => billionths(text)?.checked_mul(*unit)? / SECOND,
            Self::Layout { pattern, zone } => by_pattern(text, pattern, zone)?,
        };
        time.try_into().ok()
    }
}

/// The zone with a name such as `Europe/Berlin`.
pub fn zone(name: &str) -> Option<TimeZone> {
    let mut zones = ZONES.lines().filter_map(|line| line.split_once(' '));
    let (_, rule) = zones.find(|(own, _)| own.eq_ignore_ascii_case(name))?;
    TimeZone::posix(rule).ok()
}

fn by_pattern(text: &str, pattern: &str, zone: &TimeZone) -> Option<i128> {
    // The directives take neither a decimal comma nor `Z` for an offset.
    let text = text.replace(',', ".");
    let pattern = pattern.replace(',', ".");
    let (parts, offset) = match strtime::parse(&pattern, &text) {
        Ok(parts) => (parts.to_datetime(), parts.offset()),
        Err(_) => {
            let pattern = pattern.replace("%:z", "Z").replace("%z", "Z");
            (strtime::parse(pattern, text).ok()?.to_datetime(), Some(Offset::UTC))
        }
    };
    let time = match offset {
        Some(offset) => offset.to_timestamp(parts.ok()?),
        None => zone.to_timestamp(parts.ok()?),
    };
    Some(time.ok()?.as_nanosecond())
}

/// A decimal number times 10^9. As a float, it would lose its last digits.
fn billionths(text: &str) -> Option<i128> {
    let mut text = text.replace(',', ".");
    if text.contains(['e', 'E']) {
        text = text.parse::<f64>().ok()?.to_string();
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    if !whole.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }
    format!("{whole}{fraction:0<9.9}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-28T08:15:00Z.
    const TIME: i64 = 1_798_445_700_000_000_000;

    fn format(name: &str) -> Option<Format> {
        Format::new(name, zone("Europe/Berlin").unwrap())
    }

    #[test]
    fn a_timestamp_is_read_by_its_format_and_in_its_zone() {
        for (name, text, later) in [
            ("unix", "1798445700.000000001", 1),
            ("unix", "1.7984457e9", 0),
            ("unix_ms", "1798445700001,5", 1_500_000),
            ("unix_ns", "1798445700000000001", 1),
            ("rfc3339", "2026-12-28T08:15:00.25Z", 250_000_000),
            ("RFC3339Nano", "2026-12-28T07:45:00-00:30", 0),
            ("RFC1123Z", "Mon, 28 Dec 2026 10:15:00 +0200", 0),
            ("ANSIC", "Mon Dec 28 09:15:00 2026", 0),
            ("2006-01-02T15:04:05", "2026-12-28T09:15:00", 0),
            ("2006-01-02T15:04:05", "2026-06-28T10:15:00", -183 * 86_400_000_000_000),
            ("2006-01-02 15:04:05,000Z", "2026-12-28 09:15:00,001Z", 1_000_000),
            ("20060102150405", "20261228091500", 0),
            ("02.01.06 15:04", "28.12.26 09:15", 0),
            ("1/2/2006 3:04:05 PM", "12/28/2026 9:15:00 AM", 0),
        ] {
            assert_eq!(format(name).unwrap().parse(text), Some(TIME + later), "{name}");
        }
    }

    #[test]
    fn what_does_not_fit_its_format_or_64_bits_is_no_timestamp() {
        for (name, text) in [
            ("unix", ""),
            ("unix", "1798445700000"),
            ("unix", "1e300"),
            ("RFC3339", "2026-12-28T08:15:00"),
            ("RFC3339", "2026-02-30T08:15:00Z"),
            ("RFC3339", "9999-12-31T23:59:59-23:00"),
        ] {
            assert_eq!(format(name).unwrap().parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_format_without_a_date_or_with_an_abbreviation_is_not_supported() {
        for name in ["RFC1123", "Stamp", "15:04:05", "2006-01-02 15:04 MST", "timestamp_tz", "yyyy-MM-dd"] {
            assert!(format(name).is_none(), "{name}");
        }
    }

    #[test]
    fn every_zone_has_a_rule() {
        for (name, _) in ZONES.lines().filter_map(|line| line.split_once(' ')) {
            assert!(zone(name).is_some(), "{name}");
        }
        assert!(zone("Local").is_none());
    }
}
