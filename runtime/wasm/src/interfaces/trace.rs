//! `sampan:js/trace`: the script engine is a server with its own sockets, so it tells the node where its requests begin and
//! end, and for which one it works. The node adds the spans of outgoing requests and of queries.

use http::uri::Scheme;
use http::{Request, StatusCode};
use sampan_trace::{Parent, Span, TRACEPARENT, TRACESTATE};
use wasmtime::component::{Resource, ResourceType};

use super::{Instance, delete};
use crate::guest::{CurrentSpan, Guest, HasGuest as _};

/// The resource `span`. It stays a parent after its end, for the work that follows a response.
struct RequestSpan {
    parent: Parent,
    open: Option<Span>,
}

/// A request's method, target, `traceparent` and `tracestate`.
type Head = (String, String, String, String);

pub(super) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    instance.resource("span", ResourceType::host::<RequestSpan>(), |mut store, number| {
        delete(store.data_mut().guest_mut(), Resource::<RequestSpan>::new_own(number))
    })?;
    instance
        .func_wrap("is-enabled", |store, (): ()| Ok((store.data().guest().container().tracer.is_some(),)))?;
    instance.func_wrap("begin", |mut store, head: Head| {
        let guest = store.data_mut().guest_mut();
        let span = begin(guest, head);
        Ok((span.map(|span| guest.table().push(span)).transpose()?,))
    })?;
    instance.func_wrap("[method]span.enter", |mut store, (span,): (Resource<RequestSpan>,)| {
        let guest = store.data_mut().guest_mut();
        let parent = guest.table().get(&span)?.parent.clone();
        guest.outgoing.span = CurrentSpan::Fixed(Some(parent));
        Ok(())
    })?;
    instance.func_wrap("[method]span.end", |mut store, (span, status): (Resource<RequestSpan>, u16)| {
        if let Some(mut open) = store.data_mut().guest_mut().table().get_mut(&span)?.open.take()
            && let Ok(status) = StatusCode::from_u16(status)
        {
            open.set_status(status);
        }
        Ok(())
    })?;
    instance.func_wrap("leave", |mut store, (): ()| {
        store.data_mut().guest_mut().outgoing.span = CurrentSpan::Fixed(None);
        Ok(())
    })
}

fn begin(guest: &Guest, (method, target, traceparent, tracestate): Head) -> Option<RequestSpan> {
    let tracer = guest.container().tracer.as_ref()?;
    let mut request = Request::builder().method(method.as_str()).uri(target).body(()).ok()?;
    for (name, text) in [(TRACEPARENT, traceparent), (TRACESTATE, tracestate)] {
        if let Ok(value) = text.try_into() {
            request.headers_mut().insert(name, value);
        }
    }
    let span = tracer.server_span(&mut request, &Scheme::HTTP);
    Some(RequestSpan { parent: span.as_parent().clone(), open: Some(span) })
}
