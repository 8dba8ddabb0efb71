//! The usage of this process, from `/proc`.

use crate::bounded;
use crate::process::Usage;

/// The unit of times in `/proc` (`USER_HZ`), which is the same on all supported architectures.
const TICKS_PER_SECOND: f64 = 100.0;

pub(super) fn process_usage() -> Usage {
    let read = |path: &str| bounded::read_small_string(path).unwrap_or_default();
    parse(&read("/proc/self/stat"), &read("/proc/self/status"), &read("/proc/stat"))
}

fn parse(stat: &str, status: &str, machine: &str) -> Usage {
    // The second field is the program's name in parentheses, which may contain anything.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let seconds = |field: usize| {
        let ticks: f64 = fields.split_whitespace().nth(field - 3)?.parse().ok()?;
        Some(ticks / TICKS_PER_SECOND)
    };
    let sum = |a: Option<f64>, b: Option<f64>| Some(a? + b?);
    Usage {
        cpu_seconds: sum(seconds(14), seconds(15)),
        resident_bytes: number(status, "VmRSS:").map(|kib| kib * 1024.0),
        start_seconds: sum(number(machine, "btime"), seconds(22)),
    }
}

/// The number after `key` at the beginning of a line.
fn number(text: &str, key: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_files_are_parsed() {
        let stat = "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 150 25 0 0 20 0 4 0 250 1000 10";
        let expected =
            Usage { cpu_seconds: Some(1.75), resident_bytes: Some(2048.0), start_seconds: Some(1002.5) };
        assert_eq!(parse(stat, "VmHWM:\t 9 kB\nVmRSS:\t 2 kB\n", "cpu 1\nbtime 1000\n"), expected);
        assert_eq!(parse("", "", ""), Usage::default());
    }
}
