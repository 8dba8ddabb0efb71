//! Handles one request: finds its rule, forwards it to the backend, returns the response.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, TRANSFER_ENCODING, UPGRADE,
};
use http::{Request, Response, StatusCode, request};
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::TokioIo;
use sampan_client::ObjectKey;
use sampan_http::buffers::Allowance;
use sampan_http::buffers::copy::copy_bidirectional;
use sampan_resources::InFlight;
use sampan_util::error::chain;

use super::Inner;
use super::access::{Decision, Query, decide};
use super::body::{Download, Progress, Upload};
use super::dial::{BackendError, ConnectParams};
use super::gateway::CompiledRule;
use super::headers::{self, Client};
use super::limits::Permit;
use super::memory::{Meter, NoMemory, RequestMemory};
use super::path::Normalized;
use super::routes::{Backend, Route, Selected};
use super::settings::{BackendProtocol, Settings};
use sampan_network::service::{PortName, ServicePort, Via};

/// Counts a request against the limits of its service and its client, until its response has ended.
pub(super) type InProgress = Arc<Leases>;

type Leases = (InFlight, Permit, RequestMemory);

impl Inner {
    /// Handles one request.
    pub(super) async fn respond(&self, request: Request<Incoming>, client: &Client) -> Response<Download> {
        let (mut parts, body) = request.into_parts();
        let written = headers::host(&parts).unwrap_or_default().to_owned();
        let host = headers::normalize_host(&written);
        let routes = Arc::clone(&self.certificates.routes.read());
        if let Some(proof) = routes.acme_response(&host, parts.uri.path()) {
            return text(StatusCode::OK, proof);
        }
        let selected = routes.select(&mut parts, &host, client.tls);
        let (selected, owner, is_logged) = match selected {
            Some(selected @ Selected::Ingress(route)) => (selected, &route.ingress, route.settings.logged),
            Some(selected @ Selected::Gateway(rule)) => (selected, &rule.route, false),
            unmatched => {
                let code = if unmatched.is_some() { StatusCode::NOT_FOUND } else { StatusCode::BAD_REQUEST };
                self.counts.add(&ObjectKey::new("", ""), code);
                return status(code);
            }
        };
        let logged = is_logged.then(|| (Instant::now(), format!("{} {}", parts.method, parts.uri)));
        let query = Query {
            parts: &parts,
            host: &host,
            client: client.address,
            tls: client.tls,
            https: self.https(),
        };
        let response = match (decide(&routes, selected, &query, random), selected) {
            (Decision::Refuse(code), _) => status(code),
            (Decision::Redirect(code, to), _) => redirect(code, &to),
            (_, Selected::None) => status(StatusCode::NOT_FOUND),
            (_, Selected::Gateway(rule)) => {
                Box::pin(self.by_gateway(rule, parts, body, (&written, client))).await
            }
            (decision, Selected::Ingress(main)) => {
                let route = match decision {
                    Decision::Canary(canary) if Box::pin(self.has_endpoints(canary)).await => canary,
                    _ => main,
                };
                self.forward_request((route, None), parts, body, (&written, client)).await
            }
        };
        if let Some((begun, asked)) = logged {
            let (ingress, status, client) = (owner, response.status().as_u16(), client.address);
            let milliseconds = begun.elapsed().as_millis();
            tracing::info!(%ingress, %client, host, asked, status, milliseconds, "request");
        }
        self.counts.add(owner, response.status());
        response
    }

    async fn has_endpoints(&self, route: &Route) -> bool {
        self.backend(route).await.is_some_and(|port| !port.endpoints(Via::Cluster).is_empty())
    }

    /// Responds to a request as a rule of the Gateway API says.
    async fn by_gateway(
        &self,
        rule: &CompiledRule,
        parts: request::Parts,
        body: Incoming,
        (written, client): (&str, &Client),
    ) -> Response<Download> {
        let mut response = if let Some((code, to)) = rule.redirect(&parts, written, client.tls) {
            redirect(StatusCode::from_u16(code).unwrap_or(StatusCode::FOUND), &to)
        } else if let Some(route) = rule.backend(random()) {
            self.forward_request((route, Some(rule)), parts, body, (written, client)).await
        } else {
            status(StatusCode::INTERNAL_SERVER_ERROR)
        };
        rule.change_response(response.headers_mut());
        response
    }

    async fn forward_request(
        &self,
        (route, rule): (&Route, Option<&CompiledRule>),
        mut parts: request::Parts,
        body: Incoming,
        (written, client): (&str, &Client),
    ) -> Response<Download> {
        let settings = &*route.settings;
        let address = client.address.to_canonical();
        let Some(permit) = self.limiter.admit(&route.ingress, &settings.limits, address, Instant::now())
        else {
            return status(StatusCode::SERVICE_UNAVAILABLE);
        };
        let Some(port) = self.backend(route).await else { return status(StatusCode::SERVICE_UNAVAILABLE) };
        let version = parts.version;
        let Some(descriptors) = self.dialer.proxy.take_connection(&port.name) else { return busy(version) };
        let in_flight = client.connection.connection.begin_charged_to(descriptors);
        if settings.largest_body.is_some_and(|most| body.size_hint().lower() > most) {
            return status(StatusCode::PAYLOAD_TOO_LARGE);
        }
        let allowance = self.dialer.proxy.allowance(&port.name);
        let Some(memory) = RequestMemory::lease(&client.connection, &allowance).await else {
            return self.no_memory(&port.name, version);
        };
        let Ok(meter) = Meter::new(&allowance, body.size_hint()).await else {
            return self.no_memory(&port.name, version);
        };
        let is_upgrade = headers::wants_upgrade(&parts);
        let params = ConnectParams {
            port: &port,
            client: client.address,
            settings,
            backend_protocol: backend_protocol(settings, &port, &parts),
            is_upgrade,
        };
        if rewrite(&mut parts, &body, (route, rule), (written, client), &params).is_none() {
            return status(StatusCode::BAD_REQUEST);
        }
        let upgraded = is_upgrade.then(|| parts.extensions.remove::<hyper::upgrade::OnUpgrade>()).flatten();
        let progress = Progress::new(body.is_end_stream());
        let request =
            Request::from_parts(parts, Upload::new(body, settings.largest_body, progress.clone(), meter));
        let answered = tokio::select! {
            biased;
            answered = self.dialer.send(&params, request) => answered,
            () = progress.stalled(settings.send.unwrap_or(settings.read), settings.read) => Err(BackendError::TimedOut),
        };
        let leases = (in_flight, permit, memory);
        match answered {
            Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                upgrade(response, upgraded, leases, allowance)
            }
            Ok(response) => download(response, leases, &allowance).await.unwrap_or_else(|NoMemory| {
                self.dialer.proxy.report_no_memory(&port.name);
                // The backend has processed the request, so the client must not be asked to repeat it.
                status(StatusCode::BAD_GATEWAY)
            }),
            Err(BackendError::NoMemory) => self.no_memory(&port.name, version),
            Err(failure) => {
                let (ingress, service) = (&route.ingress, &port.name);
                tracing::debug!(%ingress, %service, error = %chain(&failure), "an ingress request failed");
                status(failure.status())
            }
        }
    }

    fn no_memory(&self, service: &PortName, version: http::Version) -> Response<Download> {
        self.dialer.proxy.report_no_memory(service);
        busy(version)
    }

    /// The service's port for a rule.
    async fn backend(&self, route: &Route) -> Option<Arc<ServicePort>> {
        let Backend::Service(service, port) = &route.backend else { return None };
        let proxy = &self.dialer.proxy;
        match proxy.wait_for_backend(service, port).await {
            None => Box::pin(proxy.alias(service, port, &self.names)).await,
            found => found,
        }
    }
}

fn random() -> u32 {
    getrandom::u32().unwrap_or_default()
}

fn backend_protocol(settings: &Settings, port: &ServicePort, parts: &request::Parts) -> BackendProtocol {
    let is_http2 = port.speaks_http2 || headers::is_grpc(&parts.headers);
    match settings.backend_protocol {
        BackendProtocol::Http if is_http2 => BackendProtocol::Http2,
        BackendProtocol::Https if is_http2 && settings.backend_tls.is_some() => BackendProtocol::Http2Tls,
        protocol => protocol,
    }
}

/// Turns a client's request into the backend's; `None` if it is invalid.
fn rewrite(
    parts: &mut request::Parts,
    body: &Incoming,
    (route, rule): (&Route, Option<&CompiledRule>),
    (written, client): (&str, &Client),
    params: &ConnectParams<'_>,
) -> Option<()> {
    let path = route.rewritten(parts.uri.path());
    // A group may join the target to a dot segment: `/files..` with `/static/$1`.
    if path.as_deref().is_some_and(|path| Normalized::of(path).is_none_or(|path| path.had_dot_segments)) {
        return None;
    }
    let host = params.settings.host.as_deref().unwrap_or(written);
    let is_http2 = matches!(params.backend_protocol, BackendProtocol::Http2 | BackendProtocol::Http2Tls);
    headers::forward(parts, client, host, path.as_deref(), is_http2)?;
    // Last, so that neither the client's `Connection` header nor the proxy's own headers undo it.
    if let Some(rule) = rule {
        rule.change_request(&mut parts.headers);
    }
    let has_length = parts.headers.contains_key(CONTENT_LENGTH);
    if !(is_http2 || params.is_upgrade || has_length || body.is_end_stream()) {
        // Without this header hyper would leave out the bodies of some methods.
        parts.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    Some(())
}

/// A backend's response as its client gets it.
async fn download(
    response: Response<Download>,
    leases: Leases,
    allowance: &Allowance,
) -> Result<Response<Download>, NoMemory> {
    let (mut parts, mut body) = response.into_parts();
    if let Some(meter) = Meter::new(allowance, body.size_hint()).await? {
        body = Download::Metered(Box::new((body, meter)));
    }
    // A backend that speaks HTTP/1.0 must not end the client's connection.
    parts.version = http::Version::default();
    headers::clean(&mut parts.headers);
    parts.extensions.insert(InProgress::new(leases));
    Ok(Response::from_parts(parts, body))
}

/// Copies bytes between the client and the backend after the protocol has changed.
fn upgrade(
    mut response: Response<Download>,
    client: Option<hyper::upgrade::OnUpgrade>,
    mut leases: Leases,
    allowance: Allowance,
) -> Response<Download> {
    let Some(client) = client else { return status(StatusCode::BAD_GATEWAY) };
    let backend = hyper::upgrade::on(&mut response);
    sampan_util::spawn(async move {
        let (client, backend) = match tokio::try_join!(client, backend) {
            Ok(both) => both,
            Err(error) => return tracing::debug!(%error, "failed to upgrade a connection"),
        };
        leases.2.upgraded(&allowance);
        if let Err(error) =
            copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend), &allowance).await
        {
            tracing::debug!(%error, "an upgraded connection ended early");
        }
        drop(leases);
    });
    let (mut parts, _) = response.into_parts();
    let protocol = parts.headers.get(UPGRADE).cloned();
    headers::clean(&mut parts.headers);
    if let Some(protocol) = protocol {
        parts.headers.insert(UPGRADE, protocol);
    }
    parts.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    Response::from_parts(parts, Download::Text(None))
}

fn status(code: StatusCode) -> Response<Download> {
    text(code, format!("{} {}\n", code.as_u16(), code.canonical_reason().unwrap_or_default()))
}

fn text(code: StatusCode, text: String) -> Response<Download> {
    let mut response = Response::new(Download::Text(Some(Bytes::from(text))));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// The response while a service has used up one of its shares.
fn busy(version: http::Version) -> Response<Download> {
    let mut response = status(StatusCode::SERVICE_UNAVAILABLE);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    // Closing the connection makes room for the clients of other services.
    if version < http::Version::HTTP_2 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn redirect(code: StatusCode, to: &str) -> Response<Download> {
    let Ok(to) = HeaderValue::from_bytes(to.as_bytes()) else { return status(StatusCode::BAD_GATEWAY) };
    let mut response = status(code);
    response.headers_mut().insert(LOCATION, to);
    response
}
