//! The spans of requests, for a node that exports traces. The node adds those of outgoing requests and of queries to the span that
//! was entered last. The spans are global, because queries are made within the engine, and requests by the event loop.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use sampan_http::Request;

use self::generated::sampan::js::trace::{self, Span};
use crate::engine::CallId;

// The node contains this module, so the interface has no versions.
#[allow(unsafe_code, missing_docs, clippy::all, clippy::restriction, reason = "generated")]
mod generated {
    wit_bindgen::generate!({
        path: [],
        inline: "package sampan:js;
            interface trace {
                is-enabled: func() -> bool;
                resource span { enter: func(); end: func(status: u16); }
                begin: func(method: string, target: string, traceparent: string, tracestate: string) -> option<span>;
                leave: func();
            }
            world traces { import trace; }",
    });
}

/// Native tests run without a node.
static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| cfg!(target_os = "wasi") && trace::is_enabled());

thread_local! {
    static SPANS: RefCell<BTreeMap<CallId, Span>> = RefCell::default();
}

pub fn begin(call: CallId, request: &Request) {
    let header =
        |wanted| request.headers.iter().find(|(name, _)| name == wanted).map_or("", |(_, value)| value);
    if *IS_ENABLED
        && let Some(span) =
            trace::begin(&request.method, &request.target, header("traceparent"), header("tracestate"))
    {
        SPANS.with_borrow_mut(|spans| spans.insert(call, span));
    }
}

/// Says for which call the next outgoing request or query is made.
pub fn enter(call: Option<CallId>) {
    if *IS_ENABLED {
        SPANS.with_borrow(|spans| {
            call.and_then(|call| spans.get(&call)).map_or_else(trace::leave, Span::enter)
        });
    }
}

/// Ends a request's span, when the head of its response is known.
pub fn end(call: CallId, status: u16) {
    if let Some(span) = SPANS.with_borrow_mut(|spans| spans.remove(&call)) {
        span.end(status);
    }
}
