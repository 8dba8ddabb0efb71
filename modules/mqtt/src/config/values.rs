//! The types of the options' values. An error says what was expected.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use sampan_mqtt_wire::Qos;

pub type Parsed<T> = Result<T, String>;

fn invalid(value: &str, expected: &str) -> String {
    let value = value.replace(crate::text::INVALID, "\u{fffd}");
    format!("invalid value {value:?}: expected {expected}")
}

/// A value without a comment after it.
pub fn word(value: &str) -> &str {
    match crate::text::first_word(value) {
        (word, rest) if rest.starts_with('#') => word,
        _ => value,
    }
}

pub fn choice<T: Copy>(value: &str, choices: &[(&str, T)]) -> Parsed<T> {
    let found = choices.iter().find(|(name, _)| *name == word(value)).map(|(_, choice)| *choice);
    found.ok_or_else(|| {
        invalid(value, &choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" or "))
    })
}

pub fn flag(value: &str) -> Parsed<bool> {
    match word(value) {
        "1" => Ok(true),
        "0" => Ok(false),
        _ => choice(value, &[("true", true), ("false", false)]),
    }
}

pub fn qos(value: &str) -> Parsed<Qos> {
    choice(value, &[("0", Qos::AtMostOnce), ("1", Qos::AtLeastOnce), ("2", Qos::ExactlyOnce)])
}

pub fn number<T: TryFrom<u64>>(value: &str) -> Parsed<T> {
    let number = word(value).parse::<u64>().map_err(|_| invalid(value, "a whole number"))?;
    number.try_into().map_err(|_| invalid(value, "a smaller number"))
}

/// A number, where 0 and -1 mean that there is no limit.
pub fn limit<T: TryFrom<u64>>(value: &str) -> Parsed<Option<T>> {
    if matches!(word(value), "0" | "-1") { Ok(None) } else { number(value).map(Some) }
}

pub fn port(value: &str) -> Parsed<u16> {
    word(value)
        .parse()
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| invalid(value, "a TCP port from 1 to 65535"))
}

fn with_unit(value: &str, units: &[(&str, u64)]) -> Option<u64> {
    let value = word(value);
    let (digits, unit) = value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
    digits.parse::<u64>().ok()?.checked_mul(units.iter().find(|(name, _)| *name == unit)?.1)
}

pub fn bytes(value: &str) -> Parsed<u64> {
    let binary = [("", 1), ("Ki", 1 << 10), ("Mi", 1 << 20), ("Gi", 1 << 30)];
    let decimal = [("k", 1_000), ("M", 1_000_000), ("G", 1_000_000_000)];
    let bytes = with_unit(value, &binary).or_else(|| with_unit(value, &decimal));
    bytes.ok_or_else(|| invalid(value, "a size such as 512Ki, 100Mi or 2Gi"))
}

/// A duration with Mosquitto's units, in which `m` is a month; `None` for `never`.
pub fn period(value: &str) -> Parsed<Option<Duration>> {
    const DAY: u64 = 86_400;
    let units = [("s", 1), ("h", 3600), ("d", DAY), ("w", 7 * DAY), ("m", 30 * DAY), ("y", 365 * DAY)];
    match with_unit(value, &units) {
        Some(seconds) => Ok(Some(Duration::from_secs(seconds.min(u32::MAX.into())))),
        None if word(value) == "never" => Ok(None),
        None => Err(invalid(value, "never, or a number with s, h, d, w, m (months) or y")),
    }
}

pub fn seconds(value: &str) -> Parsed<Duration> {
    Ok(Duration::from_secs(number::<u32>(value)?.into()))
}

/// The whole value, in which `#` begins no comment.
pub fn string(value: &str) -> Parsed<String> {
    crate::text::check(value)?;
    if value.is_empty() { Err("the value is missing".to_owned()) } else { Ok(value.to_owned()) }
}

pub fn path(value: &str) -> Parsed<PathBuf> {
    string(value).map(PathBuf::from)
}

pub fn addresses(value: &str) -> Parsed<Vec<IpAddr>> {
    match word(value) {
        "localhost" => Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]),
        address => Ok(vec![address.parse().map_err(|_| invalid(value, "an IP address or localhost"))?]),
    }
}
