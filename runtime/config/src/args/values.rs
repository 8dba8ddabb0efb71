//! Parses values on the command line.

use std::ops::RangeInclusive;
use std::time::Duration;

use sampan_api::duration::{InvalidDuration, parse_or, parse_or_seconds};

const YEAR: Duration = Duration::from_hours(24 * 365);

/// Why the value of an option is refused. clap prints it after the option's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidValue {
    #[error(transparent)]
    Duration(#[from] InvalidDuration),
    #[error("expected {allowed}")]
    OutOfRange { allowed: &'static str },
    #[error("{0:?} is not an octal mode such as 600")]
    FileMode(String),
    #[error("{0:?} is not a size such as 10Mi")]
    Size(String),
    #[error("{0:?} is not a size of at least 256Ki")]
    SizeLimit(String),
    #[error("invalid claim {0:?}: expected CLAIM=VALUE")]
    Claim(String),
    #[error("expected now, a date, or a time such as 2026-03-01T12:00:00Z")]
    Time,
    #[error("must be auto, kernel or userspace")]
    ProxyMode,
    #[error("expected sampan or oci")]
    MediaTypes,
    #[error("expected up to 63 lowercase letters, digits and '-', with no '-' at either end")]
    ClusterName,
}

/// Permissions of a file.
pub(super) fn octal(text: &str) -> Result<u32, InvalidValue> {
    match u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8) {
        Ok(mode) if mode <= 0o777 => Ok(mode),
        _ => Err(InvalidValue::FileMode(text.to_owned())),
    }
}

/// A time limit between servers; a number without a unit counts in milliseconds.
pub(super) fn milliseconds(text: &str) -> Result<Duration, InvalidValue> {
    let given = parse_or(text, Duration::from_millis(1))?;
    within(given, Duration::from_millis(10)..=Duration::from_mins(1), "10ms to 1m")
}

/// A duration; a number without a unit counts in seconds.
pub(super) fn duration(text: &str) -> Result<Duration, InvalidValue> {
    Ok(parse_or_seconds(text)?)
}

/// A time limit, or the interval of a repeated action.
pub(super) fn interval(text: &str) -> Result<Duration, InvalidValue> {
    within(duration(text)?, Duration::from_millis(100)..=YEAR, "100ms to 365d")
}

/// A period of nodes' leases, which count in seconds.
pub(super) fn lease_period(text: &str) -> Result<Duration, InvalidValue> {
    within(duration(text)?, Duration::from_secs(1)..=YEAR, "1s to 365d")
}

fn within(
    given: Duration,
    allowed: RangeInclusive<Duration>,
    in_words: &'static str,
) -> Result<Duration, InvalidValue> {
    if allowed.contains(&given) { Ok(given) } else { Err(InvalidValue::OutOfRange { allowed: in_words }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_default_units_and_limits() {
        for (text, seconds) in [("0", 0), ("90", 90), ("1m30s", 90), ("1.5h", 5400), ("7d", 604_800)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(interval("500ms"), Ok(Duration::from_millis(500)));
        assert!(interval("0m").is_err() && interval("366d").is_err() && lease_period("500ms").is_err());
        for text in ["150", "150ms", "0.15s"] {
            assert_eq!(milliseconds(text), Ok(Duration::from_millis(150)), "{text}");
        }
        assert!(milliseconds("9").is_err() && milliseconds("1m1s").is_err());
    }

    #[test]
    fn every_flag_for_a_duration_takes_the_form_of_go() {
        fn check(command: &clap::Command) -> usize {
            let is_duration =
                |name: &clap::builder::Str| ["DURATION", "SECONDS", "MS"].contains(&name.as_str());
            let flags = command.get_arguments();
            let flags: Vec<_> = flags
                .filter(|flag| flag.get_value_names().unwrap_or_default().iter().any(is_duration))
                .collect();
            for flag in &flags {
                let alone = clap::Arg::new("value").value_parser(flag.get_value_parser().clone());
                let parsed =
                    clap::Command::new("test").arg(alone).try_get_matches_from(["test", "0.5m500ms"]);
                assert!(parsed.is_ok(), "{} {}: {parsed:?}", command.get_name(), flag.get_id());
            }
            flags.len() + command.get_subcommands().map(check).sum::<usize>()
        }
        assert!(check(&crate::args::command()) > 20);
    }
}
