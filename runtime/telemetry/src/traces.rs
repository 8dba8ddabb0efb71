//! Takes the spans of handlers and of the ingress, and encodes them as OTLP's messages.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use sampan_trace::{Kind, Record, Sink, Source, Tracing, Value};

use crate::Telemetry;
use crate::budget::Class;
use crate::otlp::{self, KeyValue, Resource, Span, Status};

/// `SPAN_KIND_SERVER` and `SPAN_KIND_CLIENT`.
const SERVER: i32 = 2;
const CLIENT: i32 = 3;
/// `STATUS_CODE_ERROR`.
const ERROR: i32 = 2;

impl Telemetry {
    /// The settings for those who make spans; `None` if spans are not exported.
    #[must_use]
    pub fn tracing(&self) -> Option<Tracing> {
        self.0
            .exports(Class::Traces)
            .then(|| Tracing { sampler: self.0.sampler, sink: Arc::new(self.clone()) })
    }
}

impl Sink for Telemetry {
    fn export(&self, source: &Source, record: Record) {
        let source: Vec<_> = source.iter().map(|(key, value)| (*key, value.as_str())).collect();
        let resource = Resource::new(&self.0.common(), &source);
        self.0.push(Class::Traces, otlp::traces(resource, span(record)));
    }
}

pub(crate) fn span(record: Record) -> Span {
    let Record { context, name, kind, start, duration, attributes, has_failed } = record;
    let attributes = attributes.iter().map(|(key, value)| match value {
        Value::String(text) => KeyValue::string(key, text),
        Value::Integer(number) => KeyValue::int(key, *number),
    });
    Span {
        trace_id: context.trace_id.to_be_bytes().into(),
        span_id: context.span_id.to_be_bytes().into(),
        trace_state: context.state,
        parent_span_id: context.parent_id.map(|id| id.to_be_bytes().into()).unwrap_or_default(),
        name,
        kind: match kind {
            Kind::Server => SERVER,
            Kind::Client => CLIENT,
        },
        start_time_unix_nano: nanos(start),
        end_time_unix_nano: nanos(start + duration),
        attributes: attributes.collect(),
        status: has_failed.then_some(Status { code: ERROR }),
    }
}

fn nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or_default()
}
