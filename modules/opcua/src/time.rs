//! OPC UA's times, which count 100 ns since the year 1601, and the layouts in which Telegraf writes them. Pure.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::date;
use opcua_types::DateTime;

const TICKS_BEFORE_1970: i64 = 11_644_473_600 * 10_000_000;
const TICKS_PER_SECOND: i64 = 10_000_000;

/// The time since 1970. Servers send the smallest or the largest time when they have none.
pub fn unix(ticks: i64) -> Option<Duration> {
    if ticks >= DateTime::endtimes_ticks() {
        return None;
    }
    let ticks = u64::try_from(ticks.checked_sub(TICKS_BEFORE_1970)?).ok()?;
    Some(Duration::new(ticks / 10_000_000, (ticks % 10_000_000) as u32 * 100))
}

/// Writes a time by a layout of Go, such as `2006-01-02 15:04:05.000`.
pub fn format(ticks: i64, layout: &str) -> Result<String, jiff::Error> {
    let ticks = ticks.clamp(0, DateTime::endtimes_ticks());
    let since = SignedDuration::new(ticks / TICKS_PER_SECOND, (ticks % TICKS_PER_SECOND) as i32 * 100);
    sampan_telegraf::layout::format(date(1601, 1, 1).at(0, 0, 0, 0).checked_add(since)?, layout)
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
            ("Monday January 2 002 1 4 5 03 pm -07 Z07", "Saturday March 7 066 3 5 9 02 pm +00 Z"),
        ] {
            assert_eq!(format(ticks, layout).unwrap(), expected);
        }
        assert_eq!(format(i64::MIN, "2006 06 05.999").unwrap(), "1601 01 00");
        assert_eq!(format(i64::MAX, "2006").unwrap(), "9999");
    }

    #[test]
    fn the_extremes_are_no_times() {
        assert_eq!([0, i64::MIN, i64::MAX].map(unix), [None; 3]);
        assert_eq!(unix(TICKS_BEFORE_1970 + 15_000_000), Some(Duration::from_millis(1500)));
    }
}
