//! A sink for the tests of the crates that make spans.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Record, Sampler, Sink, Source, Tracer, Tracing, Value};

/// Keeps all spans, with the attributes of their source after their own. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Collector(Arc<Mutex<Vec<Record>>>);

impl Collector {
    /// The settings that export to this collector.
    #[must_use]
    pub fn tracing(&self) -> Tracing {
        Tracing { sampler: Sampler::default(), sink: Arc::new(self.clone()) }
    }

    /// A tracer whose source has no attributes.
    #[must_use]
    pub fn tracer(&self) -> Tracer {
        Tracer::new(self.tracing(), Vec::new())
    }

    /// The spans in the order in which they have ended.
    #[must_use]
    pub fn records(&self) -> Vec<Record> {
        self.0.lock().clone()
    }
}

impl Sink for Collector {
    fn export(&self, source: &Source, mut record: Record) {
        for (key, value) in source {
            record.add_string(key, value);
        }
        self.0.lock().push(record);
    }
}

/// A span's kind, name and attributes in one line.
#[must_use]
pub fn describe(record: &Record) -> String {
    let attributes = record.attributes.iter().map(|(key, value)| match value {
        Value::String(text) => format!(" {key}={text}"),
        Value::Integer(number) => format!(" {key}={number}"),
    });
    format!("{:?} {}{}", record.kind, record.name, attributes.collect::<String>())
}
