//! Checks a command before it becomes a write, and describes its result. Pure.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use sampan_guest::modbus::{Request, Table};
use sampan_guest::mqtt::Message;
use serde_json::Value;

use crate::bus::Now;
use crate::map::{Device, Field};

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

/// A command that passed all checks.
#[derive(Debug)]
pub struct Write {
    /// An index into the device's fields.
    pub field: usize,
    pub request: Request,
    pub outcome: Outcome,
    /// For how long it may wait.
    pub lifetime: Duration,
}

/// A command as it arrived.
pub struct Command {
    /// What is reported unless the command passes.
    pub outcome: Outcome,
    is_retained: bool,
    content: Result<(Value, Option<f64>), String>,
}

/// Hashes of the topics and IDs of the last accepted commands.
#[derive(Default)]
pub struct Seen(RandomState, VecDeque<u64>);

impl Outcome {
    pub fn with(self, status: Status, error: &str) -> Self {
        Self { status, error: Some(error.into()), ..self }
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
        let (topic, field) = (topic.into(), field.into());
        let outcome = Outcome { topic, field, id, status: Status::Refused, error: None, value: None };
        Self { outcome, is_retained: message.retain, content }
    }

    /// The write for a writable field of the device, or why there is none.
    pub fn check(&self, device: &Device, index: usize, seen: &mut Seen, now: Now) -> Result<Write, String> {
        if self.is_retained {
            return Err("the command is retained, and would be repeated at each connection".into());
        }
        let field =
            device.fields.get(index).filter(|field| field.is_writable).ok_or("the field is not writable")?;
        let (value, timestamp) = self.content.as_ref().map_err(String::clone)?;
        if device.options.requires_timestamp && (timestamp.is_none() || self.outcome.id.is_none()) {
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
        let request = request(device, field, &words(field, value)?).map_err(|error| error.to_string())?;
        if let Some(id) = &self.outcome.id {
            let hash = seen.0.hash_one((&device.topic, &field.name, id.to_string()));
            if seen.1.contains(&hash) {
                return Err("the command is repeated: one with this id was accepted before".into());
            }
            if seen.1.len() == REMEMBERED_IDS {
                seen.1.pop_front();
            }
            seen.1.push_back(hash);
        }
        let lifetime = MAX_AGE.saturating_sub(Duration::try_from_secs_f64(age).unwrap_or_default());
        Ok(Write {
            field: index,
            request,
            outcome: Outcome { field: field.name.clone(), ..self.outcome.clone() },
            lifetime,
        })
    }
}

/// The registers for a value within the field's range, also after rounding.
fn words(field: &Field, value: &Value) -> Result<Vec<u16>, String> {
    let words = field.codec.encode(value)?;
    let number = |value: &Value| value.as_f64().or_else(|| value.as_bool().map(|on| u8::from(on).into()));
    let exact = crate::codec::Codec { output: crate::codec::Output::Float, ..field.codec };
    // The stored value may be off by the error of a binary fraction.
    let stored =
        exact.decode(&words).ok().as_ref().and_then(number).map(|stored| (stored, stored.abs() * 1e-7));
    for (number, tolerance) in number(value).map(|number| (number, 0.0)).into_iter().chain(stored) {
        if let Some(min) = field.min.filter(|min| number + tolerance < *min) {
            return Err(format!("{number} is below the minimum of {min}"));
        }
        if let Some(max) = field.max.filter(|max| number - tolerance > *max) {
            return Err(format!("{number} is above the maximum of {max}"));
        }
    }
    Ok(words)
}

fn request(device: &Device, field: &Field, words: &[u16]) -> std::io::Result<Request> {
    match (field.table, words, device.options.writes_multiple) {
        (Table::Coils, [bit], false) => Ok(Request::write_coil(field.address, *bit != 0)),
        (Table::Coils, [bit], true) => Request::write_coils(field.address, &[*bit != 0]),
        (_, [word], false) => Ok(Request::write_register(field.address, *word)),
        _ => Request::write_registers(field.address, words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::devices;

    const MAP: &str = r#"holding_registers = [
        { name = "a", byte_order = "AB", data_type = "FIXED", scale = 0.1, address = [7], writable = true, min = -0.26, max = 0.3 }]"#;
    const NOW: Now = Now { running: Duration::from_secs(20), unix: Duration::from_secs(1000) };

    fn check(extra: &str, message: &Message, seen: &mut Seen) -> Result<Vec<u8>, String> {
        let device = devices(&format!("{extra}\n{MAP}")).remove(0);
        Command::parse("m/1", "a", message)
            .check(&device, 0, seen, NOW)
            .map(|write| write.request.pdu().to_vec())
    }

    #[test]
    fn only_fresh_commands_within_the_range_become_writes() {
        let mut seen = Seen::default();
        for (payload, expected) in [
            ("0.3", Ok(3)),
            (r#"{"value": 0.1, "id": "x", "timestamp": 999}"#, Ok(1)),
            (r#"{"value": 0.1, "id": "x", "timestamp": 999}"#, Err("repeated")),
            (r#"{"value": 0.1, "id": "y", "timestamp": 975}"#, Err("earlier run")),
            (r#"{"value": 0.1, "timestamp": 900}"#, Err("100 seconds")),
            (r#"{"value": 0.1, "timestamp": 1000000}"#, Err("stale")),
            (r#"{"value": 0.1, "timestmp": 1}"#, Err("unknown key")),
            ("0.31", Err("above the maximum")),
            ("-0.26", Err("below the minimum")),
            ("on", Err("not JSON")),
            ("null", Err("not a number")),
            (&"[".repeat(100), Err("nested")),
        ] {
            match (check("", &Message::new("t", payload), &mut seen), expected) {
                (Ok(pdu), Ok(raw)) => assert_eq!(pdu, [6, 0, 7, 0, raw]),
                (Err(error), Err(part)) => assert!(error.contains(part), "{payload}: {error}"),
                (result, _) => panic!("{payload}: {result:?}"),
            }
        }
    }

    #[test]
    fn retained_commands_are_refused_and_the_inputs_options_apply() {
        let (plain, seen) = (Message::new("t", "0.1"), &mut Seen::default());
        assert!(
            check("", &Message { retain: true, ..plain.clone() }, seen).unwrap_err().contains("retained")
        );
        assert!(check("require_timestamp = true", &plain, seen).unwrap_err().contains("needs an id"));
        assert_eq!(
            check("workarounds.write_multiple = true", &plain, seen).unwrap(),
            [16, 0, 7, 0, 1, 2, 0, 1]
        );
    }
}
