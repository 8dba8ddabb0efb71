//! The messages of OTLP that are sent, in protobuf and in OTLP's JSON.
//!
//! Members of a `oneof` are optional fields, which have the same encoding. Encoded requests of one signal can be
//! concatenated, and the result is a request with the records of all: inbox and spool rely on that.

use std::collections::BTreeMap;

use jiff::Timestamp;
use prost::Message;
use serde::{Serialize, Serializer};

use crate::config::{Protocol, Signal};

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`.
pub(crate) const CUMULATIVE: i32 = 2;

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AnyValue {
    #[prost(string, optional, tag = "1")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) string_value: Option<String>,
    #[prost(int64, optional, tag = "3")]
    #[serde(skip_serializing_if = "is_default", serialize_with = "optional_digits")]
    pub(crate) int_value: Option<i64>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub(crate) attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Scope {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogRecord {
    #[prost(fixed64, tag = "1")]
    #[serde(serialize_with = "digits")]
    pub(crate) time_unix_nano: u64,
    #[prost(int32, tag = "2")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) severity_number: i32,
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) severity_text: String,
    #[prost(message, optional, tag = "5")]
    pub(crate) body: Option<AnyValue>,
    #[prost(message, repeated, tag = "6")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ScopeLogs {
    #[prost(message, optional, tag = "1")]
    pub(crate) scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) log_records: Vec<LogRecord>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResourceLogs {
    #[prost(message, optional, tag = "1")]
    pub(crate) resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) scope_logs: Vec<ScopeLogs>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogsRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) resource_logs: Vec<ResourceLogs>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DataPoint {
    #[prost(fixed64, tag = "2")]
    #[serde(skip_serializing_if = "is_default", serialize_with = "digits")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    #[serde(serialize_with = "digits")]
    pub(crate) time_unix_nano: u64,
    #[prost(double, optional, tag = "4")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) as_double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    #[serde(skip_serializing_if = "is_default", serialize_with = "optional_digits")]
    pub(crate) as_int: Option<i64>,
}

/// A `Sum`, or with only its first field a `Gauge`.
#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Points {
    #[prost(message, repeated, tag = "1")]
    pub(crate) data_points: Vec<DataPoint>,
    #[prost(int32, tag = "2")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_monotonic: bool,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Metric {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "3")]
    pub(crate) unit: String,
    #[prost(message, optional, tag = "5")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) gauge: Option<Points>,
    #[prost(message, optional, tag = "7")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) sum: Option<Points>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ScopeMetrics {
    #[prost(message, optional, tag = "1")]
    pub(crate) scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) metrics: Vec<Metric>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    pub(crate) resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) scope_metrics: Vec<ScopeMetrics>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MetricsRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) resource_metrics: Vec<ResourceMetrics>,
}

/// The response of either signal.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected: i64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// OTLP's JSON has integers of 64 bits as strings.
fn digits<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}

fn optional_digits<S: Serializer>(number: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&number.unwrap_or_default())
}

pub(crate) fn nanos(time: Timestamp) -> u64 {
    u64::try_from(time.as_nanosecond()).unwrap_or_default()
}

impl KeyValue {
    pub(crate) fn string(key: &str, value: &str) -> Self {
        let value = AnyValue { string_value: Some(value.to_owned()), int_value: None };
        Self { key: key.to_owned(), value: Some(value) }
    }

    pub(crate) fn int(key: &str, value: i64) -> Self {
        Self { key: key.to_owned(), value: Some(AnyValue { string_value: None, int_value: Some(value) }) }
    }
}

impl Resource {
    /// The attributes of `common`, and those of `own` that are not empty, which take precedence.
    pub(crate) fn new(common: &BTreeMap<String, String>, own: &[(&str, &str)]) -> Self {
        let mut all: BTreeMap<&str, &str> =
            common.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        all.extend(own.iter().copied().filter(|(_, value)| !value.is_empty()));
        Self { attributes: all.into_iter().map(|(key, value)| KeyValue::string(key, value)).collect() }
    }
}

impl LogRecord {
    pub(crate) fn new(time: Timestamp, body: String) -> Self {
        let body = Some(AnyValue { string_value: Some(body), int_value: None });
        Self { time_unix_nano: nanos(time), body, ..Self::default() }
    }

    /// Sets the severity from a log level or the type of an event.
    pub(crate) fn with_severity(self, text: &str) -> Self {
        let severity_number = match text {
            "TRACE" => 1,
            "DEBUG" => 5,
            "INFO" | "Normal" => 9,
            "WARN" | "Warning" => 13,
            "ERROR" => 17,
            _ => 0,
        };
        Self { severity_number, severity_text: text.to_owned(), ..self }
    }
}

/// An encoded request with log records of one resource.
pub(crate) fn logs(resource: Resource, scope: &str, log_records: Vec<LogRecord>) -> Vec<u8> {
    let scope_logs = vec![ScopeLogs { scope: Some(Scope { name: scope.to_owned() }), log_records }];
    LogsRequest { resource_logs: vec![ResourceLogs { resource: Some(resource), scope_logs }] }.encode_to_vec()
}

/// An encoded request with metrics of one resource.
pub(crate) fn metrics(resource: Resource, metrics: Vec<Metric>) -> Vec<u8> {
    let scope_metrics = vec![ScopeMetrics { scope: Some(Scope { name: "sampan".to_owned() }), metrics }];
    let resource_metrics = vec![ResourceMetrics { resource: Some(resource), scope_metrics }];
    MetricsRequest { resource_metrics }.encode_to_vec()
}

/// The number of log records or data points in concatenated requests.
pub(crate) fn count(signal: Signal, batch: &[u8]) -> u64 {
    let count: usize = match signal {
        Signal::Logs => {
            let resources = LogsRequest::decode(batch).unwrap_or_default().resource_logs;
            resources.iter().flat_map(|of| &of.scope_logs).map(|scope| scope.log_records.len()).sum()
        }
        Signal::Metrics => {
            let resources = MetricsRequest::decode(batch).unwrap_or_default().resource_metrics;
            resources.iter().flat_map(|of| &of.scope_metrics).map(|scope| scope.metrics.len()).sum()
        }
    };
    count as u64
}

/// The body for concatenated requests; `None` if they are damaged.
pub(crate) fn body(signal: Signal, protocol: Protocol, batch: &[u8]) -> Option<Vec<u8>> {
    match (signal, protocol) {
        (Signal::Logs, Protocol::Protobuf) => Some(merged_logs(batch)?.encode_to_vec()),
        (Signal::Logs, Protocol::Json) => serde_json::to_vec(&merged_logs(batch)?).ok(),
        (Signal::Metrics, Protocol::Protobuf) => Some(batch.to_vec()),
        (Signal::Metrics, Protocol::Json) => serde_json::to_vec(&MetricsRequest::decode(batch).ok()?).ok(),
    }
}

/// Joins neighbours with the same resource, so that it is sent once. A batch has only one scope.
fn merged_logs(batch: &[u8]) -> Option<LogsRequest> {
    let mut request = LogsRequest::decode(batch).ok()?;
    request.resource_logs.dedup_by(|next, kept| {
        match (next.scope_logs.as_mut_slice(), kept.scope_logs.as_mut_slice()) {
            ([from], [to]) if next.resource == kept.resource => {
                to.log_records.append(&mut from.log_records);
                true
            }
            _ => false,
        }
    });
    Some(request)
}

/// How many records a successful response reports as rejected.
pub(crate) fn rejected(protocol: Protocol, response: &[u8]) -> Option<u64> {
    match protocol {
        Protocol::Protobuf => u64::try_from(Response::decode(response).ok()?.partial_success?.rejected).ok(),
        Protocol::Json => {
            let response: serde_json::Value = serde_json::from_slice(response).ok()?;
            let partial = response.get("partialSuccess")?;
            let count = partial.get("rejectedLogRecords").or_else(|| partial.get("rejectedDataPoints"))?;
            count.as_u64().or_else(|| count.as_str()?.parse().ok())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Written by `testdata/golden.py` with the package opentelemetry-proto.
    const GOLDEN: &str = include_str!("../testdata/golden.json");

    fn assert_golden(name: &str, signal: Signal, batch: &[u8]) {
        let golden: Value = serde_json::from_str(GOLDEN).unwrap();
        let protobuf = body(signal, Protocol::Protobuf, batch).unwrap();
        assert_eq!(sampan_util::hex::encode(&protobuf), golden[name]["protobuf"].as_str().unwrap());
        let json: Value = serde_json::from_slice(&body(signal, Protocol::Json, batch).unwrap()).unwrap();
        assert_eq!(json, golden[name]["json"]);
        assert_eq!(count(signal, batch), 2);
    }

    #[test]
    fn requests_are_encoded_as_the_reference_implementation_does() {
        let resource = || Resource::new(&BTreeMap::new(), &[("k8s.node.name", "n1")]);
        let time = Timestamp::from_second(1_700_000_000).unwrap();
        let mut first = LogRecord::new(time, "é".to_owned()).with_severity("WARN");
        first.attributes.push(KeyValue::int("k8s.event.count", 0));
        let second = LogRecord::new(time, String::new());
        let batch =
            [logs(resource(), "sampan", vec![first]), logs(resource(), "sampan", vec![second])].concat();
        assert_golden("logs", Signal::Logs, &batch);

        let point = DataPoint { time_unix_nano: nanos(time), ..DataPoint::default() };
        let gauge = Points { data_points: vec![DataPoint { as_int: Some(0), ..point }], ..Points::default() };
        let sum = Points {
            data_points: vec![DataPoint { start_time_unix_nano: 1, as_double: Some(1.5), ..point }],
            aggregation_temporality: CUMULATIVE,
            is_monotonic: true,
        };
        let both = vec![
            Metric { name: "g".to_owned(), unit: "By".to_owned(), gauge: Some(gauge), sum: None },
            Metric { name: "s".to_owned(), unit: "s".to_owned(), gauge: None, sum: Some(sum) },
        ];
        assert_golden("metrics", Signal::Metrics, &metrics(resource(), both));
    }

    #[test]
    fn a_partial_success_has_a_count() {
        assert_eq!(rejected(Protocol::Protobuf, &[0x0a, 2, 0x08, 3]), Some(3));
        assert_eq!(rejected(Protocol::Json, br#"{"partialSuccess":{"rejectedLogRecords":"3"}}"#), Some(3));
        assert_eq!(rejected(Protocol::Json, b"{}"), None);
    }
}
