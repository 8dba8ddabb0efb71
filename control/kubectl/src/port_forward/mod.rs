//! `port-forward`: listens on local ports, and forwards their connections to a pod until that is gone.

mod connection;
mod ports;
mod tunnel;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::Value;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::SignalKind;

use self::ports::{Address, Mapping};
use self::tunnel::Tunnels;
use crate::args::PortForwardArgs;
use crate::error::Error;
use crate::pods::{self, Found, Purpose};
use crate::print::text;
use crate::session::{JSON, Session};
use crate::{output, terminal};

/// How often the pod is read. A watch would need a permission that kubectl's command does not need.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the server may take to respond.
const POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long open connections may take to deliver the last data of a pod that is gone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A local socket, and the pod's port for its connections.
struct Listener {
    socket: TcpListener,
    local: SocketAddr,
    remote: u16,
}

pub(crate) async fn run(session: &Session, args: &PortForwardArgs) -> Result<(), Error> {
    let addresses = ports::addresses(&args.address)?;
    let Found { pod, service } = Box::pin(pods::find(session, &args.pod, Purpose::Connection)).await?;
    let phase = text(&pod, "/status/phase");
    if phase != "Running" {
        return Err(Error::input(format!(
            "unable to forward port because pod is not running. Current status={phase}"
        )));
    }
    let mut listeners = Vec::new();
    for argument in &args.ports {
        listeners.extend(listen(ports::resolve(argument, &pod, service.as_ref())?, &addresses)?);
    }
    let path = pods::path(&pod)?;
    let tunnels = Tunnels::open(session, &path).await?;
    let mut interrupt = terminal::listen(SignalKind::interrupt())?;
    for Listener { local, remote, .. } in &listeners {
        output::progress(&format!("Forwarding from {local} -> {remote}"));
    }
    let (mut gone, mut connections) = (pin!(wait_until_gone(session, &path, &pod)), FuturesUnordered::new());
    let error = loop {
        tokio::select! {
            (client, listener) = accept(&listeners) => {
                output::progress(&format!("Handling connection for {}", listener.local.port()));
                connections.push(forward(&tunnels, client, listener));
            }
            Some(()) = connections.next() => {}
            error = &mut gone => break error,
            _ = interrupt.recv() => return Ok(()),
        }
    };
    drop(tokio::time::timeout(DRAIN_TIMEOUT, connections.count()).await);
    Err(error)
}

/// Listens on the same port of each address.
fn listen(
    Mapping { local: requested, remote }: Mapping,
    addresses: &[Address],
) -> Result<Vec<Listener>, Error> {
    let mut listeners: Vec<Listener> = Vec::new();
    for &Address { ip, is_optional } in addresses {
        let address = SocketAddr::new(ip, listeners.first().map_or(requested, |first| first.local.port()));
        match bind(address).and_then(|socket| Ok((socket.local_addr()?, socket))) {
            Ok((local, socket)) => listeners.push(Listener { socket, local, remote }),
            // If another program has the requested port, some clients of `localhost` would reach that program.
            Err(error) if is_optional && (requested == 0 || error.kind() != ErrorKind::AddrInUse) => {}
            Err(error) => return Err(Error::local(format!("listen on {address}"), error)),
        }
    }
    Ok(listeners)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address.ip() {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => {
            let socket = TcpSocket::new_v6()?;
            rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
            socket
        }
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

/// The next connection of any listener.
async fn accept(listeners: &[Listener]) -> (TcpStream, &Listener) {
    loop {
        let (accepted, listener) = std::future::poll_fn(|context| {
            let ready = listeners.iter().find_map(|listener| match listener.socket.poll_accept(context) {
                Poll::Ready(accepted) => Some((accepted, listener)),
                Poll::Pending => None,
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        match accepted {
            Ok((client, _)) => return (client, listener),
            Err(error) => {
                output::notice(
                    &Error::local(format!("accept a connection on {}", listener.local), error).to_string(),
                );
                // The process may have run out of file descriptors.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Forwards one connection. Its failure is printed, and ends nothing else.
async fn forward(tunnels: &Tunnels<'_>, client: TcpStream, listener: &Listener) {
    if let Err(error) = Box::pin(connection::forward(tunnels, client, listener.remote)).await {
        output::notice(&format!("Forwarding {} -> {}: {error}", listener.local.port(), listener.remote));
    }
}

/// Waits until the pod has ended, has been deleted, or the server cannot be reached. A refusal is only a warning.
async fn wait_until_gone(session: &Session, path: &str, pod: &Value) -> Error {
    let cause = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(response) = tokio::time::timeout(POLL_TIMEOUT, session.get(path, JSON)).await else {
            break "the server does not respond";
        };
        match response {
            Ok(now) if text(&now, "/metadata/uid") != text(pod, "/metadata/uid") => break "it was deleted",
            Ok(now) if pods::has_ended(&now) => break "it has ended",
            Ok(_) => {}
            Err(error) if error.is_not_found() => break "it was deleted",
            // For example, the servers elect a leader.
            Err(Error::Refused(refusal)) => session.warn(&format!("failed to check the pod: {refusal}")),
            Err(error) => return error,
        }
    };
    Error::Stream(format!("lost connection to pod {}: {cause}", text(pod, "/metadata/name")))
}
