//! `proxy` of pods, services and nodes: an HTTP request that is passed on to what they serve.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderName, LOCATION,
    TRANSFER_ENCODING, UPGRADE,
};
use http::uri::Scheme;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rand::seq::IndexedRandom;
use sampan_api::scheme;
use sampan_api::status::Status;
use sampan_streaming::upgrade;
use sampan_util::error::chain;
use tokio::io::copy_bidirectional_with_sizes;
use tokio_rustls::TlsConnector;

use super::{pod_port, proxy_links};
use crate::backends::{PodPorts, pods_behind, port_name};
use crate::body::Body;
use crate::call::Call;
use crate::http1;
use crate::webhook::trust;

/// How much is carried at once.
const BUFFER: usize = 64 << 10;
/// The usual port of the kubelet, which is all of a node that can be reached like this.
const KUBELET: &str = "10250";

/// Passes the request on, and the answer back.
pub(super) async fn serve(call: &Arc<Call>) -> Result<Response<Body>, Status> {
    let (prefix, rest) = split(call);
    if rest.is_none() && call.info.verb == "get" {
        return Ok(with_slash(call));
    }
    let query = call.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = request(call, &format!("/{}{query}", rest.unwrap_or_default()))?;
    // Links in a compressed page could not be rewritten.
    request.headers_mut().remove(ACCEPT_ENCODING);
    let (scheme, name, port) = subject(&call.info.name)?;
    let mut answer = match call.info.resource.as_str() {
        "nodes" => {
            if !matches!(port, None | Some(KUBELET)) && kubelet_port(call, name).await.as_deref() != port {
                return Err(Status::bad_request(format!("only port {KUBELET} of a node can be reached")));
            }
            let answer = pod_port::nodes(call)?.request(name, request).await;
            answer.map_err(|error| Status::unavailable(error.to_string()))?
        }
        "services" => {
            let (pod, port) = endpoint(call, name, port.unwrap_or_default()).await?;
            send_to_pod(&pod_port::find(call, &call.info.namespace, &pod).await?, &scheme, port, request)
                .await?
        }
        _ => {
            let pod = pod_port::find(call, &call.info.namespace, name).await?;
            let port = match port {
                Some(text) => number(text)?,
                None => pod.first.unwrap_or(80),
            };
            send_to_pod(&pod, &scheme, port, request).await?
        }
    };
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        splice_upgraded(call, &mut answer);
    } else {
        strip(answer.headers_mut());
        answer = proxy_links::rewrite(&call.state.memory.budget, answer, prefix).await?;
    }
    Ok(answer)
}

/// The kubelet port in a node's status.
async fn kubelet_port(call: &Call, node: &str) -> Option<String> {
    let resource = scheme::by_gvr("", "v1", "nodes")?;
    let node = call.catalog.registry(resource)?.get(resource, "", node).await.ok()?.value;
    Some(node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port")?.to_string())
}

/// `[SCHEME:]NAME[:PORT]`.
fn subject(text: &str) -> Result<(Scheme, &str, Option<&str>), Status> {
    let parts: Vec<&str> = text.split(':').collect();
    let (scheme, name, port) = match *parts.as_slice() {
        [name] => ("", name, None),
        [name, port] => ("", name, Some(port)),
        [scheme, name, port] => (scheme, name, Some(port)),
        _ => return Err(Status::bad_request(format!("invalid name {text:?}"))),
    };
    let port = port.filter(|port| !port.is_empty());
    match scheme {
        "" | "http" => Ok((Scheme::HTTP, name, port)),
        "https" => Ok((Scheme::HTTPS, name, port)),
        _ => Err(Status::bad_request(format!("unsupported proxy scheme {scheme:?}: expected http or https"))),
    }
}

fn number(text: &str) -> Result<u16, Status> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| Status::bad_request(format!("invalid port {text:?}")))
}

/// The path up to `/proxy`, and what follows the slash behind it; `None` where there is not even a slash.
fn split(call: &Call) -> (&str, Option<&str>) {
    // "", api, v1, (namespaces, NAMESPACE,) RESOURCE, NAME, proxy, the rest
    let parts = if call.info.namespace.is_empty() { 7 } else { 9 };
    let path = call.uri.path();
    let rest = path.splitn(parts, '/').nth(parts - 1);
    (rest.and_then(|rest| path.strip_suffix(rest)?.strip_suffix('/')).unwrap_or(path), rest)
}

/// Relative links need the slash.
fn with_slash(call: &Call) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    let query = call.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if let Ok(location) = HeaderValue::from_bytes(format!("{}/{query}", call.uri.path()).as_bytes()) {
        *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// The request to forward: that of the client with another path.
pub(super) fn request(call: &Call, path: &str) -> Result<Request<Body>, Status> {
    let method = if call.info.method == Method::HEAD { Method::GET } else { call.info.method.clone() };
    let mut request = Request::new(Body::from(call.body.clone()));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().map_err(|_| Status::bad_request(format!("invalid path {path:?}")))?;
    let mut headers = call.headers.clone();
    // The backend does not learn who the caller is here.
    headers.remove(AUTHORIZATION);
    let upgrades =
        upgrade::wanted(&headers).and_then(|protocol| HeaderValue::from_bytes(protocol.as_bytes()).ok());
    strip(&mut headers);
    if let Some(protocol) = upgrades {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    headers.remove(CONTENT_LENGTH);
    headers.entry(HOST).or_insert(HeaderValue::from_static("localhost"));
    *request.headers_mut() = headers;
    Ok(request)
}

/// Removes what is about one connection only.
pub(super) fn strip(headers: &mut HeaderMap) {
    for name in [CONNECTION, UPGRADE, TRANSFER_ENCODING, HeaderName::from_static("keep-alive")] {
        headers.remove(name);
    }
}

async fn send_to_pod(
    pod: &PodPorts,
    scheme: &Scheme,
    port: u16,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let failed =
        |error: &dyn Display| Status::unavailable(format!("error trying to reach port {port}: {error}"));
    let connection = pod.connect(port).await.map_err(|error| Status::unavailable(chain(&error)))?;
    if *scheme == Scheme::HTTP {
        return http1::send(connection, request).await.map_err(|error| failed(&error));
    }
    // As in Kubernetes, the pod's certificate is not verified: nothing says who has signed it.
    let config = trust::config(None, &trust::TlsOptions { identity: None, skip_verify: true });
    let connector = TlsConnector::from(config.map_err(|error| failed(&chain(&error)))?);
    let connection = Box::pin(connector.connect(IpAddr::from(Ipv4Addr::LOCALHOST).into(), connection)).await;
    Box::pin(http1::send(connection.map_err(|error| failed(&error))?, request))
        .await
        .map_err(|error| failed(&error))
}

/// Connects the client with what goes on with another protocol.
pub(super) fn splice_upgraded(call: &Call, answer: &mut Response<Body>) {
    let (Some(client), served) = (call.upgrade.clone(), hyper::upgrade::on(answer)) else { return };
    sampan_util::spawn(async move {
        if let (Ok(client), Ok(served)) = tokio::join!(client, served) {
            let (mut client, mut served) = (TokioIo::new(client), TokioIo::new(served));
            // Either end may break; both then do.
            drop(copy_bidirectional_with_sizes(&mut client, &mut served, BUFFER, BUFFER).await);
        }
    });
}

/// A pod that is ready behind a service's port, and its own port.
async fn endpoint(call: &Call, service: &str, port: &str) -> Result<(String, u16), Status> {
    let namespace = &call.info.namespace;
    let get = async |plural| {
        let resource = scheme::by_gvr("", "v1", plural).ok_or_else(Status::no_such_resource)?;
        let registry = call.catalog.registry(resource).ok_or_else(Status::no_such_resource)?;
        Ok::<_, Status>(registry.get(resource, namespace, service).await?.value)
    };
    let wanted = port_name(&get("services").await?, port).ok_or_else(|| {
        Status::unavailable(format!("no service port {port:?} found for service {service:?}"))
    })?;
    let none = || Status::unavailable(format!("no endpoints available for service {service:?}"));
    let endpoints = match get("endpoints").await {
        Err(status) if status.code == 404 => return Err(none()),
        endpoints => endpoints?,
    };
    pods_behind(&endpoints, &wanted).choose(&mut rand::rng()).cloned().ok_or_else(none)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_have_a_scheme_and_a_port() {
        for (text, expected) in [
            ("web", Ok((Scheme::HTTP, "web", None))),
            ("web:80", Ok((Scheme::HTTP, "web", Some("80")))),
            ("http:web:", Ok((Scheme::HTTP, "web", None))),
            ("https:web:443", Ok((Scheme::HTTPS, "web", Some("443")))),
            ("ftp:web:21", Err("unsupported proxy scheme \"ftp\": expected http or https")),
            ("a:b:c:d", Err("invalid name \"a:b:c:d\"")),
        ] {
            assert_eq!(subject(text).map_err(|s| s.message), expected.map_err(str::to_owned), "{text}");
        }
    }
}
