//! The container's variables.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_guest::mirrored;
use sampan_guest::mqtt::Options;

const VOLUME: &str = "/data";
const SMALLEST_SIZE: u64 = 64 << 10;
/// The default, which fits a container of 4 MiB.
pub const MAP_MEMORY: u64 = 2 << 20;
/// The node's variables for handlers, which mean nothing to a poller.
const IGNORED: [&str; 7] =
    ["TOPICS", "SUBJECTS", "QOS", "GROUP", "CONCURRENCY", "MAX_ATTEMPTS", "DEAD_LETTER_TOPIC"];

pub struct Settings {
    /// For the connection that publishes.
    pub mqtt: Options,
    /// The first levels of all topics.
    pub prefix: String,
    pub data: PathBuf,
    pub timestamp_unit: Duration,
    /// How long a message may wait in memory for the broker's acknowledgement.
    pub write_delay: Duration,
}

/// A variable that is set and not blank.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn parsed<T>(name: &str, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, String> {
    variable(name)
        .map(|text| parse(&text).ok_or_else(|| format!("invalid {name}: expected {expected}")))
        .transpose()
}

pub fn map_path() -> PathBuf {
    variable("SAMPAN_MODBUS_MAP").unwrap_or_else(|| "/etc/config".into()).into()
}

pub fn map_memory() -> Result<u64, String> {
    Ok(parsed("SAMPAN_MODBUS_MAP_MEMORY", "at least 64Ki", bytes)?.unwrap_or(MAP_MEMORY))
}

impl Settings {
    pub fn from_environment() -> Result<Self, String> {
        let prefix = parsed("SAMPAN_MODBUS_TOPIC", "a topic without wildcards", |topic| {
            let is_invalid = |character: char| "+#".contains(character) || character.is_control();
            Some(topic.trim_end_matches('/').to_owned())
                .filter(|topic| !topic.is_empty() && !topic.contains(is_invalid))
        })?;
        let timestamp_unit = parsed("SAMPAN_MODBUS_TIMESTAMP_UNITS", "1s, 1ms, 1us or 1ns", |unit| {
            humantime::parse_duration(unit).ok().filter(|_| ["1s", "1ms", "1us", "1ns"].contains(&unit))
        })?;
        let write_delay =
            parsed("SAMPAN_MODBUS_WRITE_DELAY", "a duration of at most 1m, such as 1s", |text| {
                humantime::parse_duration(text).ok().filter(|delay| *delay <= Duration::from_mins(1))
            })?;
        let data = data_directory()?;
        let id = variable("SAMPAN_MQTT_CLIENT_ID").unwrap_or_else(|| stored_id(&data));
        let mqtt = Options::from_env(&id, data.join("outbox")).map_err(|error| error.to_string())?;
        let mut mqtt = mqtt.ok_or("SAMPAN_MQTT_BROKER is not set")?;
        mqtt.outbox_bytes =
            parsed("SAMPAN_MODBUS_OUTBOX_BYTES", "at least 64Ki", bytes)?.unwrap_or(mqtt.outbox_bytes);
        for name in
            IGNORED.map(|name| format!("SAMPAN_MQTT_{name}")).iter().filter(|name| variable(name).is_some())
        {
            log::warn!("{name} has no effect on the poller");
        }
        let (prefix, timestamp_unit) =
            (prefix.unwrap_or_else(|| "modbus".into()), timestamp_unit.unwrap_or(Duration::from_secs(1)));
        Ok(Self { mqtt, prefix, data, timestamp_unit, write_delay: write_delay.unwrap_or_default() })
    }
}

fn bytes(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let units = [
        ("", 1),
        ("k", 1000),
        ("M", 1_000_000),
        ("G", 1_000_000_000),
        ("Ki", 1 << 10),
        ("Mi", 1 << 20),
        ("Gi", 1 << 30),
    ];
    let (_, unit) = units.into_iter().find(|(suffix, _)| text.strip_prefix(number) == Some(suffix))?;
    number.parse::<u64>().ok()?.checked_mul(unit).filter(|bytes| *bytes >= SMALLEST_SIZE)
}

fn data_directory() -> Result<PathBuf, String> {
    let volume = || Path::new(VOLUME).is_dir().then(|| VOLUME.into());
    let path = variable("SAMPAN_MODBUS_DATA_DIR").or_else(volume).unwrap_or_else(|| {
        log::warn!(
            "no volume is mounted at {VOLUME}: readings that wait for the broker are lost with the container"
        );
        "/tmp".into()
    });
    fs::create_dir_all(&path).map_err(|error| format!("failed to create {path}: {error}"))?;
    Ok(path.into())
}

/// The client ID of earlier runs, or a new one.
fn stored_id(data: &Path) -> String {
    let path = data.join("client-id");
    let stored = read_id(&path).unwrap_or_else(|error| {
        log::error!(
            "the client ID in {} is lost, so the poller takes a new one: {error}; \
             set SAMPAN_MQTT_CLIENT_ID to go on with the former",
            path.display()
        );
        None
    });
    let id = stored.unwrap_or_else(|| format!("modbus-{:08x}", RandomState::new().hash_one(0) as u32));
    if let Err(error) = mirrored::write(&path, id.as_bytes()) {
        log::warn!("failed to save the client ID in {}: {error}", path.display());
    }
    id
}

fn read_id(path: &Path) -> Result<Option<String>, String> {
    let Some(bytes) = mirrored::read(path).map_err(|error| error.to_string())? else { return Ok(None) };
    match String::from_utf8(bytes) {
        Ok(id) if id.starts_with("modbus-") && id.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(Some(id)),
        _ => Err("the file is damaged".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_or_refused() {
        assert_eq!(["500Mi", "100000", "1", "1MB"].map(bytes), [Some(500 << 20), Some(100_000), None, None]);
    }
}
