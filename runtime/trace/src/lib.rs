//! Spans of HTTP requests and SQL statements, with the names of OpenTelemetry's semantic conventions.
//!
//! A [`Tracer`] begins the [`Span`] of a request, and that span's [`Parent`] begins those of the request's work. A span ends
//! when it is dropped, and its [`Record`] goes to a [`Sink`]. This crate does no I/O. While nothing is exported, there is no
//! tracer, and none of this runs.

mod context;
mod requests;
mod sampler;
mod span;
mod statements;
pub mod testing;

pub use context::{Context, TRACEPARENT, TRACESTATE};
pub use sampler::Sampler;
pub use span::{Kind, Parent, Record, Sink, Source, Span, Tracer, Tracing, Value};
