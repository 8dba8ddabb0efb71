//! The pod's end: a node connects to its own pod for a client on another node. It allows only
//! the addresses of its present pods and endpoints, and to nodes of other sites only the endpoints of shared Services.

use std::net::SocketAddr;
use std::time::Duration;

use sampan_apiserver::http1;
use sampan_http::buffers::datagrams::machine_source;
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::socket;
use sampan_network::service::Protocol;
use sampan_resources::ports::{self, Transport};
use sampan_transport::{Connection, PeerIdentity, Purpose, Role, Stream};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::own::OwnPods;
use super::{Kind, StreamError, StreamMemory, StreamRequest, datagrams};

/// The time limit for connecting to a pod of this machine; it is exceeded only if the pod's queue is full.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time without a stream, a connection for pods is closed: its keep-alives cost as much as those of the main one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Connects a stream to one of this node's pods, after a response that says so.
pub(crate) async fn serve(stream: Stream, ask: &StreamRequest, node: &OwnPods) {
    let peer = stream.connection().map(|connection| connection.peer().clone());
    let may = |ask: &StreamRequest, peer: &PeerIdentity| match ask {
        StreamRequest::Kubelet { .. } => peer.role == Role::Server,
        ask => ask.may_come_from(peer),
    };
    if peer.as_ref().is_some_and(|peer| !may(ask, peer)) {
        return super::finish(
            stream,
            Err(StreamError::new(Kind::Forbidden, "a node may not send this request")),
        )
        .await;
    }
    // A server has checked the requests that it relays, of which only some name their sender.
    let sender = peer.as_ref().filter(|peer| peer.role == Role::Node).map(|peer| peer.name.as_str());
    let check = || sender.or(ask.from()).map_or(Ok(()), |sender| check_site(node, sender, ask));
    super::while_allowed(stream, check, |stream| deliver(stream, ask, node)).await;
}

/// Refuses a request from another site, unless it is for an endpoint of a shared Service. Packets are checked one by one.
fn check_site(node: &OwnPods, sender: &str, ask: &StreamRequest) -> Result<(), StreamError> {
    let (protocol, to) = match ask {
        StreamRequest::Tcp { to, .. } | StreamRequest::TcpFrom { to, .. } => (Protocol::Tcp, *to),
        StreamRequest::Udp { to, .. } | StreamRequest::UdpFrom { to, .. } => (Protocol::Udp, *to),
        _ => return Ok(()),
    };
    if node.packets().is_none_or(|packets| packets.overlay().accepts_stream(sender, protocol, to)) {
        return Ok(());
    }
    Err(StreamError::leaves_site(sender, node.node()))
}

async fn deliver(mut stream: Stream, ask: &StreamRequest, node: &OwnPods) {
    let memory = match StreamMemory::lease(ask) {
        Ok(memory) => memory,
        Err(fault) => return super::finish(stream, Err(fault)).await,
    };
    match ask {
        StreamRequest::Packets { node: name, from } => match node.packets().filter(|_| name == node.node()) {
            Some(packets) => {
                if super::confirm(&mut stream).await {
                    packets.accept(from, stream);
                }
            }
            None => {
                super::finish(
                    stream,
                    Err(StreamError::new(Kind::Unsupported, "this node does not forward packets")),
                )
                .await
            }
        },
        StreamRequest::Tcp { .. } | StreamRequest::TcpFrom { .. } => match tcp(node, ask).await {
            Ok(pod) => {
                if super::confirm(&mut stream).await {
                    copy_stream(stream, pod, memory).await;
                }
            }
            Err(fault) => super::finish(stream, Err(fault)).await,
        },
        StreamRequest::Udp { .. } | StreamRequest::UdpFrom { .. } => match udp(node, ask).await {
            Ok(pod) => {
                if super::confirm(&mut stream).await {
                    datagrams::serve(stream, pod).await;
                }
            }
            Err(fault) => super::finish(stream, Err(fault)).await,
        },
        StreamRequest::Kubelet { .. } => {
            if super::confirm(&mut stream).await {
                http1::serve(stream, node.service()).await;
            }
        }
        StreamRequest::Known => super::finish(stream, Ok(())).await,
        StreamRequest::Line | StreamRequest::MakeLine | StreamRequest::Server => {
            super::finish(
                stream,
                Err(StreamError::new(Kind::Unsupported, "this request is not supported by a node")),
            )
            .await;
        }
    }
}

async fn copy_stream(mut stream: Stream, pod: TcpStream, memory: StreamMemory) {
    if let Err(error) = memory.carry(&mut stream, &mut Relayed::server(pod)).await {
        tracing::debug!(%error, "a connection to a pod broke");
    }
}

/// Checks a request for a pod. Returns the pod's address, and the source if the client is a pod of another node: the loopback
/// address that stands for the client's on this machine.
fn resolve(node: &OwnPods, ask: &StreamRequest) -> Result<(SocketAddr, Option<SocketAddr>), StreamError> {
    let (name, to, client) = match ask {
        StreamRequest::Tcp { node, to } | StreamRequest::Udp { node, to } => (node, *to, None),
        StreamRequest::TcpFrom { node, to, from, client }
        | StreamRequest::UdpFrom { node, to, from, client } => (node, *to, Some((from, *client))),
        _ => return Err(StreamError::new(Kind::Unsupported, "the request is not for a pod")),
    };
    if name != node.node() {
        return Err(StreamError::new(Kind::NotHere, format!("this is node {:?}, not {name:?}", node.node())));
    }
    if !node.has_pod_at(to) {
        return Err(StreamError::new(Kind::Forbidden, format!("{to} is not a pod address of node {name:?}")));
    }
    let Some((from, client)) = client else { return Ok((to, None)) };
    let source = node.packets().and_then(|packets| packets.overlay().stand_in(from, client));
    let source = source.ok_or_else(|| {
        StreamError::new(Kind::Forbidden, format!("{client} is not a pod address of node {from:?}"))
    })?;
    Ok((to, Some(SocketAddr::new(source.into(), 0))))
}

async fn tcp(node: &OwnPods, ask: &StreamRequest) -> Result<TcpStream, StreamError> {
    let (to, source) = resolve(node, ask)?;
    let late = || StreamError::new(Kind::TimedOut, format!("the pod at {to} does not respond"));
    Ok(timeout(DIAL_TIMEOUT, dial(to, source)).await.map_err(|_| late())??)
}

async fn dial(to: SocketAddr, source: Option<SocketAddr>) -> std::io::Result<TcpStream> {
    let Some(source) = source else { return socket::connect(to).await };
    let socket = TcpSocket::new_v4()?;
    socket::limit_backend(&socket);
    socket.bind(source)?;
    socket.connect(to).await
}

async fn udp(node: &OwnPods, ask: &StreamRequest) -> Result<UdpSocket, StreamError> {
    let (to, source) = resolve(node, ask)?;
    let socket = UdpSocket::bind(source.unwrap_or_else(|| machine_source(to.ip()))).await?;
    socket.connect(ports::destination(Transport::Udp, to)?).await?;
    Ok(socket)
}

/// Serves the streams that a server opens on a connection for pods, until it ends.
pub(crate) async fn serve_line(connection: Connection, node: OwnPods) {
    let serving = async {
        while let Ok((purpose, stream)) = connection.accept().await {
            accept_stream(purpose, stream, &node);
        }
    };
    tokio::select! {
        () = serving => {}
        () = connection.unused_for(IDLE_TIMEOUT) => connection.close("no stream has used it for a while"),
    }
}

/// Serves a stream that another machine opened, in a task of its own.
pub(crate) fn accept_stream(purpose: Purpose, mut stream: Stream, node: &OwnPods) {
    let node = node.clone();
    match purpose {
        Purpose::Node => {
            sampan_util::spawn(http1::serve(stream, node.service()));
        }
        Purpose::Pod => {
            sampan_util::spawn(async move {
                if let Some(ask) = super::read_request(&mut stream).await {
                    serve(stream, &ask, &node).await;
                }
            });
        }
        purpose => tracing::debug!(%purpose, "a machine opened a stream of a kind that nodes do not accept"),
    }
}
