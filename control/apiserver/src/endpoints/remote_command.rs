//! `pods/exec` and `pods/attach`: a connection to a command in a container, or to its own program.
//!
//! The pod's node speaks with the client; this server decides whether the user may do it, and which
//! container is meant. The bytes are passed on as they are.

use std::sync::Arc;

use http::header::{
    CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sampan_api::scheme;
use sampan_api::status::Status;
use sampan_streaming::{relay, upgrade};
use serde_json::Value;

use super::{log, pod_port};
use crate::body::Body;
use crate::call::{Call, authz};
use crate::request::{Query, RequestInfo};

/// The headers that say how the connection is to go on.
const PASSED_ON: [HeaderName; 4] = [
    SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION,
    HeaderName::from_static("x-stream-protocol-version"),
];

/// Runs a command in a container.
pub(super) async fn exec(call: &Arc<Call>) -> Result<Response<Body>, Status> {
    let mut options = options(&call.query)?;
    let command: Vec<&str> = call.query.all("command").collect();
    if command.is_empty() {
        return Err(Status::bad_request("you must specify at least one command for the container"));
    }
    for word in command {
        options.push_str("&command=");
        options.extend(utf8_percent_encode(word, NON_ALPHANUMERIC));
    }
    connect(call, "exec", &options).await
}

/// Connects to a container's own program.
pub(super) async fn attach(call: &Arc<Call>) -> Result<Response<Body>, Status> {
    let options = options(&call.query)?;
    connect(call, "attach", &options).await
}

/// The streams that are wanted, as parameters for the node. Output and error are, unless the client says no; a
/// terminal shows both as one.
fn options(query: &Query) -> Result<String, Status> {
    let shown = |name: &str| query.get(name).is_none() || query.flag(name);
    let (stdin, tty) = (query.flag("stdin"), query.flag("tty"));
    let (stdout, stderr) = (shown("stdout"), shown("stderr") && !tty);
    if !stdin && !stdout && !stderr {
        return Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    let flags = [("input", stdin), ("output", stdout), ("error", stderr), ("tty", tty)];
    Ok(flags.map(|(name, set)| format!("{name}={}", u8::from(set))).join("&"))
}

async fn connect(call: &Arc<Call>, what: &str, options: &str) -> Result<Response<Body>, Status> {
    if call.info.verb != "create" {
        // WebSocket begins with a GET, and users who may only read may not run commands in pods.
        authz::may(call, &RequestInfo { verb: "create".to_owned(), ..call.info.clone() }).await?;
    }
    let (namespace, name) = (&call.info.namespace, &call.info.name);
    let resource = scheme::by_gvr("", "v1", "pods").ok_or_else(Status::no_such_resource)?;
    let registry = call.catalog.registry(resource).ok_or_else(Status::no_such_resource)?;
    let pod = registry.get(resource, namespace, name).await?.value;
    let container = log::container(&pod, name, call.query.get("container").filter(|name| !name.is_empty()))?;
    let text = |path| pod.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let (node, uid) = (text("/spec/nodeName"), text("/metadata/uid"));
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    }
    let path = format!("/{what}/{namespace}/{name}/{container}?uid={uid}&{options}");
    let mut answer = pod_port::nodes(call)?.request(node, request(call, &path)?).await.map_err(|error| {
        tracing::warn!(node, error = &error as &dyn std::error::Error, "request to a node failed");
        Status::unavailable(error.to_string())
    })?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(log::refusal(answer).await);
    }
    // It is about one connection, and does not come through; clients insist on it.
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    if let (Some(client), node) = (call.upgrade.clone(), hyper::upgrade::on(&mut answer)) {
        sampan_util::spawn(async move {
            if let (Ok(client), Ok(node)) = tokio::join!(client, node) {
                relay::run(TokioIo::new(client), TokioIo::new(node)).await;
            }
        });
    }
    Ok(answer)
}

fn request(call: &Call, path: &str) -> Result<Request<Body>, Status> {
    let wanted =
        upgrade::wanted(&call.headers).and_then(|protocol| HeaderValue::from_bytes(protocol.as_bytes()).ok());
    let wanted = wanted.filter(|_| call.upgrade.is_some());
    let wanted = wanted.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    let mut request = Request::get(path).body(Body::empty()).map_err(|e| Status::internal(e.to_string()))?;
    let headers = request.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, wanted);
    for name in PASSED_ON {
        for value in call.headers.get_all(&name) {
            headers.append(name.clone(), value.clone());
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_named_and_a_terminal_has_one_output() {
        for (query, expected) in [
            ("stdin=true&stdout=true&stderr=true", Ok("input=1&output=1&error=1&tty=0")),
            ("", Ok("input=0&output=1&error=1&tty=0")),
            ("stdout=1&stderr=true&tty=true", Ok("input=0&output=1&error=0&tty=1")),
            ("stdin=1&stdout=false&stderr=0", Ok("input=1&output=0&error=0&tty=0")),
            ("stdout=false&stderr=false", Err("you must specify at least 1 of stdin, stdout, stderr")),
        ] {
            let got = options(&Query::parse(query)).map_err(|status| status.message);
            assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned), "{query}");
        }
    }
}
