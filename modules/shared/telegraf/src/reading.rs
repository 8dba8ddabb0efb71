//! Readings, their JSON, and the names in their topics. Pure, except for [`Now::since`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Map, Value, json};

pub type Tags = BTreeMap<String, String>;

/// The key whose value `1.0` says that every float of a reading has a point or an exponent, so that all other numbers are
/// integers. A program that does not keep them apart, as JavaScript does not, turns it into `1` and so withdraws that.
pub const TYPED: &str = "typed";

/// The fields of one series are published in one reading.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Series {
    pub measurement: String,
    pub tags: Tags,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    /// The device's levels in topics.
    pub topic: String,
    pub series: Series,
    pub fields: Map<String, Value>,
    pub unix: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The time since the start; it does not jump.
    pub running: Duration,
    pub unix: Duration,
}

impl Now {
    pub fn since(started: Instant) -> Self {
        Self { running: started.elapsed(), unix: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() }
    }
}

impl Reading {
    pub(crate) fn into_json(self, timestamp: u64) -> Value {
        let tags: Value = self.series.tags.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let has_integer = self.fields.values().any(|value| value.is_i64() || value.is_u64());
        let fields = Value::Object(self.fields);
        let mut json = json!({ "name": self.series.measurement, "tags": tags, "fields": fields, "timestamp": timestamp });
        if has_integer && let Some(object) = json.as_object_mut() {
            object.insert(TYPED.into(), 1.0.into());
        }
        json
    }
}

/// A name as one level of a topic. Different names give different levels.
pub fn topic_level(name: &str) -> String {
    let mut level = String::new();
    for character in name.chars() {
        // Brokers close the connection at control characters and noncharacters.
        let is_noncharacter =
            matches!(character, '\u{fdd0}'..='\u{fdef}') || u32::from(character) & 0xfffe == 0xfffe;
        if "/+#%@".contains(character) || character.is_control() || is_noncharacter {
            level.extend(character.to_string().bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            level.push(character);
        }
    }
    level
}
