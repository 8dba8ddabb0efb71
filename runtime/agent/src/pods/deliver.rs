//! The pod's end: a node connects to its own pod for a client on another node. It allows only
//! addresses of its present pods, and to nodes of other sites only the endpoints of shared Services.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sampan_apiserver::http1;
use sampan_http::buffers::socket;
use sampan_network::service::Protocol;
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
        StreamRequest::Udp { to, .. } => (Protocol::Udp, *to),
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
        StreamRequest::Udp { node: name, to } => match udp(node, name, *to).await {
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

/// Copies between a stream and a pod. If the stream breaks, the pod's connection is reset, so that the pod does not
/// see an orderly end.
async fn copy_stream(mut stream: Stream, mut pod: TcpStream, memory: StreamMemory) {
    if let Err(error) = memory.carry(&mut stream, &mut pod).await {
        tracing::debug!(%error, "a connection to a pod broke");
        drop(pod.set_zero_linger());
    }
}

fn check(node: &OwnPods, name: &str, to: SocketAddr) -> Result<(), StreamError> {
    if name != node.node() {
        return Err(StreamError::new(Kind::NotHere, format!("this is node {:?}, not {name:?}", node.node())));
    }
    if !node.has_pod_at(to) {
        return Err(StreamError::new(Kind::Forbidden, format!("{to} is not a pod address of node {name:?}")));
    }
    Ok(())
}

async fn tcp(node: &OwnPods, ask: &StreamRequest) -> Result<TcpStream, StreamError> {
    let (name, to, client) = match ask {
        StreamRequest::Tcp { node, to } => (node, *to, None),
        StreamRequest::TcpFrom { node, to, from, client } => (node, *to, Some((from, *client))),
        _ => return Err(StreamError::new(Kind::Unsupported, "the request is not for a TCP connection")),
    };
    check(node, name, to)?;
    let late = || StreamError::new(Kind::TimedOut, format!("the pod at {to} does not respond"));
    let pod = timeout(DIAL_TIMEOUT, dial(node, to, client)).await.map_err(|_| late())??;
    pod.set_nodelay(true)?;
    Ok(pod)
}

/// Connects to a pod. If the client is a pod of another node, the connection's source is the loopback address that
/// stands for the client's address on this machine.
async fn dial(
    node: &OwnPods,
    to: SocketAddr,
    client: Option<(&String, IpAddr)>,
) -> Result<TcpStream, StreamError> {
    let Some((from, client)) = client else { return Ok(socket::connect(to).await?) };
    let source = node.packets().and_then(|packets| packets.overlay().stand_in(from, client));
    let source = source.ok_or_else(|| {
        StreamError::new(Kind::Forbidden, format!("{client} is not a pod address of node {from:?}"))
    })?;
    let socket = TcpSocket::new_v4()?;
    socket::limit_backend(&socket);
    socket.bind(SocketAddr::new(source.into(), 0))?;
    Ok(socket.connect(to).await?)
}

async fn udp(node: &OwnPods, name: &str, to: SocketAddr) -> Result<UdpSocket, StreamError> {
    check(node, name, to)?;
    let any: SocketAddr = if to.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(to).await?;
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
