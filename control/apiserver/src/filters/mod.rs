//! The filter chain, which handles every request, from the network and from within the process: panics and metrics
//! → limits → authentication → audit → impersonation → authorization → flow control → memory → endpoint.
//!
//! Each filter has a file of its own; this file sets their order. Admission runs later, in the registry, where the
//! object is known.

mod authn;
mod authorization;
mod extension;
mod impersonation;
mod limits;
mod memory;
mod websocket_token;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use sampan_api::status::Status;
use serde_json::Value;

use crate::audit::{Level, ResponseDetails};
use crate::body::Body;
use crate::call::Call;
use crate::memory::{Account, Client, Reader};
use crate::request::{Query, RequestInfo, decode};
use crate::server::LocalService;
use crate::state::ServerState;
use crate::warnings::Warnings;
use crate::{audit, discovery, endpoints, metrics, respond};

pub(crate) use authn::Caller;
pub use websocket_token::take_websocket_token;

const AUDIT_ID: &str = "audit-id";

/// Serves one request. The future is boxed, so that crates that await it do not compile all endpoints again.
pub(crate) fn handle(
    state: Arc<ServerState>,
    caller: Caller,
    client: Option<Arc<Client>>,
    mut request: Request<Body>,
) -> BoxFuture<'static, Response<Body>> {
    let account = Account::open(&state.memory, client.as_deref(), &mut request);
    Box::pin(async move {
        match account {
            Ok(account) => {
                let response = measured(state, caller, Arc::clone(&account), request).await;
                account.respond(client.as_deref(), response)
            }
            Err(status) => respond::status(&status),
        }
    })
}

async fn measured(
    state: Arc<ServerState>,
    caller: Caller,
    account: Arc<Account>,
    request: Request<Body>,
) -> Response<Body> {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let info = RequestInfo::parse(request.method(), request.uri().path(), &query);
    let id = request_id(&request);
    let head = request.method() == http::Method::HEAD;
    let mut running = metrics::InFlightRequest::begin(&state, &info, &query, request.headers());
    let work = Box::pin(chain(state, caller, account, request, info, query, id.clone()));
    let mut response = match running.observe(AssertUnwindSafe(work).catch_unwind()).await {
        Ok(response) => response,
        Err(_) => {
            tracing::error!(audit_id = id, "a request handler panicked; only that request failed");
            respond::status(&Status::internal("the server panicked while it served the request"))
        }
    };
    if let Ok(id) = HeaderValue::from_bytes(id.as_bytes()) {
        response.headers_mut().insert(AUDIT_ID, id);
    }
    response
        .headers_mut()
        .entry(http::header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-cache, private"));
    if head {
        *response.body_mut() = Body::empty();
    }
    running.record_response(response)
}

/// The client's own id for the request, if it is a decent one; else a new one.
fn request_id(request: &Request<Body>) -> String {
    let given = request.headers().get(AUDIT_ID).and_then(|v| v.to_str().ok());
    match given.filter(|id| !id.is_empty() && id.len() <= 64) {
        Some(id) => id.to_owned(),
        None => uuid::Uuid::new_v4().to_string(),
    }
}

async fn chain(
    state: Arc<ServerState>,
    caller: Caller,
    account: Arc<Account>,
    request: Request<Body>,
    info: RequestInfo,
    query: Query,
    id: String,
) -> Response<Body> {
    let received = jiff::Timestamp::now();
    let (mut parts, body) = request.into_parts();
    if let Some(pages) = state.pages.as_ref().filter(|_| [Method::GET, Method::HEAD].contains(&parts.method))
        && let Some(page) = pages(&info.path)
    {
        return page;
    }
    take_websocket_token(&mut parts.headers);
    let claimed = caller.claimed();
    let user = match authn::authenticate(&state, caller, &parts.headers, &info).await {
        Ok(user) => user,
        Err(status) => {
            if let Some(log) = &state.audit
                && let Some(entry) = audit::Entry::new(log, (&id, false), received, &claimed, &info, &parts)
            {
                entry.refuse(log, &status);
            }
            return respond::status(&status);
        }
    };
    if let Some(data) = state.page_data.as_ref().filter(|_| parts.method == Method::GET && !info.is_resource)
        && let Some(response) = data(
            &parts,
            LocalService::new(Arc::clone(&state), user.clone()).read_by(Reader(Arc::clone(&account))),
        )
    {
        if sampan_streaming::upgrade::wanted(&parts.headers).is_some()
            && let Err(status) = account.become_stream(&user.name, crate::memory::cost::stream("")).await
        {
            return respond::status(&status);
        }
        return response.await;
    }
    let upgrade = parts.extensions.remove::<OnUpgrade>();
    let extended = if extension::is_for_router(&info) { state.extension.clone() } else { None };
    let long_running = info.is_long_running(&query) || extended.is_some();
    let log = state.audit.as_ref();
    let entry =
        log.and_then(|log| audit::Entry::new(log, (&id, long_running), received, &user, &info, &parts));
    if let Some(log) = log {
        audit::record_action(log, &id, &user, &parts);
    }
    let level = entry.as_ref().map_or(Level::None, audit::Entry::level);
    let call = Call {
        state: Arc::clone(&state),
        catalog: state.catalog_for(&info).await,
        info,
        query,
        uri: parts.uri.clone(),
        headers: parts.headers,
        upgrade,
        user,
        body: bytes::Bytes::new(),
        account: Arc::clone(&account),
        warnings: Warnings::default(),
        now: received,
    };
    let answered = match extended {
        Some(router) => {
            let head = (parts.method, parts.uri, parts.version, parts.extensions);
            extension::serve(call, router, head, body).await
        }
        None => {
            let timeout = call.query.get("timeout").map(str::to_owned);
            limits::within_deadline(long_running, timeout.as_deref(), serve(call, body, level)).await
        }
    };
    let (mut response, mut remarks) =
        answered.unwrap_or_else(|status| (respond::status(&status), ResponseDetails::default()));
    if let (Some(log), Some(entry)) = (&state.audit, entry) {
        if level == Level::RequestResponse && !long_running {
            (*response.body_mut(), remarks.answered) =
                account.peek_json(std::mem::take(response.body_mut())).await;
        }
        entry.finish(log, remarks, response.status());
    }
    response
}

/// The inner filters and the endpoint. Also what the audit log wants to know.
async fn serve(
    mut call: Call,
    body: Body,
    level: Level,
) -> Result<(Response<Body>, ResponseDetails), Status> {
    let impersonated = admit(&mut call).await?;
    let class = call.state.flows.class(&call.user, &call.info);
    let class = class.filter(|_| !call.info.is_long_running(&call.query));
    let _seat = match &class {
        Some(class) => {
            let queued = Instant::now();
            let seat = call.state.flows.admit(class).await;
            metrics::exclude_from_sli(queued.elapsed());
            seat.inspect_err(|_| metrics::count_termination())?
        }
        None => None,
    };
    call.body = call.account.read(body).await?;
    memory::lease(&call).await?;
    let call = Arc::new(call);
    let answered = if let Some(remote) = endpoints::aggregated::remote(&call) {
        endpoints::aggregated::serve(&call, &remote).await
    } else if call.info.is_resource {
        let answered = endpoints::dispatch(Arc::clone(&call)).await;
        call.state.wait_until_served(&call.info).await;
        answered
    } else {
        discovery::serve(&call).await
    };
    let mut response = answered.unwrap_or_else(|status| respond::status(&status));
    if call.query.flag("pretty") && !call.info.is_long_running(&call.query) && call.info.subresource != "log"
    {
        call.account.retain(response.body().size_hint().lower());
        response = respond::indented(response);
    }
    if let Some(class) = &class {
        class.name(response.headers_mut());
    }
    for warning in call.warnings.take() {
        if let Ok(value) = HeaderValue::from_bytes(warning_header(&warning).as_bytes()) {
            response.headers_mut().append(http::header::WARNING, value);
        }
    }
    let sent = if level >= Level::Request
        && call.info.method != Method::GET
        && !call.info.is_long_running(&call.query)
    {
        sent(&call)
    } else {
        None
    };
    Ok((
        response,
        ResponseDetails {
            impersonated,
            annotations: call.warnings.take_audit_annotations(),
            sent,
            answered: None,
        },
    ))
}

/// The object, patch or options in a request's body, for the audit log.
fn sent(call: &Call) -> Option<Value> {
    let patch = serde_json::from_slice(&call.body).ok();
    patch
        .or_else(|| decode::body(call.content_type(), &call.body, ("", "")).ok().map(|decoded| decoded.value))
}

/// Impersonation and authorization. The user that was impersonated, if one was.
async fn admit(call: &mut Call) -> Result<Option<String>, Status> {
    let impersonated = impersonation::apply(call).await?;
    authorization::check(call).await?;
    Ok(impersonated)
}

/// A warning as RFC 7234 wants it: one line, quoted.
fn warning_header(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '"' | '\\' => {
                quoted.push('\\');
                quoted.push(c);
            }
            c if c.is_control() => quoted.push(' '),
            c => quoted.push(c),
        }
    }
    format!("299 - \"{quoted}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_quoted_on_one_line() {
        assert_eq!(warning_header("unknown field \"spec.x\""), "299 - \"unknown field \\\"spec.x\\\"\"");
        assert_eq!(warning_header("a\nb\\"), "299 - \"a b\\\\\"");
    }
}
