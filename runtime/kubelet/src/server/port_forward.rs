//! `GET /portForward/{namespace}/{pod}/{port}?uid=`: a connection to a port of a pod. After the response the request's
//! own connection carries the port's bytes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper_util::rt::TokioIo;
use sampan_cri::{ContainerRuntime, SandboxId};
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::{Reservation, socket};
use sampan_streaming::upgrade;
use tokio::net::TcpStream;

use super::memory::{self, NoMemory, PORTS};
use crate::manager::{Manager, Slot};
use crate::pod::spec;

/// The protocol of the upgraded connection.
const BYTES: &str = "tcp";

/// An error response: status code and text.
type ErrorResponse = (StatusCode, String);

pub(super) async fn get(
    State(manager): State<Arc<Manager>>,
    Path((namespace, name, port)): Path<(String, String, u16)>,
    RawQuery(query): RawQuery,
    mut request: Request,
) -> Response {
    if upgrade::wanted(request.headers()) != Some(BYTES) {
        return (StatusCode::BAD_REQUEST, "Upgrade request required").into_response();
    }
    let Ok(memory) = memory::lease(&PORTS, IDLE_CONNECTION).await else { return NoMemory.into_response() };
    let query = query.unwrap_or_default();
    let uid = query.split('&').find_map(|pair| pair.strip_prefix("uid="));
    let pod = match find(&manager, &namespace, &name, uid) {
        Ok(found) => connect(&*manager.context().config.runtime, &found, port).await,
        Err(refusal) => Err(refusal),
    };
    match pod {
        Ok(pod) => {
            sampan_util::spawn(copy_streams(hyper::upgrade::on(&mut request), pod, memory));
            upgrade::switching::<Body>(HeaderValue::from_static(BYTES))
        }
        Err(refusal) => refusal.into_response(),
    }
}

/// A pod's addresses as seen from the node.
struct Destination {
    sandbox: Option<SandboxId>,
    addresses: Vec<IpAddr>,
}

fn find(
    manager: &Manager,
    namespace: &str,
    name: &str,
    uid: Option<&str>,
) -> Result<Destination, ErrorResponse> {
    let slot =
        manager.by_name(namespace, name).filter(|slot| uid.is_none_or(|uid| spec::uid(&slot.pod()) == uid));
    let slot = slot.ok_or_else(|| (StatusCode::NOT_FOUND, format!("pod {name:?} is not on this node")))?;
    let addresses = addresses(&slot);
    if addresses.is_empty() || slot.running().is_empty() {
        return Err((StatusCode::CONFLICT, format!("pod {name:?} is not running")));
    }
    Ok(Destination { sandbox: slot.sandbox(), addresses })
}

fn addresses(slot: &Slot) -> Vec<IpAddr> {
    let own = slot.status().and_then(|status| status.pod_ip?.parse().ok());
    // In the host's network a program may listen on loopback only.
    let local = spec::host_network(&slot.pod()).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    local.into_iter().chain(own).collect()
}

async fn connect(
    runtime: &dyn ContainerRuntime,
    found: &Destination,
    port: u16,
) -> Result<TcpStream, ErrorResponse> {
    // Programs that listen on the pod's own loopback address are reached through the runtime.
    if let Some(sandbox) = &found.sandbox
        && let Ok(Some(pod)) = runtime.connect(sandbox, port).await
    {
        return Ok(pod);
    }
    let mut why = String::new();
    for address in &found.addresses {
        let to = SocketAddr::new(*address, port);
        match socket::connect(to).await {
            Ok(pod) => return Ok(pod),
            Err(error) => {
                let error = match error.kind() {
                    std::io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
                    _ => error.to_string(),
                };
                why = format!("dial tcp {to}: connect: {error}");
            }
        }
    }
    Err((StatusCode::BAD_GATEWAY, format!("failed to connect to localhost:{port} inside the pod: {why}")))
}

/// Copies bytes until both sides have ended. If the connection breaks, the pod gets a reset instead of an end.
async fn copy_streams(upgrade: hyper::upgrade::OnUpgrade, pod: TcpStream, _memory: Reservation) {
    let mut pod = Relayed::server(pod);
    let carried = match upgrade.await {
        Ok(connection) => copy_bidirectional(&mut TokioIo::new(connection), &mut pod, &PORTS).await,
        Err(error) => Err(std::io::Error::other(error)),
    };
    if let Err(error) = carried {
        tracing::debug!(%error, "port-forward connection to a pod failed");
    }
}
