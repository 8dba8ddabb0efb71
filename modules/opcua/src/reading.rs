//! Turns values and events into readings of Telegraf's shape. Pure.

use std::time::Duration;

use opcua_types::{StatusCode, SubStatusCode};
use sampan_telegraf::{Reading, Series, Tags, Timestamps};
use serde_json::{Map, Number, Value as Json};

use crate::map::{Events, Input, Node, Style, Timestamp};
use crate::time;
use crate::ua::{Content, Sample, Scalar, Value, status_name, type_name, without_flags};

/// The layout of the times in events, as in Telegraf.
const RFC_3339: &str = "2006-01-02T15:04:05Z07:00";
/// The most bytes of the names and strings in a reading's fields, so that brokers take its message.
const MAX_FIELD_BYTES: usize = 256 << 10;

/// What a value or an event gives.
#[derive(Debug, PartialEq)]
pub struct Converted {
    /// `None` if nothing is left to publish.
    pub reading: Option<Reading>,
    /// The time at the source, where that is not the reading's timestamp.
    pub source_time: Option<Duration>,
    /// Why the value, or a part of it, is missing.
    pub error: Option<String>,
}

/// The fields of a reading, and the first reason for which one is missing.
#[derive(Default)]
struct Fields {
    values: Map<String, Json>,
    bytes: usize,
    error: Option<String>,
}

/// The reading of a node. A value whose status is not valid is left out, so that only its quality is published.
pub fn of_sample(input: &Input, node: &Node, sample: &Sample, now: Duration) -> Converted {
    let style = &input.style;
    let mut fields = Fields::default();
    let is_named = |status| style.valid_statuses.contains(&status);
    let is_valid =
        sample.status.is_good() || is_named(sample.status) || is_named(without_flags(sample.status));
    if is_valid {
        fields.add(&node.name, &sample.value, &style.time_layout);
    } else {
        fields.error = Some(status_name(sample.status));
    }
    // A good quality alone would pass for a value that is null.
    if !is_valid || fields.error.is_none() || !fields.values.is_empty() {
        fields.values.insert("Quality".into(), quality(sample.status).into());
        if style.has_data_type {
            fields.values.insert("DataType".into(), type_name(sample.value.kind).into());
        }
    }
    let mut series = Series::clone(&node.series);
    series.tags.entry("id".into()).or_insert_with(|| node.address.text.clone());
    let times = Times {
        source: sample.source_time.and_then(time::unix),
        server: sample.server_time.and_then(time::unix),
        now,
    };
    finish(input, series, fields, &times)
}

pub fn of_event(input: &Input, events: &Events, values: &[Value], now: Duration) -> Converted {
    let mut fields = Fields::default();
    let mut times = Times { source: None, server: None, now };
    for ((name, _), value) in events.fields.iter().zip(values) {
        fields.add(name, value, RFC_3339);
        match (name.as_str(), &value.content) {
            ("Time", Content::Scalar(Scalar::Time(ticks))) => times.source = time::unix(*ticks),
            ("ReceiveTime", Content::Scalar(Scalar::Time(ticks))) => times.server = time::unix(*ticks),
            _ => {}
        }
    }
    let mut tags = Tags::new();
    tags.insert("node_id".into(), events.notifier.text.trim_start_matches("ns=0;").into());
    tags.insert("source".into(), input.server.endpoint.url.clone());
    finish(input, Series { measurement: "opcua_event".into(), tags }, fields, &times)
}

struct Times {
    source: Option<Duration>,
    server: Option<Duration>,
    now: Duration,
}

fn finish(input: &Input, series: Series, mut fields: Fields, times: &Times) -> Converted {
    let Style { filter, timestamp, endpoint_tag, .. } = &input.style;
    let unix = match timestamp {
        Timestamp::Gather => times.now,
        Timestamp::Server => times.server.unwrap_or(times.now),
        Timestamp::Source => times.source.or(times.server).unwrap_or(times.now),
    };
    fields.values.retain(|name, _| filter.allows_field(name));
    let mut reading = None;
    if filter.selects(&series) && !fields.values.is_empty() {
        let mut series = filter.modify(&series);
        if let Some(endpoint) = endpoint_tag {
            series.tags.entry("endpoint".into()).or_insert_with(|| endpoint.clone());
        }
        reading = Some(Reading { topic: input.topic.clone(), series, fields: fields.values, unix });
    }
    let source_time = if *timestamp == Timestamp::Source { None } else { times.source };
    Converted { reading, source_time, error: fields.error }
}

impl Converted {
    /// The reading as it is published.
    pub fn into_json(self, timestamps: &mut Timestamps) -> Option<Json> {
        let mut json = timestamps.json(self.reading?);
        if let (Some(object), Some(time)) = (json.as_object_mut(), self.source_time) {
            object.insert("source_timestamp".into(), timestamps.count(time).into());
        }
        Some(json)
    }
}

impl Fields {
    /// Adds a value, or each element of an array as `NAME[INDEX]`.
    fn add(&mut self, name: &str, value: &Value, layout: &str) {
        match &value.content {
            Content::Null => {}
            Content::Scalar(scalar) => self.insert(name.into(), scalar, layout),
            Content::Array(elements) | Content::Matrix(elements) => {
                for (index, element) in elements.iter().enumerate() {
                    self.insert(format!("{name}[{index}]"), element, layout);
                    if self.bytes > MAX_FIELD_BYTES {
                        self.values.clear();
                        self.error = Some("the array is too large for one reading".into());
                        return;
                    }
                }
            }
        }
    }

    fn insert(&mut self, name: String, scalar: &Scalar, layout: &str) {
        match scalar_json(scalar, layout) {
            Ok(json) => {
                self.bytes += name.len() + json.as_str().map_or(0, str::len);
                self.values.insert(name, json);
            }
            Err(why) => _ = self.error.get_or_insert_with(|| why.into()),
        }
    }
}

/// A whole value, as a command would have it.
pub fn value_json(value: &Value, layout: &str) -> Option<Json> {
    match &value.content {
        Content::Null => None,
        Content::Scalar(scalar) => scalar_json(scalar, layout).ok(),
        Content::Array(elements) | Content::Matrix(elements) => {
            elements.iter().map(|element| scalar_json(element, layout).ok()).collect()
        }
    }
}

fn scalar_json(scalar: &Scalar, layout: &str) -> Result<Json, &'static str> {
    let finite =
        |number| Number::from_f64(number).map(Json::Number).ok_or("the value is not a finite number");
    match scalar {
        Scalar::Boolean(value) => Ok((*value).into()),
        Scalar::Signed(value) => Ok((*value).into()),
        Scalar::Unsigned(value) => Ok((*value).into()),
        // The shortest digits give 0.1, where a cast gives 0.10000000149011612.
        Scalar::Float(value) => finite(value.to_string().parse().unwrap_or(f64::NAN)),
        Scalar::Double(value) => finite(*value),
        Scalar::Text(text) => Ok(text.as_str().into()),
        Scalar::Time(ticks) => {
            time::format(*ticks, layout).map(Json::from).or(Err("the time does not fit its layout"))
        }
        Scalar::Unsupported(why) => Err(why),
    }
}

/// A status as Telegraf writes it.
fn quality(status: StatusCode) -> String {
    match SubStatusCode::from_value(without_flags(status).bits()) {
        Some(known) => {
            format!("{} Status{} (0x{:X})", known.description().trim(), known.name(), status.bits())
        }
        None => format!("0x{:X}", status.bits()),
    }
}

#[cfg(test)]
mod tests {
    use opcua_types::VariantScalarTypeId as Type;
    use serde_json::json;

    use super::*;
    use crate::map::tests::load;

    const GOOD: &str = "The operation succeeded. StatusGood (0x0)";

    fn ticks(unix: i64) -> Option<i64> {
        Some((unix + 11_644_473_600) * 10_000_000)
    }

    fn sample(content: Content, status: StatusCode) -> Sample {
        Sample {
            value: Value { kind: Some(Type::Float), content },
            status,
            source_time: ticks(10),
            server_time: ticks(20),
        }
    }

    fn convert(keys: &str, sample: &Sample) -> (Json, Option<String>) {
        let map =
            load(&format!("[[inputs.opcua]]\n{keys}\nnodes = [{{ name = 'a', id = 'ns=2;s=A' }}]")).unwrap();
        let input = &map.inputs[0];
        let mut converted = of_sample(input, &input.nodes[0], sample, Duration::from_secs(30));
        let error = converted.error.take();
        (converted.into_json(&mut Timestamps::new(Duration::from_secs(1))).into(), error)
    }

    #[test]
    fn a_good_value_has_telegrafs_shape_and_its_sources_time() {
        let good = sample(Content::Scalar(Scalar::Float(0.1)), StatusCode::Good);
        let expected = json!({
            "name": "opcua", "tags": {"id": "ns=2;s=A"}, "fields": {"a": 0.1, "Quality": GOOD, "DataType": "Float"},
            "timestamp": 30, "source_timestamp": 10,
        });
        assert_eq!(convert("optional_fields = ['DataType']", &good), (expected, None));
        assert_eq!(convert("timestamp = 'server'", &good).0["timestamp"], 20);
        assert_eq!(convert("timestamp = 'source'", &good).0["timestamp"], 10);
        assert_eq!(
            convert("timestamp = 'source'", &Sample { source_time: Some(0), ..good.clone() }).0["timestamp"],
            20
        );
        assert_eq!(convert("fieldexclude = ['Quality']", &good).0["fields"], json!({"a": 0.1}));
        assert_eq!(convert("tagdrop.id = ['*A']", &good).0, Json::Null);
    }

    #[test]
    fn a_value_that_is_not_good_is_left_out_unless_its_status_is_named() {
        let uncertain = sample(Content::Scalar(Scalar::Signed(5)), StatusCode::UncertainLastUsableValue);
        let (json, error) = convert("", &uncertain);
        assert_eq!(json["fields"].as_object().unwrap().keys().collect::<Vec<_>>(), ["Quality"]);
        assert!(
            json["fields"]["Quality"]
                .as_str()
                .unwrap()
                .ends_with("StatusUncertainLastUsableValue (0x40900000)")
        );
        assert_eq!(error.unwrap(), "UncertainLastUsableValue");
        let (json, error) = convert("workarounds.additional_valid_status_codes = ['0x40900000']", &uncertain);
        assert_eq!((&json["fields"]["a"], error), (&json!(5), None));
        for bits in [0x8fff_0000, 0xc000_0000] {
            assert_eq!(
                convert("", &Sample { status: bits.into(), ..uncertain.clone() }).0["fields"].get("a"),
                None
            );
        }
    }

    #[test]
    fn an_array_gives_its_finite_elements() {
        let array = sample(Content::Array([1.0, f64::NAN, 3.0].map(Scalar::Double).into()), StatusCode::Good);
        let (json, error) = convert("", &array);
        assert_eq!(json["fields"], json!({"a[0]": 1.0, "a[2]": 3.0, "Quality": GOOD}));
        assert_eq!(error.unwrap(), "the value is not a finite number");
        let (json, error) =
            convert("", &sample(Content::Array(vec![Scalar::Text("x".repeat(60_000)); 5]), StatusCode::Good));
        assert_eq!((json, error.unwrap().as_str()), (Json::Null, "the array is too large for one reading"));
    }
}
