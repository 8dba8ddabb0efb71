//! The container's arguments and variables. An invalid one keeps it from starting; an invalid `TZ` only fails what
//! needs the local time.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_guest::mqtt::Options;
use sampan_guest::mqtt::wire::invalid;
use sampan_mqtt_delivery::inbox::{self, Order, Policy};

use crate::deadline::node_stack_bytes;
use crate::engine::{Limits, Mode};
use crate::zone::Zones;
use crate::{broker, node};

/// The data directory without a volume.
pub const FALLBACK_DIRECTORY: &str = "/tmp";
const DEFAULT_SCRIPT: &str = "/etc/scripts/main.js";
/// The bundle in a project's image.
const PROJECT: &str = "/app/main.js";
/// The memory of the container without a script's heap and buffers.
const BASE_BYTES: u64 = 1536 << 10;
/// The least and the most that QuickJS may take of the stack in linear memory, which is a part of the container's.
const STACK_BYTES: (u64, u64) = (64 << 10, 2 << 20);
const STACK_SHARE: u64 = 96;
/// The node's own stack grows up to so many times as fast.
const NODE_STACK_FACTOR: u64 = 8;
/// A project's calls may take as long as requests may in Node.js.
const PROJECT_TIMEOUT_SECONDS: u64 = 300;
const MAX_TIMEOUT: Duration = Duration::from_secs(86_400);
const MAX_WRITE_DELAY: Duration = Duration::from_mins(1);

pub struct Settings {
    pub directory: PathBuf,
    /// The name of the main module.
    pub file: String,
    /// The data directory, if it is on a volume.
    pub volume: Option<PathBuf>,
    pub zones: Zones,
    pub port: u16,
    pub limits: Limits,
    pub broker: Option<broker::Settings>,
}

impl Settings {
    pub fn from_env() -> io::Result<Self> {
        let (script, None) = (std::env::args().nth(1), std::env::args().nth(2)) else {
            return Err(invalid("too many arguments: expected only the path of a script"));
        };
        let is_project =
            script.is_none() && !Path::new(DEFAULT_SCRIPT).exists() && Path::new(PROJECT).exists();
        let (mode, default) =
            if is_project { (Mode::Project, PROJECT) } else { (Mode::Script, DEFAULT_SCRIPT) };
        let script = Path::new("/etc/scripts").join(script.as_deref().unwrap_or(default));
        let (Some(directory), Some(file)) = (script.parent(), script.file_name()) else {
            return Err(invalid("invalid argument: expected the path of a script"));
        };
        for name in ["SAMPAN_MQTT_TOPICS", "SAMPAN_MQTT_SUBJECTS", "SAMPAN_CRON"] {
            if variable(name).is_some() {
                log::warn!(target: "js", "{name} is ignored: a script exports its topics and schedules");
            }
        }
        let mut limits = read_limits(mode)?;
        let volume =
            variable("SAMPAN_JS_DATA_DIR").or_else(|| Path::new("/data").is_dir().then(|| "/data".into()));
        let volume = volume.map(PathBuf::from);
        let broker = read_broker(volume.as_deref(), limits.body_bytes())?;
        limits.has_broker = broker.is_some();
        Ok(Self {
            directory: directory.to_owned(),
            file: file.to_string_lossy().into_owned(),
            volume,
            zones: Zones::new(variable("TZ").as_deref()),
            port: number("SAMPAN_JS_PORT", 1, u16::MAX, 8080)?,
            limits,
            broker,
        })
    }
}

fn read_limits(mode: Mode) -> io::Result<Limits> {
    let memory = node::memory_limit();
    // The rest is for buffers, for gaps in the memory, which never shrinks, and for a script's next version.
    let (heap_share, call_seconds, busy_seconds) = match mode {
        Mode::Script => (3, 30, 2),
        Mode::Project => (2, PROJECT_TIMEOUT_SECONDS, PROJECT_TIMEOUT_SECONDS),
    };
    let stack = (memory / STACK_SHARE).min(node_stack_bytes() / NODE_STACK_FACTOR);
    Ok(Limits {
        mode,
        heap_bytes: (memory.saturating_sub(BASE_BYTES) / heap_share).clamp(768 << 10, 1 << 30) as usize,
        stack_bytes: stack.clamp(STACK_BYTES.0, STACK_BYTES.1) as usize,
        call_timeout: duration("SAMPAN_JS_TIMEOUT", call_seconds)?,
        busy_timeout: duration("SAMPAN_JS_BUSY_TIMEOUT", busy_seconds)?,
        has_broker: false,
    })
}

fn read_broker(volume: Option<&Path>, message_bytes: usize) -> io::Result<Option<broker::Settings>> {
    let data = volume.unwrap_or(Path::new(FALLBACK_DIRECTORY));
    // MQTT obliges brokers to accept only 23 letters and digits.
    let random_id = format!("js{:016x}", RandomState::new().hash_one(0));
    let Some(mut options) = Options::from_env(&random_id, data.join("outbox"))? else { return Ok(None) };
    let has_session = options.client_id != random_id;
    if !has_session {
        options.session_expiry = 0;
    }
    // A dead letter has a longer topic than its message.
    options.max_packet_bytes = (message_bytes + 1024) as u32;
    let defaults = Policy { max_bytes: 2 * message_bytes, ..Policy::SCRIPT };
    let mut inbox = inbox::Settings::read(&variable, defaults, broker::WINDOW.get())
        .map_err(|error| invalid(error.to_string()))?;
    inbox.dead_letter_topic = inbox.dead_letter_topic.map(|topic| topic.trim_end_matches('/').to_owned());
    // The messages of a topic share a queue on the volume, from which only the first can be taken.
    if inbox.policy.order == Order::Relaxed {
        return Err(invalid(
            "SAMPAN_MQTT_ORDER: a script handles the messages of a topic only in strict order",
        ));
    }
    Ok(Some(broker::Settings {
        options,
        has_session,
        filters_file: data.join("filters"),
        spool_directory: volume.map(|_| data.join("waiting")),
        inbox,
        write_delay: write_delay()?,
    }))
}

fn write_delay() -> io::Result<Duration> {
    let name = "SAMPAN_JS_WRITE_DELAY";
    let Some(text) = variable(name) else { return Ok(Duration::ZERO) };
    let delay = humantime::parse_duration(&text).ok().filter(|delay| *delay <= MAX_WRITE_DELAY);
    delay.ok_or_else(|| {
        invalid(format!("invalid {name} \"{text}\": expected a duration such as 1s, up to 1m"))
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn number(name: &str, least: u16, most: u16, default: u16) -> io::Result<u16> {
    let Some(text) = variable(name) else { return Ok(default) };
    let number = text.parse().ok().filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| invalid(format!("invalid {name} \"{text}\": expected {least} to {most}")))
}

fn duration(name: &str, default_seconds: u64) -> io::Result<Duration> {
    let Some(text) = variable(name) else { return Ok(Duration::from_secs(default_seconds)) };
    let time = humantime::parse_duration(&text).ok().filter(|time| !time.is_zero() && *time <= MAX_TIMEOUT);
    time.ok_or_else(|| {
        invalid(format!("invalid {name} \"{text}\": expected a duration such as 10s, up to 24h"))
    })
}
