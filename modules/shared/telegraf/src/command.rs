//! Commands that set a field: the checks that need no knowledge of the device, and their results. Pure.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use sampan_guest::mqtt::Message;
use serde_json::Value;

use crate::Now;

/// How old a command may be when it is sent to the device.
const MAX_AGE: Duration = Duration::from_secs(30);
const REMEMBERED_IDS: usize = 1024;
/// Parsing recurses, and a command has one level.
const MAX_BRACKETS: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The device confirmed the write.
    Written,
    /// Nothing was sent.
    Refused,
    /// The device rejected the write.
    Failed,
    /// The write was sent, and not confirmed.
    Unknown,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// The device's levels in topics.
    pub topic: String,
    pub field: String,
    pub id: Option<Value>,
    pub status: Status,
    pub error: Option<String>,
    /// What was read back.
    pub value: Option<Value>,
}

/// A command as it arrived.
pub struct Command {
    /// What is reported unless the command passes. Its `field` is the last level of the command's topic.
    pub outcome: Outcome,
    is_retained: bool,
    content: Result<(Value, Option<f64>), String>,
}

/// A command that passed all checks.
#[derive(Debug)]
pub struct Accepted<T> {
    /// What is to be sent to the device.
    pub write: T,
    pub outcome: Outcome,
    /// For how long it may wait.
    pub lifetime: Duration,
}

/// The writable field that a command names.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub field: &'a str,
    /// Whether the command must have an ID and a timestamp.
    pub requires_timestamp: bool,
}

/// Hashes of the topics and IDs of the last accepted commands.
#[derive(Default)]
pub struct Seen(RandomState, VecDeque<u64>);

impl Outcome {
    pub fn with(self, status: Status, error: &str) -> Self {
        Self { status, error: Some(error.into()), ..self }
    }

    pub(crate) fn into_json(self, unix: Duration) -> Value {
        let status = match self.status {
            Status::Written => "written",
            Status::Refused => "refused",
            Status::Failed => "failed",
            Status::Unknown => "unknown",
        };
        let entries = [
            ("field", Some(self.field.into())),
            ("id", self.id),
            ("status", Some(status.into())),
            ("error", self.error.map(Value::from)),
            ("value", self.value),
            ("timestamp", Some(unix.as_secs().into())),
        ];
        entries.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

impl Command {
    /// `topic` and `field` are the parts of the message's topic.
    pub fn parse(topic: &str, field: &str, message: &Message) -> Self {
        let brackets = message.payload.iter().filter(|byte| b"[{".contains(byte)).count();
        let mut json = if brackets > MAX_BRACKETS {
            Err("the command is nested too deeply".to_owned())
        } else {
            serde_json::from_slice::<Value>(&message.payload)
                .map_err(|error| format!("the command is not JSON: {error}"))
        };
        let id =
            json.as_mut().ok().and_then(|json| json.as_object_mut()?.remove("id")).filter(|id| !id.is_null());
        let content = json.and_then(|json| {
            let Value::Object(mut object) = json else { return Ok((json, None)) };
            let value = object.remove("value").ok_or("the command has no value")?;
            let timestamp =
                object.remove("timestamp").map(|time| time.as_f64().ok_or("the timestamp is not a number"));
            match object.keys().next() {
                Some(key) => Err(format!("the command has the unknown key {key:?}")),
                None => Ok((value, timestamp.transpose()?)),
            }
        });
        let outcome = Outcome {
            topic: topic.into(),
            field: field.into(),
            id,
            status: Status::Refused,
            error: None,
            value: None,
        };
        Self { outcome, is_retained: message.retain, content }
    }

    /// Accepts the command, or says why not. `encode` checks the value and turns it into a write. The ID is remembered
    /// only if all checks pass.
    pub fn accept<T>(
        &self,
        target: Target<'_>,
        seen: &mut Seen,
        now: Now,
        encode: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Result<Accepted<T>, String> {
        if self.is_retained {
            return Err("the command is retained, and would be repeated at each connection".into());
        }
        let (value, timestamp) = self.content.as_ref().map_err(String::clone)?;
        if target.requires_timestamp && (timestamp.is_none() || self.outcome.id.is_none()) {
            return Err("the command needs an id and a timestamp".into());
        }
        let age = timestamp.map_or(0.0, |timestamp| now.unix.as_secs_f64() - timestamp);
        if age.abs() >= MAX_AGE.as_secs_f64() {
            return Err(format!(
                "the timestamp is stale: it differs from the node's clock by {:.0} seconds",
                age.abs()
            ));
        }
        if age > now.running.as_secs_f64() {
            return Err("the timestamp is stale: an earlier run may have carried out the command".into());
        }
        let write = encode(value)?;
        if let Some(id) = &self.outcome.id {
            let hash = seen.0.hash_one((&self.outcome.topic, target.field, id.to_string()));
            if seen.1.contains(&hash) {
                return Err("the command is repeated: one with this id was accepted before".into());
            }
            if seen.1.len() == REMEMBERED_IDS {
                seen.1.pop_front();
            }
            seen.1.push_back(hash);
        }
        let lifetime = MAX_AGE.saturating_sub(Duration::try_from_secs_f64(age).unwrap_or_default());
        Ok(Accepted {
            write,
            outcome: Outcome { field: target.field.into(), ..self.outcome.clone() },
            lifetime,
        })
    }
}
