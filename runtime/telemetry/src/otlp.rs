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

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct Status {
    #[prost(int32, tag = "3")]
    pub(crate) code: i32,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Span {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(serialize_with = "hex")]
    pub(crate) trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(serialize_with = "hex")]
    pub(crate) span_id: Vec<u8>,
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) trace_state: String,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(skip_serializing_if = "is_default", serialize_with = "hex")]
    pub(crate) parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(crate) name: String,
    #[prost(int32, tag = "6")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "7")]
    #[serde(serialize_with = "digits")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(serialize_with = "digits")]
    pub(crate) end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    pub(crate) attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) status: Option<Status>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    pub(crate) scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) spans: Vec<Span>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    pub(crate) resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TracesRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) resource_spans: Vec<ResourceSpans>,
}

/// The response of any signal.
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

/// OTLP's JSON has the IDs of traces and spans in hexadecimal digits.
fn hex<S: Serializer>(id: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&sampan_util::hex::encode(id))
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

/// An encoded request with one span.
pub(crate) fn traces(resource: Resource, span: Span) -> Vec<u8> {
    let scope_spans =
        vec![ScopeSpans { scope: Some(Scope { name: "sampan".to_owned() }), spans: vec![span] }];
    let resource_spans = vec![ResourceSpans { resource: Some(resource), scope_spans }];
    TracesRequest { resource_spans }.encode_to_vec()
}

/// The number of log records, data points or spans in concatenated requests.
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
        Signal::Traces => {
            let resources = TracesRequest::decode(batch).unwrap_or_default().resource_spans;
            resources.iter().flat_map(|of| &of.scope_spans).map(|scope| scope.spans.len()).sum()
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
        (Signal::Traces, Protocol::Protobuf) => Some(merged_traces(batch)?.encode_to_vec()),
        (Signal::Traces, Protocol::Json) => serde_json::to_vec(&merged_traces(batch)?).ok(),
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

/// Joins all spans of a resource, because those of several pods and of the ingress alternate. A batch has only one scope.
fn merged_traces(batch: &[u8]) -> Option<TracesRequest> {
    let mut resource_spans: Vec<ResourceSpans> = Vec::new();
    for next in TracesRequest::decode(batch).ok()?.resource_spans {
        let same = resource_spans.iter_mut().find(|kept| kept.resource == next.resource);
        match same.and_then(|kept| kept.scope_spans.first_mut()) {
            Some(scope) => scope.spans.extend(next.scope_spans.into_iter().flat_map(|scope| scope.spans)),
            None => resource_spans.push(next),
        }
    }
    Some(TracesRequest { resource_spans })
}

/// How many records a successful response reports as rejected.
pub(crate) fn rejected(protocol: Protocol, response: &[u8]) -> Option<u64> {
    match protocol {
        Protocol::Protobuf => u64::try_from(Response::decode(response).ok()?.partial_success?.rejected).ok(),
        Protocol::Json => {
            let response: serde_json::Value = serde_json::from_slice(response).ok()?;
            let partial = response.get("partialSuccess")?;
            let names = ["rejectedLogRecords", "rejectedDataPoints", "rejectedSpans"];
            let count = names.into_iter().find_map(|name| partial.get(name))?;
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
    fn spans_are_encoded_as_the_reference_implementation_does() {
        use std::time::{Duration, UNIX_EPOCH};

        use sampan_trace::{Context, Kind, Record};

        let context =
            Context { trace_id: 0xab, span_id: 1, parent_id: None, is_sampled: true, state: String::new() };
        let server = Record {
            context: context.clone(),
            name: "GET".to_owned(),
            kind: Kind::Server,
            start: UNIX_EPOCH + Duration::from_secs(1_700_000_000),
            duration: Duration::from_nanos(5),
            attributes: vec![("server.port", sampan_trace::Value::Integer(80))],
            has_failed: false,
        };
        let context = Context { span_id: 2, parent_id: Some(1), state: "a=1".to_owned(), ..context };
        let client = Record { context, kind: Kind::Client, has_failed: true, ..server.clone() };
        let resource = || Resource::new(&BTreeMap::new(), &[("k8s.node.name", "n1")]);
        let batch = [server, client].map(|record| traces(resource(), crate::traces::span(record))).concat();
        assert_golden("traces", Signal::Traces, &batch);
    }

    #[test]
    fn a_partial_success_has_a_count() {
        assert_eq!(rejected(Protocol::Protobuf, &[0x0a, 2, 0x08, 3]), Some(3));
        assert_eq!(rejected(Protocol::Json, br#"{"partialSuccess":{"rejectedLogRecords":"3"}}"#), Some(3));
        assert_eq!(rejected(Protocol::Json, br#"{"partialSuccess":{"rejectedSpans":2}}"#), Some(2));
        assert_eq!(rejected(Protocol::Json, b"{}"), None);
    }
}
