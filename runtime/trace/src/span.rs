//! The life of a span, from its tracer to its sink.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crate::{Context, Sampler};

/// The most bytes of an attribute's string. The number of attributes is fixed, so this bounds a span.
pub(crate) const MAX_STRING: usize = 1024;

/// The attributes of the resource that spans come from, such as `k8s.pod.name`.
pub type Source = [(&'static str, String)];

/// Takes the spans that have ended.
pub trait Sink: Debug + Send + Sync {
    /// It is called in the course of a request, and must not block.
    fn export(&self, source: &Source, record: Record);
}

/// A node's settings for spans.
#[derive(Clone, Debug)]
pub struct Tracing {
    /// Which requests are recorded.
    pub sampler: Sampler,
    /// Where their spans go.
    pub sink: Arc<dyn Sink>,
}

/// Begins the spans of one source. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tracer {
    tracing: Tracing,
    source: Arc<Source>,
}

/// Begins spans below another one, also after that has ended. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Parent(Arc<(Tracer, Context)>);

/// An operation in progress. It ends when it is dropped.
#[derive(Debug)]
pub struct Span {
    this: Parent,
    /// Its record and its beginning; `None` if it is not sampled, and only passes its context on.
    recording: Option<Box<(Record, Instant)>>,
}

/// The side of a call that a span describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It serves a request.
    Server,
    /// It waits for a server or a database.
    Client,
}

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    String(String),
    /// An integer.
    Integer(i64),
}

/// What is exported of a span.
#[derive(Clone, Debug)]
pub struct Record {
    /// Its place in its trace.
    pub context: Context,
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: Kind,
    /// When it began.
    pub start: SystemTime,
    /// How long it took.
    pub duration: Duration,
    /// Its attributes.
    pub attributes: Vec<(&'static str, Value)>,
    /// Whether the operation has failed. The attribute `error.type` then says how.
    pub has_failed: bool,
}

impl Tracer {
    /// A tracer whose spans have this source.
    #[must_use]
    pub fn new(tracing: Tracing, source: Vec<(&'static str, String)>) -> Self {
        Self { tracing, source: source.into() }
    }

    /// The span of a request, in its caller's trace or in a new one.
    pub(crate) fn begin(&self, caller: Option<&Context>) -> Span {
        let mut context = caller.map_or_else(Context::root, Context::child);
        let by_caller = caller.map(|caller| caller.is_sampled);
        context.is_sampled = self.tracing.sampler.samples(context.trace_id, by_caller);
        Span::new(self.clone(), context, Kind::Server)
    }
}

impl Parent {
    pub(crate) fn context(&self) -> &Context {
        &self.0.1
    }

    /// The span of a call.
    pub(crate) fn begin(&self) -> Span {
        let (tracer, context) = &*self.0;
        Span::new(tracer.clone(), context.child(), Kind::Client)
    }
}

impl Span {
    fn new(tracer: Tracer, context: Context, kind: Kind) -> Self {
        let recording = context.is_sampled.then(|| {
            let record = Record {
                context: context.clone(),
                name: String::new(),
                kind,
                start: SystemTime::now(),
                duration: Duration::ZERO,
                attributes: Vec::new(),
                has_failed: false,
            };
            Box::new((record, Instant::now()))
        });
        Self { this: Parent(Arc::new((tracer, context))), recording }
    }

    /// This span as the parent of others.
    #[must_use]
    pub fn as_parent(&self) -> &Parent {
        &self.this
    }

    pub(crate) fn record(&mut self) -> Option<&mut Record> {
        self.recording.as_deref_mut().map(|(record, _)| record)
    }

    /// Marks the operation as failed. `error_type` is a class of errors, and never a message, which may quote data.
    /// Only the first failure counts.
    pub fn fail(&mut self, error_type: &str) {
        if let Some(record) = self.record().filter(|record| !record.has_failed) {
            record.has_failed = true;
            record.add_string("error.type", error_type);
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if self.record().is_some_and(|record| record.lacks_response()) {
            self.fail("Cancelled");
        }
        let Some(recording) = self.recording.take() else { return };
        let (mut record, began) = *recording;
        record.duration = began.elapsed();
        let (tracer, _) = &*self.this.0;
        tracer.tracing.sink.export(&tracer.source, record);
    }
}

impl Record {
    pub(crate) fn add_string(&mut self, key: &'static str, value: &str) {
        self.attributes.push((key, Value::String(truncate(value, MAX_STRING).to_owned())));
    }

    pub(crate) fn add_integer(&mut self, key: &'static str, value: u16) {
        self.attributes.push((key, Value::Integer(value.into())));
    }
}

/// The beginning of a string, of at most so many bytes.
pub(crate) fn truncate(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}
