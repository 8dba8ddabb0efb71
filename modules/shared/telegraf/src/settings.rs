//! The container's variables.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_guest::mirrored;
use sampan_guest::mqtt::Options;
use sampan_guest::problems::{Cause, Problem, keeps_data};

use crate::Image;

const VOLUME: &str = "/data";
const SMALLEST_SIZE: u64 = 64 << 10;
/// The default, which fits a container of 4 MiB.
pub const LOAD_MEMORY: u64 = 2 << 20;
/// The node's variables for handlers, which mean nothing to a poller.
const IGNORED: [&str; 7] =
    ["TOPICS", "SUBJECTS", "QOS", "GROUP", "CONCURRENCY", "MAX_ATTEMPTS", "DEAD_LETTER_TOPIC"];

/// The settings of a poller.
pub struct Settings {
    pub image: Image,
    /// For the connection that publishes.
    pub mqtt: Options,
    /// The first levels of all topics.
    pub prefix: String,
    pub data: PathBuf,
    pub timestamp_unit: Duration,
    /// How long a message may wait in memory for the broker's acknowledgement.
    pub write_delay: Duration,
    /// The problem of [`ClientId::loss`].
    pub(crate) client_id_loss: Option<Problem>,
}

/// The client ID of `SAMPAN_MQTT_CLIENT_ID`, that of earlier runs, or a new one.
pub struct ClientId {
    pub text: String,
    /// `DataLost` if the ID is new because the stored one is damaged.
    pub loss: Option<Problem>,
}

/// A variable that is set and not blank.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The meaning of a variable, if it is set. `expected` describes what `parse` takes.
pub fn parsed<T>(
    name: &str,
    expected: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    variable(name)
        .map(|text| parse(&text).ok_or_else(|| format!("invalid {name}: expected {expected}")))
        .transpose()
}

impl Settings {
    pub fn from_environment(image: Image, default_timestamp_unit: Duration) -> Result<Self, String> {
        let prefix = parsed(&image.variable("TOPIC"), "a topic without wildcards", |topic| {
            Some(topic.trim_end_matches('/').to_owned()).filter(|topic| is_topic(topic))
        })?;
        let timestamp_unit = parsed(&image.variable("TIMESTAMP_UNITS"), "1s, 1ms, 1us or 1ns", |unit| {
            if ["1s", "1ms", "1us", "1ns"].contains(&unit) {
                humantime::parse_duration(unit).ok()
            } else {
                None
            }
        })?;
        let write_delay =
            parsed(&image.variable("WRITE_DELAY"), "a duration of at most 1m, such as 1s", |text| {
                humantime::parse_duration(text).ok().filter(|delay| *delay <= Duration::from_mins(1))
            })?;
        let data = data_directory(image, "the readings that wait for the broker")?;
        let client_id = ClientId::load(image, &data);
        let mut mqtt = mqtt_options(&client_id.text, &data)?;
        if let Some(size) = size(&image.variable("OUTBOX_BYTES"))? {
            mqtt.outbox_bytes = size;
        }
        for name in
            IGNORED.map(|name| format!("SAMPAN_MQTT_{name}")).iter().filter(|name| variable(name).is_some())
        {
            log::warn!("{name} has no effect on the poller");
        }
        Ok(Self {
            image,
            mqtt,
            prefix: prefix.unwrap_or_else(|| image.name.into()),
            data,
            timestamp_unit: timestamp_unit.unwrap_or(default_timestamp_unit),
            write_delay: write_delay.unwrap_or_default(),
            client_id_loss: client_id.loss,
        })
    }
}

pub(crate) fn is_topic(text: &str) -> bool {
    !text.is_empty() && !text.contains(|character: char| "+#".contains(character) || character.is_control())
}

/// A variable with a number of bytes, such as `500Mi`.
pub fn size(name: &str) -> Result<Option<u64>, String> {
    parsed(name, "at least 64Ki", bytes)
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

/// Creates the data directory, and tells the node that it has `what`, such as `the readings that wait for the broker`.
pub fn data_directory(image: Image, what: &str) -> Result<PathBuf, String> {
    let path = mounted_data_directory(image).unwrap_or_else(|| {
        log::warn!("no volume is mounted at {VOLUME}: {what} are lost with the container");
        "/tmp".into()
    });
    fs::create_dir_all(&path).map_err(|error| format!("failed to create {path}: {error}"))?;
    keeps_data(Path::new(&path), what);
    Ok(path.into())
}

/// The data directory, unless it would be the temporary one.
pub fn mounted_data_directory(image: Image) -> Option<String> {
    variable(&image.variable("DATA_DIR")).or_else(|| Path::new(VOLUME).is_dir().then(|| VOLUME.into()))
}

/// The options that the variables `SAMPAN_MQTT_*` give. The outbox is in `data`.
fn mqtt_options(client_id: &str, data: &Path) -> Result<Options, String> {
    let options = Options::from_env(client_id, data.join("outbox")).map_err(|error| error.to_string())?;
    options.ok_or_else(|| "SAMPAN_MQTT_BROKER is not set".into())
}

impl ClientId {
    /// A new ID is kept in the directory `data`.
    pub fn load(image: Image, data: &Path) -> Self {
        if let Some(text) = variable("SAMPAN_MQTT_CLIENT_ID") {
            return Self { text, loss: None };
        }
        let prefix = format!("{}-", image.name);
        let path = data.join("client-id");
        let mut loss = None;
        let stored = read_id(&path, &prefix).unwrap_or_else(|error| {
            let message = format!(
                "the client ID in {} is lost, so a new one is used: {error}; \
                 set SAMPAN_MQTT_CLIENT_ID to go on with the former",
                path.display()
            );
            log::error!("{message}");
            loss = Some(Problem::new("DataLost", Cause::Other, message));
            None
        });
        let text = stored.unwrap_or_else(|| format!("{prefix}{:08x}", RandomState::new().hash_one(0) as u32));
        if let Err(error) = mirrored::write(&path, text.as_bytes()) {
            // Without it, the next start abandons the session and the retained messages of this one.
            let message = format!(
                "failed to save the client ID in {}: {error}; make room on the volume, or set SAMPAN_MQTT_CLIENT_ID",
                path.display()
            );
            log::warn!("{message}");
            loss.get_or_insert(Problem::new("StorageFull", Cause::Other, message));
        }
        Self { text, loss }
    }
}

fn read_id(path: &Path, prefix: &str) -> Result<Option<String>, String> {
    let Some(bytes) = mirrored::read(path).map_err(|error| error.to_string())? else {
        let has_copy = path.with_added_extension("copy").exists();
        return if has_copy { Err("the file is missing, and its copy is damaged".into()) } else { Ok(None) };
    };
    match String::from_utf8(bytes) {
        Ok(id) if id.starts_with(prefix) && id.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(Some(id)),
        _ => Err("the file is damaged".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_is_lost_only_with_both_copies_and_that_is_a_problem() {
        let data = tempfile::tempdir().unwrap();
        let load = || ClientId::load(crate::image::EXAMPLE, data.path());
        let damage = |name| fs::write(data.path().join(name), [0; 16]).unwrap();
        let first = load();
        damage("client-id");
        let second = load();
        assert_eq!((&second.text, first.loss, second.loss), (&first.text, None, None));

        damage("client-id");
        damage("client-id.copy");
        let loss = load().loss.unwrap();
        assert_eq!((loss.reason.as_str(), loss.cause), ("DataLost", Cause::Other));
        assert!(loss.message.contains("SAMPAN_MQTT_CLIENT_ID"), "{}", loss.message);
        assert_eq!(load().loss, None);

        fs::remove_file(data.path().join("client-id")).unwrap();
        damage("client-id.copy");
        assert!(load().loss.is_some());
    }

    #[test]
    fn sizes_are_parsed_or_refused() {
        assert_eq!(["500Mi", "100000", "1", "1MB"].map(bytes), [Some(500 << 20), Some(100_000), None, None]);
    }
}
