//! JSON: the form of Telegraf's serializer in both directions, and any other as Telegraf's parser reads it.
//!
//! A number becomes a float, unless its reading is [`TYPED`]. Most programs write 230.0 as 230, and a database refuses a field
//! whose type changes.

use std::fmt::Write as _;
use std::time::SystemTime;

use sampan_telegraf::config::matches;
use sampan_telegraf::{Series, TYPED, Tags};
use serde_json::{Map, Value as Json};

use super::{MAX_VALUES, Parsed, TOO_MANY_VALUES};
use crate::reading::{Reading, Value};

/// What parsing takes for an object or a list, for an item of one, and at most for a message, in bytes.
const CONTAINER_BYTES: usize = 384;
const ITEM_BYTES: usize = 96;
const MAX_PARSER_BYTES: usize = 1 << 20;
/// The longest name of a field that is made of nested keys.
const MAX_NAME_BYTES: usize = 256;
/// The most bytes of all such names of an object.
const MAX_NAMES_BYTES: usize = 512 << 10;
/// The most tags of a reading that is split.
const MAX_TAGS_OF_PARTS: usize = 256;
const SECOND: i64 = 1_000_000_000;

/// How objects become readings.
#[derive(Clone, Debug, PartialEq)]
pub enum Layout {
    /// Objects have `name`, `tags`, `fields` and `timestamp`.
    Readings,
    /// Those that do not are flattened.
    ReadingsOrFlat,
    Flat(Keys),
}

/// The keys of Telegraf's `json` parser.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Keys {
    pub name: Option<String>,
    pub tags: Vec<String>,
    pub strings: Vec<String>,
    pub time: Option<String>,
    /// The nanoseconds in a unit of a numeric timestamp; `None` if its size tells.
    pub time_unit: Option<i64>,
}

/// Parses a text, unless that would take too much memory.
pub fn value(text: &str) -> Result<Json, String> {
    if parser_bytes(text) > MAX_PARSER_BYTES {
        return Err("the message has too many values".into());
    }
    serde_json::from_slice(text.as_bytes()).map_err(|error| format!("invalid JSON: {error}"))
}

/// About the memory that parsing takes besides the strings. Brackets in those, as in the name `wave[0]`, take none.
fn parser_bytes(text: &str) -> usize {
    let mut total = 0;
    let mut is_in_string = false;
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            _ if is_in_string => {}
            b'{' | b'[' => total += CONTAINER_BYTES,
            b',' => total += ITEM_BYTES,
            _ => {}
        }
    }
    total
}

/// The readings of an object, of a list of objects, or of a batch `{"metrics": […]}`.
pub fn parse(text: &str, layout: &Layout, now: i64) -> Result<Vec<Parsed>, String> {
    let mut json = value(text)?;
    if !matches!(layout, Layout::Flat(_))
        && let Some(batch) = json.get_mut("metrics").filter(|batch| batch.is_array())
    {
        json = batch.take();
    }
    let items = match json {
        Json::Array(items) => items,
        other => vec![other],
    };
    let mut all = Vec::new();
    for item in items {
        let Json::Object(object) = item else { return Err("a reading must be a JSON object".into()) };
        let has_fields = object.get("fields").is_some_and(Json::is_object);
        let parsed = match layout {
            Layout::Flat(keys) => flat(object, keys, now)?,
            Layout::ReadingsOrFlat if !has_fields => flat(object, &Keys::default(), now)?,
            Layout::Readings | Layout::ReadingsOrFlat => structured(object, now)?,
        };
        if parsed.reading.fields.is_empty() {
            return Err("a reading has no field with a value".into());
        }
        add_in_parts(parsed, &mut all)?;
    }
    Ok(all)
}

/// Adds a reading, as several if it has too many fields for one, as with a PLC's array. A database joins them again.
fn add_in_parts(parsed: Parsed, all: &mut Vec<Parsed>) -> Result<(), String> {
    let tag_count = parsed.reading.series.tags.len();
    if tag_count + parsed.reading.fields.len() <= MAX_VALUES {
        all.push(parsed);
        return Ok(());
    }
    // Each part has a copy of the tags.
    if tag_count > MAX_TAGS_OF_PARTS {
        return Err(TOO_MANY_VALUES.into());
    }
    let Parsed { reading: Reading { series, fields, time }, has_timestamp } = parsed;
    let mut rest = fields.into_iter();
    while rest.len() > 0 {
        let fields = rest.by_ref().take(MAX_VALUES - tag_count).collect();
        all.push(Parsed { reading: Reading { series: series.clone(), fields, time }, has_timestamp });
    }
    Ok(())
}

fn structured(mut object: Map<String, Json>, now: i64) -> Result<Parsed, String> {
    let Some(Json::Object(values)) = object.remove("fields") else {
        return Err("a reading has no object \"fields\"; for other JSON, set data_format = \"json\"".into());
    };
    let measurement = match object.remove("name") {
        Some(Json::String(name)) if !name.is_empty() => name,
        _ => return Err("a reading has no \"name\"".into()),
    };
    let mut tags = Tags::new();
    match object.remove("tags") {
        Some(Json::Object(given)) => {
            for (key, value) in leaves(given)? {
                tags.insert(key, tag(value));
            }
        }
        None | Some(Json::Null) => {}
        Some(_) => return Err("\"tags\" of a reading is not an object".into()),
    }
    let timestamp = object.get("timestamp").filter(|timestamp| !timestamp.is_null());
    let time = timestamp.map(|timestamp| nanoseconds(timestamp, None)).transpose()?;
    let exact = object.get("timestamp_ns").and_then(Json::as_i64);
    let time = time.map(|time| refine(time, exact));
    let is_typed = object.get(TYPED).is_some_and(Json::is_f64);
    let fields = if is_typed { typed(values)? } else { leaves(values)? };
    let reading = Reading { series: Series { measurement, tags }, fields, time: time.unwrap_or(now) };
    Ok(Parsed { reading, has_timestamp: time.is_some() })
}

/// The fields of a reading whose floats all have a point or an exponent.
fn typed(mut values: Map<String, Json>) -> Result<Vec<(String, Value)>, String> {
    let mut fields = Vec::new();
    values.retain(|name, json| {
        let integer = json.as_i64().map(Value::Integer).or_else(|| json.as_u64().map(Value::Unsigned));
        let Some(integer) = integer else { return true };
        fields.push((name.clone(), integer));
        false
    });
    fields.append(&mut leaves(values)?);
    Ok(fields)
}

/// A poller adds the exact time to a reading whose `timestamp` is that of the one before. It counts only within a second
/// after that, since a script on the way may have set another `timestamp`.
fn refine(time: i64, exact: Option<i64>) -> i64 {
    exact.filter(|exact| (time..time.saturating_add(SECOND)).contains(exact)).unwrap_or(time)
}

fn flat(mut object: Map<String, Json>, keys: &Keys, now: i64) -> Result<Parsed, String> {
    // As a float, a timestamp in nanoseconds would lose its last digits.
    let mut timestamp = keys.time.as_ref().and_then(|key| object.remove(key));
    let mut series = Series { measurement: "mqtt_consumer".into(), tags: Tags::new() };
    let mut fields = Vec::new();
    for (name, value) in leaves(object)? {
        if let Value::String(text) = &value
            && keys.name.as_ref() == Some(&name)
        {
            series.measurement.clone_from(text);
        }
        let is_in = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, &name));
        if keys.time.as_ref() == Some(&name) {
            timestamp = Some(value.number().map_or_else(|| tag(value).into(), Json::from));
        } else if is_in(&keys.tags) {
            series.tags.insert(name, tag(value));
        } else if value.number().is_some() || is_in(&keys.strings) {
            fields.push((name, value));
        }
    }
    let time = match (&keys.time, timestamp) {
        (None, _) => now,
        (Some(_), Some(timestamp)) => nanoseconds(&timestamp, keys.time_unit)?,
        (Some(key), None) => return Err(format!("a reading lacks its json_time_key {key:?}")),
    };
    Ok(Parsed { reading: Reading { series, fields, time }, has_timestamp: keys.time.is_some() })
}

/// The values of an object. Keys and indices of nested ones are joined with `_`, and `null` is left out.
fn leaves(object: Map<String, Json>) -> Result<Vec<(String, Value)>, String> {
    let mut leaves = Vec::with_capacity(object.len());
    let mut room = MAX_NAMES_BYTES;
    for (name, json) in object {
        add_leaves(name, json, &mut room, &mut leaves)?;
    }
    Ok(leaves)
}

/// `room` is how many bytes further names may have.
fn add_leaves(
    name: String,
    json: Json,
    room: &mut usize,
    leaves: &mut Vec<(String, Value)>,
) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("a name is longer than {MAX_NAME_BYTES} bytes"));
    }
    // Each leaf has a copy of the keys above it.
    *room = room.checked_sub(name.len()).ok_or("the names of a reading have more than 512 KiB")?;
    match json {
        Json::Null => {}
        Json::Bool(value) => leaves.push((name, Value::Boolean(value))),
        Json::Number(number) => leaves.extend(number.as_f64().map(|number| (name, Value::Float(number)))),
        Json::String(text) => leaves.push((name, Value::String(text))),
        Json::Array(items) => {
            for (index, item) in items.into_iter().enumerate() {
                add_leaves(format!("{name}_{index}"), item, room, leaves)?;
            }
        }
        Json::Object(object) => {
            for (key, item) in object {
                add_leaves(format!("{name}_{key}"), item, room, leaves)?;
            }
        }
    }
    Ok(())
}

fn tag(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => {
            let mut text = String::new();
            write_value(&other, &mut text);
            text
        }
    }
}

fn nanoseconds(timestamp: &Json, unit: Option<i64>) -> Result<i64, String> {
    let time = match timestamp {
        Json::String(text) => rfc3339(text).or_else(|| numeric(&value(text).ok()?, unit)),
        number => numeric(number, unit),
    };
    time.ok_or_else(|| "a timestamp is neither a number since 1970 nor of RFC 3339".into())
}

fn numeric(timestamp: &Json, unit: Option<i64>) -> Option<i64> {
    let number = timestamp.as_f64()?;
    // From 1974 to 2262, the four units give numbers that cannot be confused.
    let unit = unit.unwrap_or(match number.abs() {
        ..1e11 => SECOND,
        ..1e14 => 1_000_000,
        ..1e17 => 1_000,
        _ => 1,
    });
    if let Some(whole) = timestamp.as_i64() {
        return whole.checked_mul(unit);
    }
    // A float of today's seconds has no finer digits than microseconds.
    let micros = (number * (unit as f64 / 1000.0)).round() as i64;
    micros.checked_mul(1000)
}

fn rfc3339(text: &str) -> Option<i64> {
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let (local, offset) = match zone.split_once(':') {
        Some((hours, minutes)) if hours.starts_with(['+', '-']) => {
            let size = hours.parse::<i64>().ok()?.abs() * 60 + i64::from(minutes.parse::<u8>().ok()?);
            (local, if hours.starts_with('-') { -size } else { size })
        }
        _ => (text, 0),
    };
    let since = humantime::parse_rfc3339_weak(local).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    i64::try_from(since.as_nanos()).ok()?.checked_sub(offset * 60 * SECOND)
}

/// Appends a reading as Telegraf's serializer writes it. `unit` is the nanoseconds in a unit of the timestamp.
pub fn write(reading: &Reading, unit: i64, output: &mut String) {
    output.push_str("{\"fields\":{");
    let mut separator = "";
    for (name, value) in &reading.fields {
        _ = write!(output, "{separator}{}:", quoted(name));
        write_value(value, output);
        separator = ",";
    }
    _ = write!(output, "}},\"name\":{},\"tags\":{{", quoted(&reading.series.measurement));
    separator = "";
    for (key, value) in &reading.series.tags {
        _ = write!(output, "{separator}{}:{}", quoted(key), quoted(value));
        separator = ",";
    }
    _ = write!(output, "}},\"timestamp\":{}}}", reading.time / unit.max(1));
}

fn quoted(text: &str) -> Json {
    text.into()
}

fn write_value(value: &Value, output: &mut String) {
    _ = match value {
        Value::Float(number) => write!(output, "{number}"),
        Value::Integer(number) => write!(output, "{number}"),
        Value::Unsigned(number) => write!(output, "{number}"),
        Value::Boolean(value) => write!(output, "{value}"),
        Value::String(text) => write!(output, "{}", quoted(text)),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::line;

    fn lines(text: &str, layout: &Layout) -> Result<Vec<String>, String> {
        Ok(parse(text, layout, 7)?.iter().map(|parsed| line::text(&parsed.reading)).collect())
    }

    #[test]
    fn numbers_become_floats_and_other_values_keep_their_types() {
        let fields =
            r#"{"a":230,"b":0.30000000000000004,"c":true,"d":"x","e":null,"f":[1,2],"g":9007199254740993}"#;
        let text = format!(r#"{{"fields":{fields},"name":"m","tags":{{"slave_id":1}}}}"#);
        let expected =
            r#"m,slave_id=1 a=230,b=0.30000000000000004,c=true,d="x",f_0=1,f_1=2,g=9007199254740992 7"#;
        assert_eq!(lines(&text, &Layout::Readings).unwrap(), [expected]);
    }

    #[test]
    fn a_pollers_integers_stay_integers_unless_a_program_has_respelt_its_numbers() {
        let fields = r#"{"a":-1,"b":18446744073709551615,"c":230.0,"d":1e21}"#;
        for (marker, expected) in [
            ("1.0", "m a=-1i,b=18446744073709551615u,c=230,d=1000000000000000000000 7"),
            ("1", "m a=-1,b=18446744073709552000,c=230,d=1000000000000000000000 7"),
        ] {
            let text = format!(r#"{{"fields":{fields},"name":"m","typed":{marker}}}"#);
            assert_eq!(lines(&text, &Layout::Readings).unwrap(), [expected]);
        }
    }

    #[test]
    fn the_size_of_a_timestamp_tells_its_unit() {
        for (timestamp, expected) in [
            ("1798445700", 1_798_445_700_000_000_000),
            ("1798445700.123", 1_798_445_700_123_000_000),
            ("1798445700123", 1_798_445_700_123_000_000),
            ("1798445700123456", 1_798_445_700_123_456_000),
            ("1798445700123456789", 1_798_445_700_123_456_789),
            ("\"1798445700\"", 1_798_445_700_000_000_000),
            ("\"2026-12-28T08:15:00.5Z\"", 1_798_445_700_500_000_000),
            ("\"2026-12-28T07:45:00-00:30\"", 1_798_445_700_000_000_000),
        ] {
            assert_eq!(
                nanoseconds(&serde_json::from_str(timestamp).unwrap(), None),
                Ok(expected),
                "{timestamp}"
            );
        }
        for timestamp in ["99999999999", "1e300", "\"soon\"", "true"] {
            assert!(nanoseconds(&serde_json::from_str(timestamp).unwrap(), None).is_err(), "{timestamp}");
        }
    }

    #[test]
    fn readings_of_one_second_keep_their_exact_times() {
        for (exact, time) in [("7600000001", "7600000001"), ("9600000001", "7000000000")] {
            let text = format!(r#"{{"fields":{{"a":1}},"name":"m","timestamp":7,"timestamp_ns":{exact}}}"#);
            assert_eq!(lines(&text, &Layout::Readings).unwrap(), [format!("m a=1 {time}")]);
        }
    }

    #[test]
    fn a_written_batch_is_read_again() {
        let mut text = String::new();
        write(&line::reading(r#"m,t=a\ "b f=230,s="\"" 1798445700123456789"#), 1_000_000, &mut text);
        assert_eq!(
            text,
            r#"{"fields":{"f":230,"s":"\""},"name":"m","tags":{"t":"a \"b"},"timestamp":1798445700123}"#
        );
        let batch = lines(&format!("{{\"metrics\":[{text},{text}]}}"), &Layout::Readings).unwrap();
        assert_eq!(batch, [r#"m,t=a\ "b f=230,s="\"" 1798445700123000000"#; 2]);
    }

    #[test]
    fn other_objects_are_flattened_as_by_telegraf() {
        let text = r#"{"at":5,"id":"k1","kind":"plug","on":true,"power":{"now":3},"state":"ok"}"#;
        assert_eq!(lines(text, &Layout::ReadingsOrFlat).unwrap(), ["mqtt_consumer at=5,power_now=3 7"]);
        let keys = Keys {
            name: Some("kind".into()),
            tags: vec!["id".into()],
            strings: vec!["o*".into()],
            time: Some("at".into()),
            time_unit: Some(1000),
        };
        assert_eq!(lines(text, &Layout::Flat(keys)).unwrap(), ["plug,id=k1 on=true,power_now=3 5000"]);
    }

    #[test]
    fn what_is_no_reading_is_refused() {
        let many = format!(r#"["\"",{}{{}}]"#, "{},".repeat(10_000));
        let long_names =
            format!(r#"{{"name":"m","fields":{{"{}":[{}0]}}}}"#, "x".repeat(200), "0,".repeat(5000));
        for (text, error) in [
            ("{", "invalid JSON"),
            ("[1]", "must be a JSON object"),
            (r#"{"state":"ok"}"#, "no object \"fields\""),
            (r#"{"fields":{"a":1}}"#, "no \"name\""),
            (r#"{"fields":{"a":null},"name":"m"}"#, "no field"),
            (&"[".repeat(1000), "recursion limit"),
            (&many, "too many values"),
            (&long_names, "more than 512 KiB"),
        ] {
            assert!(lines(text, &Layout::Readings).unwrap_err().contains(error), "{error}");
        }
    }
}
